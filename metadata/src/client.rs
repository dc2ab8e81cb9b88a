//! The client of the metadata service: finds the leader and retries calls that were not answered.
//!
//! All attempts of a command have the same request ID, so that it is applied only once. Reads need
//! no ID.

pub(crate) mod admin;
mod attempts;
mod contacts;
mod renewals;
mod request_ids;
#[cfg(test)]
mod tests;
mod watches;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::time::Instant;
use torus_base::Backoff;
use torus_dial::Dial;

use self::admin::AdminClient;
use self::attempts::{AttemptError, Round};
use self::contacts::Contacts;
use self::renewals::Renewals;
use self::request_ids::RequestIdPool;
use crate::model::{
    Activity, Answer, Applied, Command, DryRun, Force, HealthReports, Objection, Query, Report,
    Revision, SessionId,
};
use crate::rpc::admin::{AdminError, GroupStatus};
use crate::rpc::link::OwnCluster;
use crate::rpc::{Backend, Call, CallReply, CallRequest, Failure, Freshness, Reply, metadata_stub};
use crate::service::error::Error;
use crate::service::{Filter, MetadataService, Watch};

/// How long a call is retried.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one member may take to answer. It may have to wait for a disk or an election.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long it may take at first to answer a keep-alive, which needs no disk. The session must not
/// end because one member does not answer. The time doubles with each round.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader whose disk is full may take to hand over to a member with room.
const HAND_OVER_TIME: Duration = Duration::from_secs(3);
/// The first pause after a round without an answer. It doubles, up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The pause between attempts while the leader's disk is full.
const PAUSE_FULL: Duration = Duration::from_secs(2);
/// A watch is interrupted after this time without data; it has then missed three progress marks.
const WATCH_TIMEOUT: Duration = Duration::from_secs(7);

/// A client of the metadata service, which needs the addresses of some members. Clones share what
/// they learn.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    deadline: Duration,
    /// Whether only the member in this process may answer.
    local_only: bool,
    /// Whether followers always pass calls on to the leader.
    is_relayed: bool,
    freshness: Freshness,
}

struct Shared {
    contacts: Mutex<Contacts>,
    request_ids: RequestIdPool,
    renewals: Renewals,
    /// Held by the one command that looks for a way around the silent leader.
    scout: tokio::sync::Mutex<()>,
    local: Option<Local>,
}

/// The member in this process.
struct Local {
    address: String,
    backend: Arc<dyn Backend>,
    cluster: OwnCluster,
}

impl Local {
    /// Learns the cluster from the member, before another daemon is called. One that has just joined does not know it yet.
    async fn find_cluster(&self) {
        if self.cluster.get().is_none()
            && let Ok(Reply::Answer(Answer::Cluster { global: Some(global), .. })) =
                self.backend.call(Call::Query(Query::Cluster, Freshness::Stale)).await
        {
            self.cluster.get_or_init(|| global.cluster);
        }
    }
}

impl Client {
    /// A client of the cluster of the members at `addresses`, each `HOST:PORT`. It connects on the
    /// first call.
    pub fn new(addresses: impl IntoIterator<Item = String>) -> Self {
        Self::over(Dial::default(), addresses)
    }

    /// As [`new`](Self::new), but connects with `dial`.
    pub fn over(dial: Dial, addresses: impl IntoIterator<Item = String>) -> Self {
        Self::build(addresses, dial, None)
    }

    /// As [`new`](Self::new), from a comma-separated list.
    pub fn parse(addresses: &str) -> Self {
        let parts = addresses.split(',').map(str::trim).filter(|part| !part.is_empty());
        Self::new(parts.map(str::to_owned))
    }

    /// A client that tries the member in this process first, without a socket.
    #[cfg(feature = "member")]
    pub(crate) fn local(dial: Dial, address: String, backend: Arc<dyn Backend>) -> Self {
        let cluster = OwnCluster::default();
        let local = Local { address: address.clone(), backend, cluster: Arc::clone(&cluster) };
        let client = Self::build([address], dial, Some(local));
        client.contacts(|contacts| contacts.stay_in(Some(cluster)));
        client
    }

    /// Makes this client and its clones accept only the daemons that `admin` [accepts](AdminClient::for_one_cluster).
    #[must_use]
    pub fn in_cluster_of(self, admin: &AdminClient) -> Self {
        self.contacts(|contacts| contacts.stay_in(admin.links.cluster.clone()));
        self
    }

