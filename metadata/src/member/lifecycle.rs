//! How a daemon becomes a member of a cluster: it waits, asks members to let it join, or creates a
//! cluster.
//!
//! A single task decides. It receives `init`, `join` and `restore` as [`OperatorRequest`]s.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use torus_base::chain;
use torus_raft::{Identity, RaftNode};

use super::core::Core;
use super::damage::Damage;
use super::operator::{Answer, OperatorRequest};
use super::{
    Diverged, MemberState, Readmitted, backup, connectivity, fork, group, healing, incident,
    leadership, level, moving, sessions,
};
use crate::client::admin::AdminClient;
use crate::machine::backup::Backup;
use crate::model::{Command, GlobalMetadata, Incident, NodeId, Query, Refusal, Ring, RingVersion};
use crate::rpc::Failure;
use crate::rpc::admin::{AdminError, Applicant, Denied, InitOptions, Membership, Restored};
use crate::service::MetadataService;
use crate::service::error::Error;
use crate::state::block_size_is_valid;

/// The pause between attempts to join.
const RETRY: Duration = Duration::from_millis(200);
/// The pause after a rejection, which an operator has to resolve.
const RETRY_AFTER_REJECTION: Duration = Duration::from_secs(2);
/// The pause between log lines that say what the daemon waits for.
const REMINDER: Duration = Duration::from_secs(10);

pub(super) async fn run(
    core: Arc<Core>,
    mut requests: mpsc::Receiver<OperatorRequest>,
    mut damage: Option<Damage>,
) {
    let mut targets = core.targets();
    // Requests to join that wait for the result.
    let mut waiting: Vec<Answer> = Vec::new();
    let mut reminded = Instant::now();
    loop {
        if core.node().is_some() {
            let Some(request) = requests.recv().await else { return };
            handle_as_member(&core, request).await;
            continue;
        }
        let joined = if targets.is_empty() {
            Err(requests.recv().await)
        } else {
            core.set_joining(&targets);
            tokio::select! {
                result = try_join(&core, &targets, damage.as_ref()) => Ok(result),
                request = requests.recv() => Err(request),
            }
        };
        match joined {
            Ok(JoinResult::Joined(membership)) => {
                // Not within the select, because writing the identity must not be cancelled.
                let started = start_node(&core, membership, damage.take()).await;
                for waiter in waiting.drain(..) {
                    reply(waiter, started.clone());
                }
            }
            Ok(JoinResult::NotYet(why)) => {
                if reminded.elapsed() > REMINDER {
                    tracing::warn!(why, "still waiting to join the cluster");
                    damage.iter().for_each(Damage::explain);
                    reminded = Instant::now();
                }
                tokio::time::sleep(RETRY).await;
            }
            Ok(JoinResult::Refused(denied)) => {
                let why = denied.clone().at(&targets.join(", "));
                tracing::warn!(error = %why, "the cluster rejected this daemon");
                for waiter in waiting.drain(..) {
                    reply(waiter, Err(denied.clone()));
                }
                targets = members_after_rejection(&core).await;
            }
            Err(None) => return,
            Err(Some(OperatorRequest::Join(members, answer))) => {
                targets.extend(members);
                targets.sort();
                targets.dedup();
                waiting.push(answer);
            }
            Err(Some(OperatorRequest::Init(options, answer))) => {
                let result = match no_cluster_exists(&core, &targets).await {
                    Ok(()) => create_cluster(&core, options).await,
                    Err(denied) => Err(denied),
                };
                reply(answer, result);
            }
            Err(Some(OperatorRequest::Restore(backup, answer))) => {
                let result = match no_cluster_exists(&core, &targets).await {
                    Ok(()) => restore(&core, *backup).await,
                    Err(denied) => Err(denied),
                };
                reply(answer, result);
            }
        }
    }
}

/// Refuses to create a cluster if this daemon or one of `targets` may belong to one already.
async fn no_cluster_exists(core: &Core, targets: &[String]) -> Result<(), Denied> {
    if core.is_damaged() {
        return Err(Denied::Joining(targets.join(", ")));
    }
    for target in targets {
        let waits = Some(Err(Denied::Failure(Failure::NotInitialised)));
        if AdminClient::probe(&core.tuning.dial, target).await != waits {
            return Err(Denied::Joining(targets.join(", ")));
        }
    }
    Ok(())
}

