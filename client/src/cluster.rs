//! The connection to the cluster that a command is for.

use std::future::Future;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::net::lookup_host;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};
use torus_base::{chain, poll_until};
use torus_blockstore::VolumeId;
use torus_dial::Dial;
use torus_metadata::{
    Activity, AdminClient, AdminError, Applied, Client, Command, DryRun, Error, FeatureLevel,
    Force, HealthReports, MetadataService, Objection, Outcome, Queries, Refusal, Ring, Volume,
    host_of, send_order_over,
};
use uuid::Uuid;

use crate::address::Address;
use crate::advice::{denied, failed, refused, unconfirmed};
use crate::connection::{Connection, Reached, admin_client, find_member};
use crate::credentials::check_plain;
use crate::credentials::request::{self, Answer, Request};
use crate::local_daemons::{has_package, local_addresses, other_hosts};
use crate::name::id_in;
use crate::{Code, Failure};

/// Time for a member to answer with what it knows.
const STALE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a daemon to accept a connection, or to report its status. All are asked at the same time, so
/// dead ones delay a command by this time in total.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a change is tried again if others change the same thing.
const RACES: usize = 16;
/// The pause between two attempts of [`wait_for`].
const PAUSE: Duration = Duration::from_millis(200);
const OTHER_CLUSTER: &str = "the addresses belong to another cluster now";

/// How to reach the cluster.
pub struct Cluster {
    pub addresses: Vec<Address>,
    /// Set once a daemon has accepted a connection.
    reached: OnceCell<Reached>,
    client: Client,
    /// `None`: calls are those of this process.
    user: Option<Dial>,
    /// The feature level of the cluster is at least this.
    level: Arc<AtomicU32>,
    pub admin: AdminClient,
    /// Any member may answer with what it knows, however old that is.
    pub is_stale: bool,
    /// Operations end with [`Rehearsed`] before their first change.
    pub(crate) is_dry_run: bool,
}

/// Ends an operation in a dry run. It has the objections that its level has overruled.
#[derive(Debug, thiserror::Error)]
#[error("nothing was changed, as this is a dry run")]
pub(crate) struct Rehearsed(pub(crate) Vec<Objection>);

/// Fails if one of these objections holds at this level, and else returns them.
pub(crate) fn overrule(
    objections: Vec<Objection>,
    force: Force,
) -> Result<Vec<Objection>, Refusal> {
    match objections.iter().find(|objection| objection.holds(force)) {
        Some(first) => Err(Refusal::NotAdmitted(Box::new(first.clone()))),
        None => Ok(objections),
    }
}

impl Cluster {
    /// Does not connect yet. Once it has, it accepts only daemons of the same cluster.
    pub fn new(addresses: &[Address]) -> Self {
        Self::of(&admin_client(Vec::new()), addresses)
    }

    /// The cluster of `admin`, reached through these daemons.
    fn of(admin: &AdminClient, addresses: &[Address]) -> Self {
        let list = || addresses.iter().map(Address::to_string);
        Self {
            addresses: addresses.to_vec(),
            reached: OnceCell::new(),
            level: Arc::default(),
            user: None,
            client: Client::new(list()).in_cluster_of(admin),
            admin: admin.at(list()),
            is_stale: false,
            is_dry_run: false,
        }
    }

    /// For a daemon that works for a user. Calls of the metadata and orders go through `user`, which leads to this daemon
    /// with that user's rights. Blocks and [`admin`](Self::admin) are reached with the daemon's own.
    pub fn on_behalf(address: &Address, user: Dial) -> Self {
        let client = Client::over(user.clone(), [address.to_string()]).relayed();
        Self {
            client,
            user: Some(user),
            reached: Reached::default().into(),
            ..Self::new(std::slice::from_ref(address))
        }
    }

    /// The same cluster with the same rights, reached through these daemons if there is a choice.
    pub fn at(&self, addresses: &[Address]) -> Self {
        let cluster = match &self.user {
            Some(user) => Self::on_behalf(&self.addresses[0], user.clone()),
            None => Self::of(&self.admin, addresses),
        };
        Self { is_dry_run: self.is_dry_run, ..cluster }
    }

    pub(crate) async fn send_order(&self, address: &str, body: Vec<u8>) -> Result<Vec<u8>, Error> {
        match &self.user {
            Some(user) => send_order_over(user, address, body).await,
            None => self.admin.send_order(address, body).await,
        }
    }

    /// Says which of the addresses seem to belong to another cluster, if any.
    pub fn warning(&self) -> Option<String> {
        self.reached.get()?.warning.clone()
    }

