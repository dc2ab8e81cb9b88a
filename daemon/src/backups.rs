//! Runs the daemon's agent for schedules, backups and mirrors on a thread of its own, and checks who gives it orders. The upkeep,
//! the census of volumes and the admission check share that thread.

use std::error::Error;
use std::rc::Rc;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, OptionFuture};
use tokio::runtime::Builder;
use tokio::sync::mpsc::Receiver;
use tokio::task::{LocalSet, spawn_local};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use torus_backup::{Agent, Answer, BackupRequest, Host, Intent, Tables};
use torus_base::poll_while;
use torus_blockstore::PeerId;
use torus_client::address::Address;
use torus_client::clock::now_ms;
use torus_client::cluster::Cluster;
use torus_client::connection::Connection;
use torus_client::volumes::opening::options_of;
use torus_client::volumes::snapshots;
use torus_client::{Code, Failure};
use torus_dial::{Access, Caller, Duty, Role};
use torus_health::VolumeChecker;
use torus_metadata::{
    Application, AuditEntry, Command, FeatureLevel, GlobalMetadata, Member, MetadataService,
    Observer, Privilege, Queries, ReceivedOrder, Scope, Users, View, Volume, receive_orders,
};
use torus_volume::{Options, Services};

use crate::admission;
use crate::storage::{Storage, settings};

/// The name of its threads.
pub(crate) const THREAD: &str = "backups";
/// Of the threads that compress. They get a tenth of a processor that another thread wants (sched(7)).
const NICE: i32 = 10;
/// How long a writer may take for a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
const LEVEL_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the agent, and adds its service to `routes`. `member` is `None` with `--dev`.
pub(crate) fn start(
    routes: Routes,
    address: &Address,
    storage: &Arc<Storage>,
    member: Option<&Member>,
    applications: Receiver<Application>,
    stop: &CancellationToken,
) -> Result<Routes, Failure> {
    let (routes, mut orders) = receive_orders(routes);
    // Not the client of the view: the connections that it made here would end with this thread.
    let (metadata, local): (_, Arc<dyn MetadataService>) = match member {
        Some(member) => (member.service(), Arc::new(member.client().stale())),
        None => (Arc::clone(storage.view.service()), Arc::clone(storage.view.service())),
    };
    let observer = member.map(Member::observer);
    let users = member.map(|it| (it.users(), it.own_service()));
    let (address, storage, stop) = (address.clone(), Arc::clone(storage), stop.clone());
    let work = async move || {
        spawn_local(admission::serve(applications, address.clone()));
        reach_level(observer.as_ref(), FeatureLevel::BACKUPS).await;
        let (global, cluster) =
            (settings(&metadata).await, Cluster::new(slice::from_ref(&address)));
        let host = Daemon {
            storage: Arc::clone(&storage),
            metadata: Arc::clone(&metadata),
            observer: observer.clone(),
            global: global.clone(),
            cluster,
        };
        let options = Options { map_bytes: 16 << 20, ..options_of("torusd") };
        spawn_local(tend_states(
            Arc::clone(&storage),
            Arc::clone(&metadata),
            observer,
            options.clone(),
        ));
        let agent = Agent::new(Box::new(host), Arc::clone(&metadata), global, options);
        spawn_local(Rc::clone(&agent).work_among(storage.workers.clone(), Tables(local)));
        spawn_local(tend_volumes(storage, Rc::clone(&agent)));
        let server = Rc::new(OrderServer { agent, metadata, users });
        while let Some(order) = orders.recv().await {
            spawn_local(Rc::clone(&server).serve(order));
        }
    };
    // SAFETY: it takes no pointers. On Linux it changes only the calling thread (setpriority(2)).
    let be_nice = || _ = unsafe { libc::nice(NICE) };
    let runtime = Builder::new_current_thread()
        .thread_name(THREAD)
        .on_thread_start(be_nice)
        .enable_all()
        .build()?;
    let run = move || LocalSet::new().block_on(&runtime, stop.run_until_cancelled(work()));
    std::thread::Builder::new().name(THREAD.to_owned()).spawn(run)?;
    Ok(routes)
}

/// A daemon without a store has no share of the volumes.
async fn tend_volumes(storage: Arc<Storage>, agent: Rc<Agent>) {
    storage.opened().await;
    if storage.server().is_some() {
        torus_upkeep::tend_volumes(&storage.workers, agent).await;
    }
}

async fn tend_states(
    storage: Arc<Storage>,
    metadata: Arc<dyn MetadataService>,
    observer: Option<Observer>,
    options: Options,
) {
    storage.opened().await;
    let Some((server, peers)) = storage.server().zip(storage.peers()) else { return };
    reach_level(observer.as_ref(), FeatureLevel::STATES).await;
    let (store_service, view) = (server.service(), storage.view.clone());
    let checker = VolumeChecker::new(
        peers,
        metadata,
        view,
        store_service.usage().geometry.block_size,
        options,
    );
    torus_health::tend_states(&storage.workers, &checker, server.identity().peer, store_service)
        .await;
}

async fn reach_level(observer: Option<&Observer>, level: FeatureLevel) {
    poll_while(LEVEL_INTERVAL, || observer.is_some_and(|it| it.level() < level)).await;
}