    /// The same client, but its calls give up after `deadline`.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// The same client, for a [`Dial`] that leads to one member whatever the address is.
    #[must_use]
    pub fn relayed(&self) -> Self {
        Self { is_relayed: true, ..self.clone() }
    }

    /// The same client, but any member answers its queries from its local state, which may be out
    /// of date. This is for displaying data when there is no majority.
    #[must_use]
    pub fn stale(&self) -> Self {
        Self { freshness: Freshness::Stale, ..self.clone() }
    }

    /// The same client, but only the member in this process answers its queries. An address may
    /// have been reused by another cluster, and data must not be deleted because of that cluster's
    /// answer.
    #[cfg(feature = "member")]
    #[must_use]
    pub(crate) fn local_only(&self) -> Self {
        Self { local_only: true, ..self.clone() }
    }

    /// Tries the member at `address` first, as long as it answers.
    pub fn prefer(&self, address: &str) {
        self.contacts(|contacts| contacts.prefer(address));
    }

    /// Like [`AdminClient::survey`], over the connections of this client. The member that it finds is asked first from then on.
    pub async fn survey(
        &self,
        admin: &AdminClient,
    ) -> Result<(GroupStatus, Option<String>), AdminError> {
        let link = |address: &str| self.contacts(|contacts| contacts.channel(address));
        let (address, status, warning) = admin.survey_over(link).await?;
        self.prefer(&address);
        Ok((status, warning))
    }

    /// The known members. If the leader is known, it comes first.
    pub fn members(&self) -> Vec<String> {
        self.contacts(|contacts| contacts.order())
    }

    /// What volumes and stores have reported to the leader. Needs [`FeatureLevel::MONITORING`](crate::FeatureLevel).
    pub async fn activity(&self) -> Result<Activity, Error> {
        match self.call(Call::Activity).await? {
            Reply::Activity(activity) => Ok(activity),
            _ => Err(Error::Protocol { what: "the activity of the volumes" }),
        }
    }

    /// What daemons and clients have found out about the peers. Needs [`FeatureLevel::SYMPTOMS`](crate::FeatureLevel).
    pub async fn symptoms(&self) -> Result<HealthReports, Error> {
        match self.call(Call::HealthReports).await? {
            Reply::HealthReports(symptoms) => Ok(symptoms),
            _ => Err(Error::Protocol { what: "the reports about the peers" }),
        }
    }

    /// As [`MetadataService::execute`], for a command that may cost this much.
    pub async fn execute_with(&self, command: Command, force: Force) -> Result<Applied, Error> {
        let request = self.shared.request_ids.begin();
        match self.call(Call::Execute(request, command, None, Some(force))).await? {
            Reply::Response(response) => {
                self.shared.request_ids.end(request);
                Ok(response?)
            }
            _ => Err(Error::Protocol { what: "the answer to a command" }),
        }
    }

    /// All objections of the leader to a change. With a `force`, it fails unless this user may make the change so. Needs
    /// [`FeatureLevel::ADMISSION`](crate::FeatureLevel).
    pub async fn dry_run(
        &self,
        change: DryRun,
        force: Option<Force>,
    ) -> Result<Vec<Objection>, Error> {
        let request = self.shared.request_ids.begin();
        match self.call(Call::DryRun(request, Box::new(change), force)).await? {
            Reply::Objections(objections) => {
                self.shared.request_ids.end(request);
                Ok(objections?)
            }
            _ => Err(Error::Protocol { what: "the answer to a dry run" }),
        }
    }

    fn build(
        addresses: impl IntoIterator<Item = String>,
        dial: Dial,
        local: Option<Local>,
    ) -> Self {
        let contacts = Mutex::new(Contacts::new(addresses, dial));
        let request_ids = RequestIdPool::default();
        let renewals = Renewals::default();
        let shared = Shared { contacts, request_ids, renewals, scout: Default::default(), local };
        let freshness = Freshness::Linearizable;
        Self {
            shared: Arc::new(shared),
            deadline: CALL_TIMEOUT,
            local_only: false,
            is_relayed: false,
            freshness,
        }
    }

    fn contacts<T>(&self, action: impl FnOnce(&mut Contacts) -> T) -> T {
        action(&mut self.shared.contacts.lock())
    }

    /// Repeats a call for as long as the leader says that it is checking it.
    async fn call(&self, call: Call) -> Result<Reply, Error> {
        loop {
            match self.call_members(&call).await? {
                Reply::Pending => {}
                reply => return Ok(reply),
            }
        }
    }

