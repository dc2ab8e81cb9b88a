//! Answers the calls of the metadata service.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::core::{Core, linearize};
use super::{admission, group};
use crate::client::Client;
use crate::model::{AuditEntry, Command, DryRun, Force, NodeId, RequestId, Revision};
use crate::planted::{InjectedBug, is_planted};
use crate::rpc::{Backend, Call, Failure, Freshness, Reply, WatchItems};
use crate::service::Filter;

impl Core {
    pub(super) fn backend(self: &Arc<Self>) -> Arc<dyn Backend> {
        Arc::new(Arc::clone(self))
    }

    /// A client that tries this member first.
    pub(super) fn client(self: &Arc<Self>) -> Client {
        Client::local(self.tuning.dial.clone(), self.options.address.clone(), self.backend())
    }
}

impl Backend for Arc<Core> {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Reply, Failure>> {
        self.unless_stopped(async move {
            Ok(match call {
                Call::Execute(request, command, audit, force) => {
                    execute(self, request, command, audit, force).await?
                }
                Call::DryRun(request, change, _) => {
                    self.leader()?;
                    let check = dry_run(Arc::clone(self), *change);
                    self.checks.join(request, check, |task| self.spawn(task)).await?
                }
                Call::Query(query, freshness) => {
                    let node = self.member()?;
                    if freshness == Freshness::Linearizable && !is_planted(InjectedBug::StaleRead) {
                        linearize(&node).await?;
                    }
                    Reply::Answer(self.replica.answer(&query))
                }
                Call::KeepAlive(sessions, reports) => {
                    let ended = self.extend_sessions(&sessions).await?;
                    self.activity.add(reports);
                    Reply::KeptAlive(ended)
                }
                Call::HealthReports => {
                    self.leader()?;
                    Reply::HealthReports(self.activity.symptoms())
                }
                Call::Activity => {
                    self.leader()?;
                    Reply::Activity(self.activity.read(&self.replica.read().state))
                }
            })
        })
        .boxed()
    }

    fn watch(&self, from: Option<Revision>, filter: Filter) -> WatchItems {
        self.watch_items(from, filter)
    }
}

async fn execute(
    core: &Arc<Core>,
    request: RequestId,
    command: Command,
    audit: Option<AuditEntry>,
    force: Option<Force>,
) -> Result<Reply, Failure> {
    let node = core.ready_leader().await?;
    // Every risky command of a user has an entry for the audit trail, and none of a daemon has.
    if !(audit.is_some() && command.needs_admission() && core.assessor.is_present()) {
        let (proposal, leader) = (core.proposal(request, command, audit), Arc::clone(core));
        let commit = async move { leader.execute(&node, &proposal).await };
        return core.repeats.join(request, commit.boxed()).await.map(Reply::Response);
    }
    // An older member has relayed the call, so the role of its user is unknown.
    let force = force.unwrap_or_else(|| Force::of_older_program(&command, true));
    let proposal = core.proposal(request, command.clone(), audit);
    let leader = Arc::clone(core);
    let check = async move {
        admission::execute(&leader, request, &command, &proposal, force).await.map(Reply::Response)
    };
    core.checks.join(request, check, |task| core.spawn(task)).await
}

async fn dry_run(core: Arc<Core>, change: DryRun) -> Result<Reply, Failure> {
    let node = core.member()?;
    linearize(&node).await?;
    let effect = match change {
        DryRun::Command(command) => {
            let state = core.replica.read().state.clone();
            state.rehearse(command)
        }
        DryRun::Effect(mut effect) => {
            let voters = group::voters_after(&core, &node.status(), &effect.leaving).await;
            effect.voters = voters.map(|voters| voters.into_iter().map(NodeId).collect());
            Ok(effect)
        }
    };
    core.assessor.dry_run(effect).await.map(Reply::Objections)
}
