//! The metadata service in memory: for tests, simulations and temporary clusters.
//!
//! The same state machine as in the `raft` service, with one member and no log. On a single thread
//! with tokio's paused clock it is deterministic.

mod admin;
#[cfg(test)]
mod view_tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use torus_base::{Workers, retry};
use torus_dial::Dial;

use crate::Users;
use crate::machine::{Machine, Proposal};
use crate::model::{
    Answer, Applied, Command, DryRun, FeatureLevel, Force, Query, Refusal, Report, Response,
    Revision, SessionId,
};
use crate::now_ms;
use crate::replica::Replica;
use crate::rpc::admin::AdminServer;
use crate::rpc::{Backend, Call, Failure, Reply, WatchItems};
use crate::server;
use crate::server::activity::ActivityTracker;
use crate::server::admission::{Application, Assessor};
use crate::server::deadlines::Deadlines;
use crate::service::error::Error;
use crate::service::{Filter, MetadataService, Watch};
use crate::state::{LeaderTimers, State};

/// The pause between attempts while the service is unreachable.
const PAUSE: Duration = Duration::from_millis(100);

/// The service's address in errors.
const ADDRESS: &str = "memory";

/// How often expired sessions and absent peers are looked for.
const TICK: Duration = Duration::from_millis(50);

/// A metadata service in memory. It must be initialised with [`Command::Init`].
pub struct TempService {
    core: Arc<Core>,
    /// Does what depends on time.
    _clock: Option<AbortOnDropHandle<()>>,
}

struct Core {
    replica: Arc<Replica>,
    /// The index of the last command, in place of a log index.
    index: AtomicU64,
    /// Without a clock, nobody ends the sessions that have expired.
    deadlines: Mutex<Deadlines>,
    reachability: Arc<Reachability>,
    activity: ActivityTracker,
    workers: Workers,
    assessor: Assessor,
}

/// Whether the service answers. Wakes tasks in the order in which they started waiting, as
/// [`Replica`] does.
struct Reachability {
    is_reachable: AtomicBool,
    changed: Notify,
}

impl Reachability {
    fn set(&self, is_reachable: bool) {
        self.is_reachable.store(is_reachable, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    async fn wait_until_unreachable(&self) {
        loop {
            // Registered before the check, so that no change is missed.
            let changed = self.changed.notified();
            if !self.is_reachable.load(Ordering::SeqCst) {
                return;
            }
            changed.await;
        }
    }
}

impl Drop for Core {
    fn drop(&mut self) {
        // Ends watches that outlive the service.
        self.reachability.set(false);
    }
}

impl Default for TempService {
    fn default() -> Self {
        Self::new()
    }
}

impl TempService {
    /// A service whose sessions end only by [`expire`](Self::expire).
    pub fn new() -> Self {
        Self { core: Arc::new(Core::new()), _clock: None }
    }

    /// A service that expires sessions by tokio's clock. Must be called on a tokio runtime.
    pub fn with_clock() -> Self {
        let core = Arc::new(Core::new());
        let clock = tokio::spawn(keep_time(Arc::clone(&core)));
        Self { core, _clock: Some(AbortOnDropHandle::new(clock)) }
    }

    /// Ends a session as if it had expired.
    pub fn expire(&self, session: SessionId) {
        // Never refused: unknown sessions are ignored.
        self.core.change(Command::ExpireSessions(vec![session])).ok();
    }

    /// Sets whether calls are answered. If not, they fail as if the service were unreachable, and
    /// watches are interrupted.
    pub fn set_reachable(&self, reachable: bool) {
        self.core.reachability.set(reachable);
    }

    /// A backup of the metadata.
    pub fn state(&self) -> State {
        self.core.copy_of_state()
    }

    /// Continues from a backup as a new group would at `now_ms`. All watches fail.
    pub fn restore(&self, state: State, now_ms: u64) {
        let mut restored = Machine::default();
        restored.state = state;
        self.core.replica.update(|machine| *machine = restored.into_next_generation(now_ms));
    }

    /// Knows which users may still use the cluster.
    pub fn users(&self) -> Users {
        Users::new(Arc::clone(&self.core.replica))
    }

    /// The workers that operators see and control through the [routes](Self::routes).
    pub fn workers(&self) -> &Workers {
        &self.core.workers
    }

    /// As `Member::applications`, for the calls that come through the [routes](Self::routes).
    pub fn applications(&self) -> tokio::sync::mpsc::Receiver<Application> {
        self.core.assessor.subscribe()
    }

    /// As [`Client::symptoms`](crate::Client::symptoms).
    pub fn symptoms(&self) -> crate::model::HealthReports {
        self.core.activity.symptoms()
    }

    /// The routes of a gRPC server, to which a [`Client`](crate::Client) can connect.
    pub fn routes(&self, address: &str) -> tonic::service::Routes {
        let backend = Arc::clone(&self.core) as Arc<dyn Backend>;
        let replica = Arc::clone(&self.core.replica);
        let admin = admin::Admin { core: Arc::clone(&self.core), address: address.to_owned() };
        let members = vec![address.to_owned()].into();
        tonic::service::Routes::new(server::service(backend, replica, members, Dial::default()))
            .add_service(AdminServer::new(admin))
    }
}

impl MetadataService for TempService {
    fn execute_until_answered(&self, command: Command) -> BoxFuture<'_, Result<Applied, Error>> {
        // A command without an answer was not applied.
        let is_unanswered = |error: &Error| matches!(error, Error::Unavailable { .. });
        retry(PAUSE, move || self.execute(command.clone()), is_unanswered).boxed()
    }

    fn execute(&self, command: Command) -> BoxFuture<'_, Result<Applied, Error>> {
        async {
            self.core.check_reachable().map_err(|failure| failure.at(ADDRESS))?;
            Ok(self.core.change(command)?)
        }
        .boxed()
    }