    /// Tries members until one answers or the deadline has passed.
    async fn call_members(&self, call: &Call) -> Result<Reply, Error> {
        let begin = Instant::now();
        let end = begin + self.deadline;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut time_limit = match call {
            Call::KeepAlive(..) | Call::Activity | Call::HealthReports => KEEP_ALIVE_TIMEOUT,
            Call::Execute(..) | Call::Query(..) | Call::DryRun(..) => ATTEMPT_TIMEOUT,
        };
        let mut is_outcome_unknown = false;
        loop {
            let mut round = Round { is_outcome_unknown, ..Round::default() };
            let order = match (&self.shared.local, call) {
                // A read can start at any member, so the local one comes first.
                (Some(local), Call::Query(..)) => {
                    self.contacts(|contacts| contacts.order_from(&local.address))
                }
                _ => self.contacts(|contacts| contacts.order()),
            };
            let is_offered = &AtomicBool::new(false);
            let attempt = |address: String| {
                let timeout = time_limit.min(end.saturating_duration_since(Instant::now()));
                async move {
                    tokio::select! {
                        biased;
                        result = self.attempt(&address, call, timeout) => result,
                        reply = Box::pin(self.ask_others(&address, call, is_offered)) => Ok(reply),
                    }
                }
            };
            if let Some((_, reply)) = round.try_each(order, Some(end), attempt).await? {
                return Ok(reply);
            }
            round.is_outcome_unknown |= is_offered.load(Ordering::Relaxed);
            is_outcome_unknown = round.is_outcome_unknown;
            let left = end.saturating_duration_since(Instant::now());
            if begin.elapsed() < HAND_OVER_TIME && !left.is_zero() {
                round.full = None;
            }
            if let Some(error) = round.error(left.is_zero()) {
                return Err(error);
            }
            time_limit = (time_limit * 2).min(ATTEMPT_TIMEOUT);
            // Jitter keeps many clients from retrying at the same time.
            let jitter = rand::random_range(0.5..1.0);
            tokio::time::sleep(backoff.pause().mul_f64(jitter).min(left)).await;
        }
    }

    /// Offers a command to the other members while `silent` does not answer. Long before the attempt times out, they
    /// have either elected a new leader, or can pass the command on to the old one.
    ///
    /// The leader may only be slow. So one command asks at a time, and the others follow when it has found a way.
    async fn ask_others(&self, silent: &str, call: &Call, is_offered: &AtomicBool) -> Reply {
        if !matches!(call, Call::Execute(..)) || self.local_only || self.is_relayed {
            return std::future::pending().await;
        }
        tokio::time::sleep(PAUSE_MAX).await;
        let scouting = self.shared.scout.lock().await;
        let _scouting = (!self.contacts(|it| it.has_other_leader(silent))).then_some(scouting);
        is_offered.store(true, Ordering::Relaxed);
        // A leader that is only slow gets each relayed command twice, so that begins later.
        let relayed = tokio::time::sleep(PAUSE_MAX).then(|()| self.offer(silent, call, true));
        // A call that is passed on to a dead leader takes long, so both are tried at once.
        tokio::select! {
            biased;
            reply = self.offer(silent, call, false) => reply,
            reply = relayed => {
                self.contacts(Contacts::begin_relaying);
                reply
            }
        }
    }

    async fn offer(&self, silent: &str, call: &Call, relay: bool) -> Reply {
        let mut turn = 0;
        loop {
            let mut others = self.members();
            others.retain(|it| it != silent);
            let mut next = others.get(turn % others.len().max(1)).cloned();
            // Two members may name each other, so only the first name is followed.
            for _ in 0..2 {
                let Some(other) = next.take().filter(|it| it != silent) else { break };
                match self.call_remote(&other, call, ATTEMPT_TIMEOUT, relay).await {
                    Ok(Ok(reply)) => return reply,
                    Ok(Err(Failure::NotLeader { leader })) => next = leader,
                    _ => {}
                }
            }
            turn += 1;
            tokio::time::sleep(PAUSE_MAX).await;
        }
    }