    /// Whether a daemon of another cluster is at this address. For requests that are no calls of the metadata.
    async fn is_stranger(&self, address: &Address) -> bool {
        let found = self.admin.at([address.to_string()]).first_status().await;
        matches!(found, Err(AdminError::OnlyOtherClusters { .. }))
    }

    /// Has a daemon sign credentials.
    pub async fn obtain(&self, request: &Request) -> Result<String, Failure> {
        self.reach().await?;
        let mut last = OTHER_CLUSTER.to_owned();
        for address in &self.addresses {
            if self.is_stranger(address).await {
                continue;
            }
            match request::ask_as_user(address.as_str(), request).await {
                Ok(Answer::Granted(pem)) => return Ok(pem),
                Ok(Answer::Refused(why)) => return Err(Failure::new(Code::Forbidden, why)),
                Ok(Answer::Later(why)) => last = why,
                Err(error) if error.kind() == ErrorKind::Unsupported => {
                    return Err(Failure::new(
                        Code::WrongState,
                        "an insecure cluster has no credentials",
                    ));
                }
                Err(error) => last = error.to_string(),
            }
        }
        Err(Failure::new(
            Code::Unavailable,
            format!("no daemon has issued the credentials: {last}"),
        ))
    }

    /// The same cluster, with a time limit for each call.
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self {
            addresses: self.addresses.clone(),
            reached: self.reached.clone(),
            level: Arc::clone(&self.level),
            user: self.user.clone(),
            client: self.client.with_deadline(deadline),
            admin: self.admin.clone(),
            is_stale: self.is_stale,
            is_dry_run: self.is_dry_run,
        }
    }

    /// The same cluster, for a dry run.
    pub(crate) fn rehearsing(&self) -> Self {
        Self { is_dry_run: true, ..self.at(&self.addresses) }
    }

    /// The same cluster, where any member may answer with what it knows.
    pub fn stale(&self) -> Self {
        let client = self.client.stale();
        Self { client, is_stale: true, ..self.with_deadline(STALE_TIMEOUT) }
    }

    /// Finds a daemon that answers, which is then asked first. Fails early if no daemon listens at all:
    /// otherwise a call would wait as long as for a group without a leader.
    pub async fn reach(&self) -> Result<(), Failure> {
        self.reached.get_or_try_init(|| Box::pin(self.connect_to_any())).await.map(drop)
    }

    async fn connect_to_any(&self) -> Result<Reached, Failure> {
        if let Some(reached) = find_member(&self.admin, &self.client).await? {
            self.level.fetch_max(reached.level, Ordering::Relaxed);
            return Ok(reached);
        }
        check_plain(self.addresses.iter().map(Address::as_str)).await?;
        // One that listens may only be slow, or wait for a cluster.
        let attempt = async |address: &Address| {
            timeout(STATUS_TIMEOUT, Dial::default().connect(address.as_str())).await??;
            Ok::<_, std::io::Error>(())
        };
        let mut attempts: FuturesUnordered<_> = self.addresses.iter().map(attempt).collect();
        let mut reason = String::new();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(()) => return Ok(Reached::default()),
                // Starting a daemon would not help: this user needs other credentials.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    return Err(Failure::new(Code::Forbidden, chain(&error)));
                }
                Err(error) => reason = format!(" ({error})"),
            }
        }
        let addresses: Vec<_> = self.addresses.iter().map(Address::as_str).collect();
        if !join_all(addresses.iter().map(|address| resolves(address))).await.contains(&true) {
            let names: Vec<_> = addresses.into_iter().map(unresolved).collect();
            return Err(Failure::new(
                Code::Unavailable,
                format!("no daemon answers: {}", names.join("; ")),
            ));
        }
        Err(Failure::new(
            Code::Unavailable,
            format!("no daemon answers at {}{reason}", addresses.join(", ")),
        )
        .with_hint(self.advice_without_daemon()))
    }

    fn advice_without_daemon(&self) -> String {
        if self.addresses != local_addresses() || !has_package() {
            return "start one with 'torusd --data-dir DIR --peer-address HOST:PORT', or name one \
                    with -C HOST:PORT"
                .to_owned();
        }
        match other_hosts().first() {
            Some(other) => format!(
                "check this host with 'sudo torusctl disk list', or ask another one with -C {other}"
            ),
            None => "if this host is in a cluster, check it with 'sudo torusctl disk list', or \
                     name another one with -C; if not, run 'sudo torusctl host init DISK' or \
                     'host join'"
                .to_owned(),
        }
    }

    /// The fingerprint of the authority that signs the certificates of the cluster.
    pub async fn authority(&self) -> Result<Uuid, Failure> {
        self.reach().await?;
        let mut failure = None;
        for address in &self.addresses {
            if self.is_stranger(address).await {
                continue;
            }
            match torus_dial::authority_at(address.as_str()).await {
                Ok(Some(authority)) => return Ok(authority),
                Ok(None) => {
                    let text =
                        "daemons join an insecure cluster without a token: use 'torusd --insecure'";
                    return Err(Failure::new(Code::WrongState, text));
                }
                Err(error) => failure = Some(format!("cannot connect to {address}: {error}")),
            }
        }
        Err(Failure::new(Code::Unavailable, failure.unwrap_or(OTHER_CLUSTER.to_owned())))
    }

    /// Makes one of the [`Queries`].
    pub async fn query<T>(
        &self,
        query: impl FnOnce(&Client) -> BoxFuture<'_, Result<T, Error>>,
    ) -> Result<T, Failure> {
        self.reach().await?;
        query(&self.client).await.map_err(|error| failed(&error))
    }

    /// The current ring.
    pub async fn ring(&self) -> Result<Ring, Failure> {
        self.query(|meta| meta.ring(None)).await?.ok_or_else(|| refused(&Refusal::NotInitialised))
    }

    pub async fn volumes(&self) -> Result<Vec<Volume>, Failure> {
        self.query(Queries::live_volumes).await
    }

    /// At least this volume, its ancestors and its descendants.
    pub async fn family(&self, volume: &Volume) -> Result<Vec<Volume>, Failure> {
        self.query(|meta| meta.family(volume.id)).await
    }

    /// The deleted volumes that can be brought back, in the order of their deletion.
    pub async fn trash(&self) -> Result<Vec<Volume>, Failure> {
        Ok(self.query(Queries::volumes).await?.trash().cloned().collect())
    }

    /// The volume with this name, or with an ID like `id:42`.
    pub async fn volume(&self, name: &str) -> Result<Volume, Failure> {
        let volume = match id_in(name) {
            Some(id) => self.find_volume(id).await?,
            None => self.query(|meta| meta.volume_by_name(name)).await?,
        };
        volume.ok_or_else(|| refused(&Refusal::NoSuchVolume { name: name.to_owned() }))
    }

    /// The name of the volume that an ID like `id:42` stands for. Any other text is a name already.
    pub async fn volume_name(&self, name: &str) -> Result<String, Failure> {
        Ok(if id_in(name).is_some() { self.volume(name).await?.name } else { name.to_owned() })
    }

    /// The volume with this ID, if it still exists.
    pub async fn find_volume(&self, id: VolumeId) -> Result<Option<Volume>, Failure> {
        Ok(self.query(|meta| meta.volume_by_id(id)).await?.map(|(_, volume)| volume))
    }

    /// Executes a command.
    pub async fn execute(&self, command: Command) -> Result<Applied, Failure> {
        self.attempt(command).await?.map_err(|refusal| refused(&refusal))
    }

    /// Executes a command that returns a volume.
    pub(crate) async fn execute_for_volume(&self, command: Command) -> Result<Volume, Failure> {
        match self.execute(command).await?.outcome {
            Outcome::Volume(volume) => Ok(volume),
            _ => Err(Error::Protocol { what: "a new volume" }.into()),
        }
    }

    /// Executes a command whose refusal the caller handles.
    pub async fn attempt(&self, command: Command) -> Result<Result<Applied, Refusal>, Failure> {
        self.attempt_with(command, Force::No).await
    }

    /// The same for a command that may cost this much.
    pub(crate) async fn attempt_with(
        &self,
        command: Command,
        force: Force,
    ) -> Result<Result<Applied, Refusal>, Failure> {
        self.reach().await?;
        if self.is_dry_run {
            self.require(FeatureLevel::ADMISSION).await?;
            let objections = self.objections(DryRun::Command(command), Some(force)).await?;
            return match overrule(objections, force) {
                Ok(overruled) => Err(Rehearsed(overruled).into()),
                Err(refusal) => Ok(Err(refusal)),
            };
        }
        // An old daemon cannot even decode a new command, so it gives no useful refusal.
        let needed = command.level();
        if needed >= FeatureLevel(5)
            && let Err(refusal) = self.check_level(needed).await?
        {
            return Ok(Err(refusal));
        }
        match self.client.execute_with(command, force).await {
            Ok(applied) => Ok(Ok(applied)),
            Err(Error::Refused(refusal)) => Ok(Err(refusal)),
            Err(error) => Err(unconfirmed(&error)),
        }
    }

    /// Asks the leader. See [`Client::dry_run`].
    pub(crate) async fn objections(
        &self,
        change: DryRun,
        force: Option<Force>,
    ) -> Result<Vec<Objection>, Failure> {
        self.query(|client| Box::pin(client.dry_run(change, force))).await
    }

    pub(crate) async fn check_level(
        &self,
        needed: FeatureLevel,
    ) -> Result<Result<(), Refusal>, Failure> {
        self.reach().await?;
        // The level never falls.
        if self.level.load(Ordering::Relaxed) < needed.0 {
            self.level.store(self.query(Queries::level).await?.0, Ordering::Relaxed);
        }
        Ok(FeatureLevel(self.level.load(Ordering::Relaxed)).require(needed))
    }

    /// Fails while some peers are too old for events and counters.
    pub async fn check_monitoring(&self) -> Result<(), Failure> {
        self.require(FeatureLevel::MONITORING).await
    }

    /// Fails while some peers are too old for this level.
    pub async fn require(&self, level: FeatureLevel) -> Result<(), Failure> {
        self.check_level(level).await?.map_err(|refusal| refused(&refusal))
    }

    pub async fn activity(&self) -> Result<Activity, Failure> {
        self.check_monitoring().await?;
        self.query(|client| Box::pin(client.activity())).await
    }

    pub async fn symptoms(&self) -> Result<HealthReports, Failure> {
        self.require(FeatureLevel::SYMPTOMS).await?;
        self.query(|client| Box::pin(client.symptoms())).await
    }

    /// The metadata service.
    pub fn meta(&self) -> Arc<dyn MetadataService> {
        Arc::new(self.client.clone())
    }

    /// The services that volumes are opened with.
    pub async fn connect_for_blocks(&self) -> Result<Connection, Failure> {
        self.reach().await?;
        let addresses = self.addresses.iter().map(Address::to_string).collect();
        Connection::open_with(self.at(&self.addresses).client, addresses).await
    }

    /// The ring with the weights that [`change_ring`](Self::change_ring) would give it.
    pub async fn weigh(&self, ring: &Ring) -> Result<Ring, Failure> {
        self.reach().await?;
        crate::weights::weigh(&self.client, ring).await.map_err(|error| failed(&error))
    }

    /// Replaces the ring by the result of `change`, and tries again if another change came first. `None`
    /// changes nothing. Returns the ring that is in place then.
    pub async fn change_ring(
        &self,
        change: impl Fn(&Ring) -> Option<Ring>,
    ) -> Result<Ring, Failure> {
        self.change_ring_with(Force::No, change).await
    }

    /// The same for a change that may cost this much.
    pub(crate) async fn change_ring_with(
        &self,
        force: Force,
        change: impl Fn(&Ring) -> Option<Ring>,
    ) -> Result<Ring, Failure> {
        for _ in 0..RACES {
            let current = self.ring().await?;
            let Some(ring) = change(&current) else { return Ok(current) };
            let ring = self.weigh(&ring).await?;
            match self.attempt_with(Command::SetRing(ring.clone()), force).await? {
                Ok(_) => return Ok(ring),
                Err(Refusal::RingVersion { .. }) => {}
                Err(refusal) => return Err(refused(&refusal)),
            }
        }
        Err(Failure::new(Code::Conflict, "the disks of the cluster keep changing")
            .with_hint("see 'torusctl ring get', and try again"))
    }

    /// A backup of the metadata, not yet verified. The leader is asked last: a member that is full or lags cannot make one.
    pub async fn metadata_backup(&self) -> Result<Vec<u8>, Failure> {
        let (_, status) = self.administer(self.admin.first_status()).await?;
        let mut addresses: Vec<_> = self.addresses.iter().map(Address::to_string).collect();
        let leader = status.leader().map(|leader| leader.address.clone());
        addresses.extend(leader.filter(|leader| !addresses.contains(leader)));
        self.administer(self.admin.at(addresses).backup()).await
    }

    /// Calls the administration of the daemons.
    pub async fn administer<T>(
        &self,
        call: impl Future<Output = Result<T, AdminError>>,
    ) -> Result<T, Failure> {
        self.reach().await?;
        call.await.map_err(denied)
    }
}

/// Whether this host finds an address for `HOST:PORT`.
pub async fn resolves(address: &str) -> bool {
    matches!(timeout(STATUS_TIMEOUT, lookup_host(address)).await, Ok(Ok(_)))
}

/// The words for a name that does not resolve.
pub fn unresolved(address: &str) -> String {
    format!(
        "the name {} does not resolve: correct it, or check DNS or /etc/hosts",
        host_of(address)
    )
}

/// Calls `attempt` until it returns a value or `limit` is over.
pub async fn wait_for<T>(
    limit: Duration,
    attempt: impl AsyncFnMut() -> Result<Option<T>, Failure>,
) -> Result<Option<T>, Failure> {
    poll_until(PAUSE, limit, attempt).await
}

pub fn now() -> Instant {
    Instant::now()
}
