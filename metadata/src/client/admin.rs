//! The client for the administration of the group.

mod backup;
mod survey;

use std::time::Duration;

use futures::TryFutureExt;
use tokio::time::Instant;
use tonic::{Code, Status};
use torus_dial::Dial;
use uuid::Uuid;

use crate::client::attempts::{AttemptError, Round};
use crate::model::{NodeId, Refusal};
use crate::rpc::admin::{
    AdminError, AdminStub, Applicant, Change, ChangeResult, Denied, GroupStatus, InitOptions,
    Initialised, Membership, Mode, StatusResult, Target,
};
use crate::rpc::link::{Link, Links, OwnCluster};
use crate::rpc::workers::{WorkerAction, WorkersReply};
use crate::rpc::{DAMAGED, Failure, call_failed, orders};
use crate::service::error::Error;

/// How long a call looks for the leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long one daemon may take. A change of the voters takes several rounds of messages.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `init` may take. On the daemon it waits up to 15 s each for its start, the peers and
/// the voters.
const INIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one daemon may take to return its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

/// A client of the daemons' administration.
#[derive(Clone, Debug)]
pub struct AdminClient {
    addresses: Vec<String>,
    pub(super) links: Links,
    /// Whether the user has credentials for other clusters too.
    has_other_clusters: bool,
}

impl AdminClient {
    /// A client that knows the daemons at these addresses, each `HOST:PORT`.
    pub fn new(addresses: impl IntoIterator<Item = String>) -> Self {
        Self::over(Dial::default(), addresses)
    }

    /// As [`new`](Self::new), but connects with `dial`.
    pub fn over(dial: Dial, addresses: impl IntoIterator<Item = String>) -> Self {
        let links = Links { dial, cluster: None };
        Self { addresses: addresses.into_iter().collect(), links, has_other_clusters: false }
    }

    /// The same client, but once it has reached a cluster, it and its clones accept only the daemons of that one.
    /// `has_other_clusters`: the user's credentials would let it reach another one by mistake.
    #[must_use]
    pub fn for_one_cluster(mut self, has_other_clusters: bool) -> Self {
        self.links.cluster = Some(OwnCluster::default());
        self.has_other_clusters = has_other_clusters;
        self
    }

    /// A client of the same cluster that knows the daemons at these addresses.
    #[must_use]
    pub fn at(&self, addresses: impl IntoIterator<Item = String>) -> Self {
        Self { addresses: addresses.into_iter().collect(), links: self.links.clone(), ..*self }
    }

    /// The only cluster that it accepts, if there is one yet.
    pub fn cluster(&self) -> Option<Uuid> {
        self.links.cluster.as_ref()?.get().copied()
    }

    /// Like [`send_order`](crate::send_order), to a daemon that this client accepts.
    pub async fn send_order(&self, address: &str, body: Vec<u8>) -> Result<Vec<u8>, Error> {
        orders::send(&self.links, address, body).await
    }

    /// Lists the workers of the daemon at `address`, after an action on the one with this name. It waits for as long as the
    /// daemon lives. `None`: its version has no workers.
    pub async fn workers(
        &self,
        address: &str,
        action: Option<(WorkerAction, String)>,
    ) -> Result<Option<WorkersReply>, Error> {
        let error = match stub(&self.links, address) {
            Ok(mut stub) => match stub.workers(action).await {
                Ok(reply) => return Ok(Some(reply.into_inner())),
                Err(status) if status.code() == Code::Unimplemented => return Ok(None),
                Err(status) => status.into(),
            },
            Err(error) => error,
        };
        let mut round = Round::default();
        round.note(address.to_owned(), error)?;
        Err(round.unavailable())
    }

    /// As [`new`](Self::new), from a comma-separated list.
    pub fn parse(addresses: &str) -> Self {
        let parts = addresses.split(',').map(str::trim).filter(|part| !part.is_empty());
        Self::new(parts.map(str::to_owned))
    }

    /// Creates a cluster on the first daemon that answers. Returns when the daemons that were
    /// waiting to join it are members, or after 15 s.
    pub async fn init(&self, options: InitOptions) -> Result<Initialised, AdminError> {
        let (address, is_member) = match self.find_site().await? {
            // A second cluster must not be created. The call is made nevertheless, because it
            // completes an `init` that was interrupted.
            Site::Member(address, _) => (address, true),
            Site::Unassigned(address) => (address, false),
        };
        match init_at(&self.links, address, options).await {
            Ok(Err(Denied::AlreadyMember(_))) => Err(Refusal::AlreadyInitialised.into()),
            Ok(result) => result.map_err(|denied| denied.at(address)),
            Err(_) if is_member => Err(Refusal::AlreadyInitialised.into()),
            Err(error) => Err(outcome_unknown(error, address)),
        }
    }