    fn query(&self, query: Query) -> BoxFuture<'_, Result<Answer, Error>> {
        async move {
            self.core.check_reachable().map_err(|failure| failure.at(ADDRESS))?;
            Ok(self.core.replica.answer(&query))
        }
        .boxed()
    }

    fn watch(&self, from: Option<Revision>, filter: Filter) -> Watch {
        self.core
            .watch(from, filter)
            .map(|item| item.map_err(|failure| failure.at(ADDRESS)))
            .boxed()
    }

    fn renew(
        &self,
        session: Option<SessionId>,
        report: Option<Report>,
    ) -> BoxFuture<'_, Result<(), Error>> {
        async move {
            self.core.activity.add(Vec::from_iter(report));
            let ended = self
                .core
                .check_reachable()
                .and_then(|()| self.core.extend_sessions(session.as_slice()));
            match ended.map_err(|failure| failure.at(ADDRESS))?.as_slice() {
                [] => Ok(()),
                _ => Err(Refusal::NoSuchSession.into()),
            }
        }
        .boxed()
    }
}

impl Core {
    fn new() -> Self {
        let replica = Arc::new(Replica::default());
        replica.update(|machine| machine.state.raise_level(FeatureLevel::OWN));
        Self {
            replica,
            index: AtomicU64::new(0),
            deadlines: Mutex::default(),
            activity: ActivityTracker::new(),
            workers: Workers::default(),
            assessor: Assessor::default(),
            reachability: Arc::new(Reachability {
                is_reachable: AtomicBool::new(true),
                changed: Notify::new(),
            }),
        }
    }

    fn change(&self, command: Command) -> Response {
        // The index is taken under the lock of the state machine, so commands are applied in its
        // order.
        self.replica.update(|machine| machine.change(command))
    }

    fn copy_of_state(&self) -> State {
        self.replica.read().state.clone()
    }

    fn next_index(&self) -> u64 {
        self.index.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns those of the sessions that have ended.
    fn extend_sessions(&self, sessions: &[SessionId]) -> Result<Vec<SessionId>, Failure> {
        let now = Instant::now();
        self.deadlines(now).keep_alive(sessions, now).ok_or(Failure::Unavailable)
    }

    /// The deadlines of the sessions that are open `now`.
    fn deadlines(&self, now: Instant) -> MutexGuard<'_, Deadlines> {
        let mut deadlines = self.deadlines.lock();
        deadlines.update(self.replica.read().state.sessions_by_id(), now, Duration::ZERO);
        deadlines
    }