    async fn attempt(
        &self,
        address: &str,
        call: &Call,
        timeout: Duration,
    ) -> Result<Reply, AttemptError> {
        let result = match self.shared.local.as_ref().filter(|local| local.address == address) {
            Some(local) => {
                let answer = tokio::time::timeout(timeout, local.backend.call(call.clone())).await;
                answer.unwrap_or(Err(Failure::Unavailable))
            }
            None => {
                let relay = self.is_relayed || self.contacts(|contacts| contacts.needs_relay());
                self.call_remote(address, call, timeout, relay).await?
            }
        };
        if let Err(Failure::NotLeader { leader }) = &result {
            if self.local_only {
                return Err(AttemptError::Failure(Failure::NotLeader { leader: None }));
            }
            if let Some(leader) = leader {
                self.contacts(|contacts| contacts.set_leader(leader));
            }
        }
        result.map_err(AttemptError::Failure)
    }

    async fn call_remote(
        &self,
        address: &str,
        call: &Call,
        timeout: Duration,
        relay: bool,
    ) -> Result<Result<Reply, Failure>, AttemptError> {
        if let Some(local) = &self.shared.local {
            local.find_cluster().await;
        }
        let mut member = metadata_stub(self.contacts(|contacts| contacts.channel(address))?);
        let request = CallRequest { call: call.clone(), relay };
        let sent = Instant::now();
        let answer = tokio::time::timeout(timeout, member.call(request)).await;
        self.contacts(|contacts| {
            let CallReply { result, members, time_micros } = match answer {
                Ok(Ok(answer)) => answer.into_inner(),
                Ok(Err(status)) => {
                    let error = AttemptError::from(status);
                    // An older member does not understand every query.
                    if !matches!(error, AttemptError::Malformed) {
                        contacts.unreachable(address);
                    }
                    return Err(error);
                }
                Err(_) => {
                    contacts.unreachable(address);
                    return Ok(Err(Failure::Unavailable));
                }
            };
            contacts.learn(members);
            if let Some(micros) = time_micros.filter(|_| result.is_ok()) {
                crate::cluster_time::follow(micros, sent.elapsed());
            }
            match &result {
                Ok(
                    Reply::Response(_)
                    | Reply::KeptAlive(_)
                    | Reply::Activity(_)
                    | Reply::HealthReports(_)
                    | Reply::Pending
                    | Reply::Objections(_),
                ) => contacts.set_leader(address),
                Ok(Reply::Answer(_)) => contacts.prefer(address),
                Err(_) => contacts.not_leader(address),
            }
            Ok(result)
        })
    }
}

impl MetadataService for Client {
    fn last_leader(&self) -> Option<String> {
        self.contacts(|contacts| contacts.leader().map(str::to_owned))
    }

    fn execute(&self, command: Command) -> BoxFuture<'_, Result<Applied, Error>> {
        self.execute_with(command, Force::No).boxed()
    }

    fn execute_until_answered(&self, command: Command) -> BoxFuture<'_, Result<Applied, Error>> {
        async move {
            let request = self.shared.request_ids.begin();
            loop {
                let call = Call::Execute(request, command.clone(), None, Some(Force::No));
                match self.call(call).await {
                    Ok(Reply::Response(response)) => {
                        self.shared.request_ids.end(request);
                        return Ok(response?);
                    }
                    Ok(_) => return Err(Error::Protocol { what: "the answer to a command" }),
                    Err(error @ Error::Unavailable { .. }) => {
                        tracing::warn!(%error, "waiting for the metadata service");
                        tokio::time::sleep(PAUSE_MAX).await;
                    }
                    Err(error @ Error::NoSpace { .. }) => {
                        tracing::warn!(%error, "waiting for space");
                        tokio::time::sleep(PAUSE_FULL).await;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        .boxed()
    }

    fn query(&self, query: Query) -> BoxFuture<'_, Result<Answer, Error>> {
        async {
            match self.call(Call::Query(query, self.freshness)).await? {
                Reply::Answer(answer) => Ok(answer),
                _ => Err(Error::Protocol { what: "the answer to a query" }),
            }
        }
        .boxed()
    }

    fn watch(&self, from: Option<Revision>, filter: Filter) -> Watch {
        if let Some(local) = &self.shared.local {
            let address = local.address.clone();
            let items = local.backend.watch(from, filter);
            return items.map(move |item| item.map_err(|failure| failure.at(&address))).boxed();
        }
        watches::watch(self.clone(), from, filter).boxed()
    }

    fn renew(
        &self,
        session: Option<SessionId>,
        report: Option<Report>,
    ) -> BoxFuture<'_, Result<(), Error>> {
        match session {
            Some(session) => self.shared.renewals.renew(self, session, report).boxed(),
            None => self
                .call(Call::KeepAlive(Vec::new(), Vec::from_iter(report)))
                .map(|reply| reply.map(drop))
                .boxed(),
        }
    }
}