/// Handles a request when the daemon is already a member.
async fn handle_as_member(core: &Arc<Core>, request: OperatorRequest) {
    let Some(node) = core.node() else { return };
    let cluster = core.cluster(&node);
    match request {
        // An interrupted `init` left the group without its initial state.
        OperatorRequest::Init(options, answer) if core.replica.read().state.global().is_none() => {
            reply(answer, initialise(core, options).await);
        }
        OperatorRequest::Join(_, answer) if connectivity::is_left_out(core, &node).await => {
            reply(answer, Ok(core.membership(&node, NodeId(node.identity().node))));
            let readmitted = Readmitted { dir: core.options.dir.clone() };
            core.set_state(MemberState::Failed(Arc::new(readmitted)));
        }
        OperatorRequest::Init(_, answer) | OperatorRequest::Join(_, answer) => {
            reply(answer, Err(Denied::AlreadyMember(cluster)));
        }
        OperatorRequest::Restore(_, answer) => reply(answer, Err(Denied::AlreadyMember(cluster))),
    }
}

/// Creates a cluster with this daemon as its only member.
async fn create_cluster(core: &Arc<Core>, options: InitOptions) -> Result<Membership, Denied> {
    if let Some(cluster) = core.options.blocks_of {
        return Err(Denied::HasBlocks(cluster));
    }
    if !block_size_is_valid(options.block_size) {
        return Err(Denied::Refused(Refusal::BLOCK_SIZE));
    }
    crate::state::validate_ring(&first_ring(&options)).map_err(Denied::Refused)?;
    if let Some(voters_max) = options.voters_max {
        crate::state::validate_voters_max(voters_max).map_err(Denied::Refused)?;
    }
    let cluster = uuid::Uuid::new_v4();
    let node = RaftNode::bootstrap(core.raft_options(), *cluster.as_bytes(), core.machine()).await;
    install(core, node.map_err(|err| core.fail(err))?, None);
    let initialised = initialise(core, options).await;
    core.set_running();
    initialised
}

/// Creates a group with the state of a backup. This daemon is its only member.
async fn restore(core: &Arc<Core>, backup: Backup) -> Result<Restored, Denied> {
    let restored = backup::create_group(core, backup).await?;
    let node = RaftNode::open(core.raft_options(), core.machine()).await;
    install(core, node.map_err(|err| core.fail(err))?, None);
    // The group can be used once this is answered.
    if let Err(err) = core.client().query(Query::Cluster).await {
        tracing::warn!(error = %err, "the restored group does not answer yet");
    }
    core.set_running();
    let Restored { cluster, generation, node } = restored;
    tracing::warn!(%cluster, generation, %node, "the metadata was restored from a backup");
    Ok(restored)
}

/// Starts to use a node: from now on the daemon is a member. Reports the `incident` that has led to it.
pub(super) fn install(core: &Arc<Core>, node: RaftNode, incident: Option<Incident>) {
    let node = core.set_node(node);
    if let Some(incident) = incident {
        core.spawn(incident::report(Arc::clone(core), incident));
    }
    core.spawn(sessions::run(Arc::clone(core), Arc::clone(&node)));
    core.spawn(group::run(Arc::clone(core), Arc::clone(&node)));
    core.spawn(leadership::keep_fit(Arc::clone(core), Arc::clone(&node)));
    core.spawn(healing::run(Arc::clone(core), Arc::clone(&node)));
    core.spawn(moving::announce(Arc::clone(core), Arc::clone(&node)));
    core.spawn(connectivity::run(Arc::clone(core), Arc::clone(&node)));
    core.spawn(fork::watch_former_group(Arc::clone(core)));
    let core = Arc::clone(core);
    Arc::clone(&core).spawn(async move {
        core.set_state(MemberState::Failed(match node.failed().await {
            torus_raft::Failure::Diverged(why) => Arc::new(Diverged(why)),
            failure => Arc::new(failure),
        }));
    });
}