    fn check_reachable(&self) -> Result<(), Failure> {
        if self.reachability.is_reachable.load(Ordering::SeqCst) {
            Ok(())
        } else {
            Err(Failure::Unavailable)
        }
    }
}

impl Backend for Core {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Reply, Failure>> {
        async move {
            self.check_reachable()?;
            Ok(match call {
                Call::DryRun(_, change, _) => {
                    let effect = match *change {
                        DryRun::Command(command) => self.copy_of_state().rehearse(command),
                        DryRun::Effect(effect) => Ok(effect),
                    };
                    Reply::Objections(self.assessor.dry_run(effect).await?)
                }
                Call::Execute(request, command, audit, force) => {
                    if command.needs_admission() && !self.replica.read().has_answered(request) {
                        let effect = self.copy_of_state().rehearse(command.clone());
                        let refusal = self.assessor.refusal(effect, force.unwrap_or(Force::No));
                        if let Some(refusal) = refusal.await? {
                            return Ok(Reply::Response(Err(refusal)));
                        }
                    }
                    let proposal = Proposal::Command { request, command, audit };
                    let apply = |machine: &mut Machine| machine.apply(self.next_index(), proposal);
                    Reply::Response(self.replica.update(apply))
                }
                Call::Query(query, _) => Reply::Answer(self.replica.answer(&query)),
                Call::KeepAlive(sessions, reports) => {
                    self.activity.add(reports);
                    Reply::KeptAlive(self.extend_sessions(&sessions)?)
                }
                Call::HealthReports => Reply::HealthReports(self.activity.symptoms()),
                Call::Activity => Reply::Activity(self.activity.read(&self.replica.read().state)),
            })
        }
        .boxed()
    }

    fn watch(&self, from: Option<Revision>, filter: Filter) -> WatchItems {
        let reachability = Arc::clone(&self.reachability);
        let interrupted = async move { reachability.wait_until_unreachable().await };
        crate::server::watches::watch(&self.replica, from, filter, interrupted)
    }
}