    /// A daemon that belongs to a cluster, or else the first one without a cluster. Only one daemon
    /// is asked to create something: if it does not answer, the outcome is unknown.
    async fn find_site(&self) -> Result<Site<'_>, AdminError> {
        let mut round = Round::default();
        let mut unassigned = None;
        let mut denied = None;
        for address in &self.addresses {
            match status_of(&self.links, address, None).await {
                Ok(Ok(status)) => return Ok(Site::Member(address, Box::new(status))),
                Ok(Err(Denied::Failure(Failure::NotInitialised))) => {
                    unassigned.get_or_insert(address);
                }
                Ok(Err(reason)) => denied = Some(reason.at(address)),
                Err(error) => round.note(address.clone(), error)?,
            }
        }
        match unassigned {
            Some(address) => Ok(Site::Unassigned(address)),
            None => Err(denied.unwrap_or_else(|| round.unavailable().into())),
        }
    }

    /// The group as its leader sees it, or another member if the leader does not answer.
    pub async fn status(&self) -> Result<GroupStatus, AdminError> {
        let (_, status) = self.first_status().await?;
        let leader = status.leader().filter(|leader| leader.node != status.node);
        if let Some(leader) = leader
            && let Ok(Ok(better)) = status_of(&self.links, &leader.address, None).await
        {
            return Ok(better);
        }
        Ok(status)
    }

    /// The group as the daemon at `address` sees it, asked by the daemon at `through`.
    pub async fn status_through(through: &str, address: &str) -> Result<GroupStatus, AdminError> {
        let target = Some(address.to_owned());
        status_or_error(
            address,
            status_of(&Links::to_any_cluster(&Dial::default()), through, target).await,
        )
    }

    /// Makes the daemon at `address`, which must not belong to a cluster, join this one.
    pub async fn invite(&self, address: &str) -> Result<Membership, AdminError> {
        self.change_group(Change::Invite(address.to_owned())).await
    }

    /// Removes a member from the group. The daemon itself should be stopped afterwards.
    pub async fn remove_member(&self, node: NodeId) -> Result<(), AdminError> {
        self.change_group(Change::Remove(node, true)).await.map(|_| ())
    }

    /// Transfers the leadership, to the voter with the longest log if `to` is `None`. Returns the
    /// new leader.
    pub async fn transfer_leader(&self, to: Option<NodeId>) -> Result<Membership, AdminError> {
        self.change_group(Change::Transfer(to)).await
    }

    /// Makes a learner a voter, in place of `instead_of` if that is given. Repeating the call
    /// finishes a change that was interrupted.
    pub async fn promote(
        &self,
        node: NodeId,
        instead_of: Option<NodeId>,
    ) -> Result<Membership, AdminError> {
        self.change_group(Change::Promote(node, instead_of, Some(Mode::Apply))).await
    }

    /// Fails if [`promote`](Self::promote) would. The cluster must have [level 11](crate::FeatureLevel::ADMISSION): an
    /// older leader would make the change.
    pub async fn check_promotion(
        &self,
        node: NodeId,
        instead_of: Option<NodeId>,
    ) -> Result<(), AdminError> {
        self.change_group(Change::Promote(node, instead_of, Some(Mode::DryRun))).await.map(drop)
    }

    /// The group as the daemon at `address` sees it. No other daemon is called.
    pub async fn own_status(address: &str) -> Result<GroupStatus, AdminError> {
        status_or_error(
            address,
            status_of(&Links::to_any_cluster(&Dial::default()), address, None).await,
        )
    }

    /// Sets the log filter of the first daemon that answers. An empty one stands for that of its start.
    pub async fn set_log_filter(&self, filter: String) -> Result<(), AdminError> {
        self.change_group(Change::Log(filter)).await.map(drop)
    }

    /// Asks the leader to add this daemon to the group; returns its answer.
    pub(crate) async fn join(
        &self,
        applicant: Applicant,
    ) -> Result<Result<Membership, Denied>, AdminError> {
        Ok(self.call_leader(Change::Join(applicant)).await?.1)
    }

    /// Asks one daemon to join the cluster of `members`. `None` if it does not answer.
    pub(crate) async fn join_cluster(
        dial: &Dial,
        address: &str,
        members: Vec<String>,
    ) -> Option<Result<Membership, Denied>> {
        send(&Links::to_any_cluster(dial), address, &Change::JoinCluster(members)).await.ok()
    }

    /// The status of one daemon; `None` if it does not answer.
    pub(crate) async fn probe(dial: &Dial, address: &str) -> Option<Result<GroupStatus, Denied>> {
        status_of(&Links::to_any_cluster(dial), address, None).await.ok()
    }

    /// Tells the daemon at `other` the new address of a member. `None` if it does not answer.
    #[cfg(feature = "member")]
    pub(crate) async fn announce(
        dial: &Dial,
        other: &str,
        node: NodeId,
        address: String,
    ) -> Option<ChangeResult> {
        send(&Links::to_any_cluster(dial), other, &Change::Move(node, address)).await.ok()
    }

    async fn change_group(&self, change: Change) -> Result<Membership, AdminError> {
        let (address, answer) = self.call_leader(change).await?;
        answer.map_err(|denied| denied.at(&address))
    }

    /// Calls the daemons and the leaders that they name, until the leader has answered. Returns its
    /// address and its answer.
    async fn call_leader(
        &self,
        change: Change,
    ) -> Result<(String, Result<Membership, Denied>), AdminError> {
        let end = Instant::now() + CALL_TIMEOUT;
        loop {
            let mut round = Round::default();
            let change = &change;
            let attempt = |address: String| async move {
                match send(&self.links, &address, change).await? {
                    Err(Denied::Failure(failure)) => Err(AttemptError::Failure(failure)),
                    answer => Ok(answer),
                }
            };
            if let Some(answer) = round.try_each(self.addresses.clone(), None, attempt).await? {
                return Ok(answer);
            }
            // If no daemon can be reached, the user is told at once; an election is waited for.
            let is_late = !round.members || Instant::now() >= end;
            if let Some(error) = round.error(is_late) {
                return Err(error.into());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Where to create or restore a cluster.
enum Site<'a> {
    /// Nowhere: this daemon already belongs to a cluster.
    Member(&'a str, Box<GroupStatus>),
    Unassigned(&'a str),
}

/// The error for a request that may have taken effect.
fn outcome_unknown(error: AttemptError, address: &str) -> AdminError {
    let source = match error {
        AttemptError::Status(status) => Some(call_failed(*status)),
        _ => None,
    };
    AdminError::OutcomeUnknown { address: address.to_owned(), source }
}

async fn init_at(
    links: &Links,
    address: &str,
    options: InitOptions,
) -> Result<Result<Initialised, Denied>, AttemptError> {
    with_timeout(INIT_TIMEOUT, stub(links, address)?.init(options)).await
}

fn status_or_error(
    address: &str,
    answer: Result<StatusResult, AttemptError>,
) -> Result<GroupStatus, AdminError> {
    let mut round = Round::default();
    match answer {
        Ok(answer) => answer.map_err(|denied| denied.at(address)),
        Err(error) => {
            round.note(address.to_owned(), error)?;
            Err(round.unavailable().into())
        }
    }
}

/// The status of the daemon at `address`, or of the one that it is to ask.
async fn status_of(
    links: &Links,
    address: &str,
    target: Target,
) -> Result<StatusResult, AttemptError> {
    await_status(stub(links, address)?.status(target)).await
}

async fn await_status(
    call: impl Future<Output = Result<tonic::Response<StatusResult>, Status>>,
) -> Result<StatusResult, AttemptError> {
    let with_header = call.map_ok(|reply| match reply.metadata().contains_key(DAMAGED) {
        true => tonic::Response::new(Err(Denied::Damaged)),
        false => reply,
    });
    with_timeout(STATUS_TIMEOUT, with_header).await
}

async fn send(links: &Links, address: &str, change: &Change) -> Result<ChangeResult, AttemptError> {
    with_timeout(ATTEMPT_TIMEOUT, stub(links, address)?.change(change.clone())).await
}

async fn with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, AttemptError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(reply) => Ok(reply?.into_inner()),
        Err(_) => Err(AttemptError::Failure(Failure::Unavailable)),
    }
}

fn stub(links: &Links, address: &str) -> Result<AdminStub<Link>, AttemptError> {
    Ok(AdminStub::new(links.to(address).ok_or(AttemptError::Address)?))
}