/// Writes the initial state of the cluster.
async fn initialise(core: &Arc<Core>, options: InitOptions) -> Result<Membership, Denied> {
    let node = core.member()?;
    let cluster = core.cluster(&node);
    let ring = first_ring(&options);
    let InitOptions { block_size, block_spec, voters_max, .. } = options;
    // This comes first, so that repeating an interrupted `init` executes it again.
    if let Some(voters_max) = voters_max {
        match core.client().execute(Command::SetVotersMax(voters_max)).await {
            Ok(_) => {}
            Err(Error::Refused(refusal)) => return Err(Denied::Refused(refusal)),
            Err(err) => return Err(initialise_error(&err)),
        }
    }
    let global = GlobalMetadata { cluster, block_size, block_spec };
    match core.client().execute(Command::Init { global, ring }).await {
        Ok(_) => {
            // So that the first commands of the user can be of any level.
            level::maintain_level(core, &node).await;
            Ok(core.membership(&node, NodeId(node.identity().node)))
        }
        Err(Error::Refused(refusal)) => Err(Denied::Refused(refusal)),
        Err(err) => Err(initialise_error(&err)),
    }
}

fn initialise_error(err: &Error) -> Denied {
    tracing::warn!(error = %err, "the cluster was created but not initialised");
    Failure::Unavailable.into()
}

fn first_ring(options: &InitOptions) -> Ring {
    Ring {
        version: RingVersion(1),
        kind: options.ring,
        replication: options.replication,
        members: Vec::new(),
        split: None,
    }
}

/// The result of asking to join.
enum JoinResult {
    Joined(Membership),
    /// No member could decide, and why; try again later.
    NotYet(String),
    /// The cluster rejected this daemon.
    Refused(Denied),
}

/// Asks the cluster once to let this daemon join.
async fn try_join(core: &Core, targets: &[String], damage: Option<&Damage>) -> JoinResult {
    let targets = match damage {
        Some(damage) => match damage.trusted(core, targets).await {
            Ok(trusted) => trusted,
            Err(why) => return JoinResult::NotYet(why.to_string()),
        },
        None => targets.to_vec(),
    };
    let peer = core.options.peer;
    let level = core.tuning.level;
    let applicant = Applicant { peer, address: core.options.address.clone(), level };
    let cluster = AdminClient::over(core.tuning.dial.clone(), targets.iter().cloned());
    match cluster.join(applicant).await {
        Ok(Ok(membership)) => JoinResult::Joined(membership),
        Ok(Err(denied)) if is_permanent(&denied) => JoinResult::Refused(denied),
        Ok(Err(denied)) => JoinResult::NotYet(denied.at(&targets.join(", ")).to_string()),
        Err(err @ (AdminError::Unavailable { .. } | AdminError::NotInitialised { .. })) => {
            JoinResult::NotYet(chain(&err))
        }
        Err(err) => {
            tracing::warn!(error = %err, "the cluster rejected this daemon");
            tokio::time::sleep(RETRY_AFTER_REJECTION).await;
            JoinResult::NotYet(chain(&err))
        }
    }
}

/// Whether retrying is useless until an operator changes something.
fn is_permanent(denied: &Denied) -> bool {
    matches!(
        denied,
        Denied::AddressTaken(_)
            | Denied::Alone
            | Denied::AlreadyMember(_)
            | Denied::IdentityTaken(_)
            | Denied::Level { .. }
            | Denied::LoopbackApplicant(_)
            | Denied::LoopbackMember(_)
            | Denied::OtherCluster(_)
            | Denied::Refused(_)
    )
}

/// The members to ask next. A rejected invitation is dropped, but the addresses of `--join` are
/// tried again.
async fn members_after_rejection(core: &Core) -> Vec<String> {
    let targets = core.targets();
    if targets.is_empty() {
        core.set_state(MemberState::WaitingForInit);
    } else {
        tokio::time::sleep(RETRY_AFTER_REJECTION).await;
    }
    targets
}

/// Starts the node with the membership that the cluster assigned.
async fn start_node(
    core: &Arc<Core>,
    membership: Membership,
    damage: Option<Damage>,
) -> Result<Membership, Denied> {
    let incident = damage.map(|damage| damage.set_aside(core)).transpose();
    let incident = incident.map_err(|err| core.fail(err))?;
    let [cluster, group] = [membership.cluster, membership.group].map(|name| *name.as_bytes());
    let identity = Identity { cluster, group, node: membership.node.0 };
    let node = RaftNode::join(core.raft_options(), identity, core.machine()).await;
    install(core, node.map_err(|err| core.fail(err))?, incident);
    core.set_running();
    Ok(membership)
}

fn reply<T>(answer: oneshot::Sender<Result<T, Denied>>, result: Result<T, Denied>) {
    // The receiver may be gone; the result is valid nevertheless.
    drop(answer.send(result));
}