struct Daemon {
    storage: Arc<Storage>,
    metadata: Arc<dyn MetadataService>,
    observer: Option<Observer>,
    global: GlobalMetadata,
    cluster: Cluster,
}

#[async_trait(?Send)]
impl Host for Daemon {
    fn view(&self) -> &View {
        &self.storage.view
    }

    fn peer(&self) -> Option<(PeerId, u64)> {
        let server = self.storage.server()?;
        Some((server.identity().peer, server.service().counters().syncs.count()))
    }

    fn changed(&self) -> LocalBoxFuture<'_, ()> {
        OptionFuture::from(self.observer.as_ref().map(Observer::changed)).map(drop).boxed_local()
    }

    fn connect(&self) -> Services {
        let view = View::new(Arc::clone(&self.metadata), Scope::InUse);
        Connection::over(view, self.global.clone(), self.storage.server()).services
    }

    async fn snapshot(
        &self,
        volumes: &[Volume],
        name: &str,
        created_ms: u64,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let names: Vec<_> = volumes.iter().map(|it| it.name.clone()).collect();
        let taken =
            snapshots::take(&self.cluster, &names, name, created_ms, SNAPSHOT_TIMEOUT, &()).await;
        taken.map_err(|failure| failure.line().into())
    }
}

struct OrderServer {
    agent: Rc<Agent>,
    metadata: Arc<dyn MetadataService>,
    /// With the service of the member whose state they are read from.
    users: Option<(Users, Arc<dyn MetadataService>)>,
}

impl OrderServer {
    async fn serve(self: Rc<Self>, ReceivedOrder { caller, body, mut answer }: ReceivedOrder) {
        let done = async {
            let order = BackupRequest::from_bytes(&body).map_err(failure)?;
            let caller = caller.as_ref();
            self.admit(caller, &order).await?;
            let Intent { needs, change } = self.agent.intent(&order).await.map_err(failure)?;
            if needs != order.needs() {
                self.check(caller, needs, change.as_deref())?;
            }
            self.record(caller, change.clone()).await?;
            let done = tokio::select! {
                done = self.agent.execute(&order) => done.map_err(failure),
                // Changes are completed even if the caller has gone.
                () = answer.closed(), if change.is_none() => return Ok(Answer::default()),
            };
            if done.is_err() {
                // The caller needs the first error.
                drop(self.record(caller, change.map(|it| format!("failed: {it}"))).await);
            }
            let mut done = done?;
            let user = caller.and_then(|it| it.user.as_deref());
            if user.is_some_and(|(_, user)| user.role == Role::Viewer) {
                let keys = done.backups.iter_mut().filter_map(|it| it.volume.key.as_mut());
                keys.for_each(torus_metadata::ProtectedKey::conceal);
            }
            Ok(done)
        };
        let done = done.await.unwrap_or_else(|failure: Failure| Answer {
            error: Some(failure.line()),
            error_code: Some(failure.code().to_string()),
            ..Answer::default()
        });
        // The caller may be gone.
        drop(answer.send(done.to_bytes()));
    }

    async fn admit(&self, caller: Option<&Caller>, order: &BackupRequest) -> Result<(), Failure> {
        let Some(credentials) = caller.and_then(|it| it.user.as_ref()) else { return Ok(()) };
        let no_users = || Failure::new(Code::Forbidden, "this daemon accepts no credentials");
        let (users, member) = self.users.as_ref().ok_or_else(no_users)?;
        if let BackupRequest::Propose { volume: Some(volume), .. } = order {
            // The volume was created a moment ago. A follower knows its owner only after a linearizable read.
            member.volume_by_id(*volume).await?;
        }
        let user = users.connected(Arc::clone(credentials));
        let needs = match order {
            BackupRequest::Propose { volume, .. }
                if user.duty() == Some(Duty::Controller)
                    && volume.is_none_or(|it| user.may(it, Access::Write)) =>
            {
                Privilege::Any
            }
            _ => order.needs(),
        };
        // Nothing is looked up for a caller without the rights, so the text names no backups.
        let attempt = self.agent.describe(order, &Answer::default()).await;
        self.check(caller, needs, attempt.as_deref())
    }

    fn check(
        &self,
        caller: Option<&Caller>,
        needs: Privilege,
        attempt: Option<&str>,
    ) -> Result<(), Failure> {
        let (Some(caller @ Caller { user: Some(user), .. }), Some((users, _))) =
            (caller, &self.users)
        else {
            return Ok(());
        };
        users.check(user.0, &user.1, needs).map_err(|forbidden| {
            users.outbox().refuse(caller, attempt);
            Failure::new(Code::Forbidden, forbidden.to_string())
        })
    }

    async fn record(&self, caller: Option<&Caller>, change: Option<String>) -> Result<(), Failure> {
        if let Some((caller, change)) = caller.zip(change) {
            self.metadata
                .execute(Command::RecordChange(AuditEntry::by(caller, now_ms(), change)))
                .await?;
        }
        Ok(())
    }
}

/// With the short line of the error, which may quote a server.
fn failure(error: torus_backup::Error) -> Failure {
    let line = error.line();
    Failure::new(Failure::from(error).code(), line)
}