/// Expires sessions and heals the ring, as the leader of a group does.
async fn keep_time(core: Arc<Core>) {
    let mut timers = LeaderTimers::default();
    loop {
        tokio::time::sleep(TICK).await;
        timers.absence += TICK;
        timers.ledger += TICK;
        timers.trash += TICK;
        timers.cooling += TICK;
        timers.history += TICK;
        let now = Instant::now();
        let expired = core.deadlines(now).take_expired(now, usize::MAX);
        if !expired.is_empty() {
            core.change(Command::ExpireSessions(expired)).ok();
        }
        let command = timers.next_command(&core.replica.read().state, now_ms());
        if let Some(command) = command {
            core.change(command).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;
    use crate::fixtures;
    use crate::model::{Event, EventKind, Outcome};
    use crate::service::WatchItem;

    async fn open_session(service: &TempService, ttl_ms: u32) -> SessionId {
        let command = Command::OpenSession { owner: "host".to_owned(), ttl_ms, origin: None };
        match service.execute(command).await.unwrap().outcome {
            Outcome::Session(session) => session,
            other => panic!("{other:?}"),
        }
    }

    /// Waits until a watch reports the end of the session.
    async fn wait_for_end(service: &TempService, session: SessionId) {
        let mut watch = service.watch(Some(Revision(0)), vec![EventKind::Session].into());
        let ended = async {
            while let Some(item) = watch.next().await {
                if let WatchItem::Events { events, .. } = item.unwrap()
                    && events.contains(&Event::SessionEnded(session))
                {
                    return;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(10), ended).await.expect("the session ends");
    }

    #[tokio::test]
    async fn sessions_expire_without_keep_alives() {
        let service = TempService::with_clock();
        service.execute(fixtures::init()).await.unwrap();
        let expiring = open_session(&service, 100).await;
        let alive = open_session(&service, 60_000).await;
        service.keep_alive(expiring).await.unwrap();
        wait_for_end(&service, expiring).await;
        let error = service.keep_alive(expiring).await.unwrap_err();
        assert!(matches!(error, Error::Refused(Refusal::NoSuchSession)), "{error}");
        service.keep_alive(alive).await.unwrap();
    }

    #[tokio::test]
    async fn without_a_clock_sessions_only_end_on_request() {
        let service = TempService::new();
        service.execute(fixtures::init()).await.unwrap();
        let session = open_session(&service, 100).await;
        service.keep_alive(session).await.unwrap();
        service.expire(session);
        wait_for_end(&service, session).await;
    }

    #[tokio::test]
    async fn a_watch_is_in_order_without_gaps_and_filtered_by_kind() {
        let service = TempService::new();
        service.execute(fixtures::init()).await.unwrap();
        let mut volumes = service.watch(Some(Revision(0)), vec![EventKind::Volume].into());
        let mut all = service.watch(Some(Revision(1)), vec![].into());
        for number in 0..600 {
            let name = format!("v{number}");
            service
                .execute(Command::CreateVolume { name, size: 1, spec: None, key: None })
                .await
                .unwrap();
            if number % 3 == 0 {
                open_session(&service, 1000).await;
            }
        }
        let mut names = Vec::new();
        while names.len() < 600 {
            if let WatchItem::Events { events, .. } = volumes.next().await.unwrap().unwrap() {
                let [Event::VolumeChanged(volume)] = &*events else { panic!("{events:?}") };
                names.push(volume.name.clone());
            }
        }
        assert!((0..600).map(|number| format!("v{number}")).eq(names));
        let mut revisions = Vec::new();
        while revisions.len() < 800 {
            if let WatchItem::Events { revision, .. } = all.next().await.unwrap().unwrap() {
                revisions.push(revision.0);
            }
        }
        assert!((2..802).eq(revisions));
    }

    #[tokio::test]
    async fn watches_are_interrupted_with_the_service() {
        let service = TempService::new();
        service.execute(fixtures::init()).await.unwrap();
        let mut first = service.watch(Some(Revision(1)), vec![EventKind::Volume].into());
        service.set_reachable(false);
        let is_interrupted = |item| matches!(item, Some(Err(Error::Unavailable { .. })));
        assert!(is_interrupted(first.next().await));
        assert!(is_interrupted(service.watch(Some(Revision(1)), vec![].into()).next().await));
        service.set_reachable(true);
        let mut last = service.watch(Some(Revision(1)), vec![EventKind::Volume].into());
        assert!(matches!(last.next().await, Some(Ok(WatchItem::Progress(_)))));
        drop(service);
        while let Some(item) = last.next().await {
            if is_interrupted(Some(item)) {
                return;
            }
        }
        panic!("the watch ended without an error");
    }

    /// The order in which watches receive changes when all wait at once.
    async fn notification_order() -> Vec<(usize, u64)> {
        let service = Arc::new(TempService::with_clock());
        service.execute(fixtures::init()).await.unwrap();
        let received = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = tokio::task::JoinSet::new();
        for number in 0..8 {
            let (service, received) = (Arc::clone(&service), Arc::clone(&received));
            tasks.spawn(async move {
                let mut watch = service.watch(Some(Revision(1)), vec![].into());
                while let Some(item) = watch.next().await {
                    match item {
                        Ok(WatchItem::Events { revision, .. }) => {
                            received.lock().push((number, revision.0));
                        }
                        Ok(WatchItem::Progress(_) | WatchItem::Listed(_)) => {}
                        Err(_) => return,
                    }
                }
            });
        }
        for number in 0..20 {
            service.execute(fixtures::create(&format!("v{number}"))).await.unwrap();
            open_session(&service, 100).await;
            tokio::time::sleep(TICK * 4).await;
        }
        service.set_reachable(false);
        tasks.join_all().await;
        std::mem::take(&mut *received.lock())
    }

    #[test]
    fn runs_are_deterministic() {
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .start_paused(true)
                .build();
            runtime.unwrap().block_on(notification_order())
        };
        let first = run();
        assert!(first.len() > 8 * 40, "{first:?}");
        assert_eq!(run(), first);
    }
}
