//! What the jobs and the orders of one daemon share. They all run on one thread.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::LocalBoxFuture;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use torus_base::{Pace, Pacer, retry};
use torus_blockstore::{PeerId, VolumeId};
use torus_metadata_core::{
    Classes, Command, FeatureLevel, Feed, GlobalMetadata, Incident, MetadataService, Queries,
    Refusal, Share, Snapshot, SnapshotOwner, View, Volume, VolumeEdit,
};
use torus_upkeep::{VolumeHost, subject};
use torus_volume::{Options, Services};

use crate::error::{Cause, Result};
use crate::series::OwnJobs;
use crate::source::Packs;
use crate::store::Store;
use crate::world::now_ms;
use crate::{Description, Error, Job, Origin, Row, Secret, Series, StoreSettings, Tables, Work};

/// Only flushes count as requests of clients.
const PACE: Pace = Pace {
    active_for: Duration::from_millis(500),
    rest_factor: 8,
    rest_max: Duration::from_secs(1),
};
/// Volumes that one peer fills in the background at the same time.
const FILLS: usize = 2;
/// 64 MiB.
const PACKS: usize = 32;
/// A writer refuses a second snapshot of a group while it takes one, and schedules are often due at the same time.
const GROUP_TIMEOUT: Duration = Duration::from_secs(3);

/// What the daemon does for its agent.
#[async_trait(?Send)]
pub trait Host {
    /// The daemon's view, which has all volumes if it stores blocks.
    fn view(&self) -> &View;
    /// The peer, and how many syncs it has made for writers. `None` without an open store.
    fn peer(&self) -> Option<(PeerId, u64)>;
    /// Ends when the local copy of the metadata may have changed after this call.
    fn changed(&self) -> LocalBoxFuture<'_, ()>;
    /// New connections to all peers.
    fn connect(&self) -> Services;
    /// Takes a snapshot of all these volumes at one moment, or of none.
    async fn snapshot(&self, volumes: &[Volume], name: &str, created_ms: u64) -> Result<(), Cause>;
}

/// The part of a daemon that makes copies. It needs a `LocalSet`.
pub struct Agent {
    pub(crate) host: Box<dyn Host>,
    pub(crate) tables: Tables,
    pub(crate) global: GlobalMetadata,
    pub(crate) options: Options,
    pub(crate) pacer: Pacer,
    pub(crate) packs: Packs,
    pub(crate) fills: Semaphore,
    /// There may be a new job.
    pub(crate) wake: Notify,
    /// An idle agent has no connections.
    services: RefCell<Weak<Services>>,
    has_owners: Cell<bool>,
}

impl VolumeHost for Agent {
    fn view(&self) -> &View {
        self.host.view()
    }

    fn share(&self) -> Option<Share> {
        self.view().read().share(self.host.peer()?.0)
    }

    fn syncs(&self) -> u64 {
        self.host.peer().map_or(0, |(_, syncs)| syncs)
    }

    fn services(&self) -> Rc<Services> {
        let services =
            self.services.borrow().upgrade().unwrap_or_else(|| Rc::new(self.host.connect()));
        self.services.replace(Rc::downgrade(&services));
        services
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn block_size(&self) -> u32 {
        self.global.block_size
    }
}

impl Agent {
    pub fn new(
        host: Box<dyn Host>,
        metadata: Arc<dyn MetadataService>,
        global: GlobalMetadata,
        options: Options,
    ) -> Rc<Self> {
        let pacer = Pacer::new(PACE);
        let (wake, services, has_owners) = Default::default();
        let (tables, packs, fills) = (Tables(metadata), Packs::new(PACKS), Semaphore::new(FILLS));
        Rc::new(Self {
            host,
            tables,
            global,
            options,
            pacer,
            packs,
            fills,
            wake,
            services,
            has_owners,
        })
    }

    /// The series of this peer's share, in the stores that `need` work outside of jobs.
    pub(crate) async fn share_of_series(
        &self,
        local: &Tables,
        need: impl Fn(&StoreSettings) -> bool,
    ) -> Result<Vec<(StoreSettings, Row<Series>)>> {
        let mut stores = local.all::<StoreSettings>().await?;
        stores.retain(|it| need(&it.value));
        let Some(share) = self.share().filter(|_| !stores.is_empty()) else {
            return Ok(Vec::new());
        };
        let own = local.all::<Series>().await?.into_iter().filter_map(|row| {
            let store = &stores.iter().find(|it| it.key == row.value.store)?.value;
            share.has(row.value.volume).then(|| (store.clone(), row))
        });
        Ok(own.collect())
    }

    /// Names a series in messages.
    pub(crate) fn subject(&self, series: &Series) -> String {
        let Series { volume, store, .. } = series;
        let name = self.host.view().read().volume(*volume, |volume| volume.name.clone());
        format!("{} in store {store}", subject(name.as_deref().unwrap_or("?"), *volume))
    }

    pub(crate) async fn settings(&self, name: &str) -> Result<Row<StoreSettings>> {
        self.tables.get(name).await?.ok_or_else(|| Error::NoSuchStore { name: name.to_owned() })
    }

    pub(crate) async fn store_rows(&self, name: &str) -> Result<(Row<StoreSettings>, Row<Secret>)> {
        let settings = self.settings(name).await?;
        Ok((
            settings,
            self.tables
                .get(name)
                .await?
                .ok_or_else(|| Error::KeysGone { name: name.to_owned() })?,
        ))
    }

    pub(crate) async fn store(&self, name: &str) -> Result<Store> {
        let (settings, secret) = self.store_rows(name).await?;
        Store::open(settings.value, &secret.value).await
    }

    /// What this cluster does with the series in a folder. `key` is that of its record, if it has one.
    pub(crate) async fn own_jobs(&self, name: &str, key: Option<&str>) -> Result<OwnJobs> {
        let read = async || {
            Ok::<_, Error>(if let Some(key) = key {
                self.tables.get::<Series>(key).await?
            } else {
                None
            })
        };
        let (before, jobs, after) = (read().await?, self.tables.all::<Job>().await?, read().await?);
        let restored = jobs.iter().filter_map(|job| match &job.value.work {
            Work::Fill { origin: Origin::Backup { folder, root }, .. } if folder == name => {
                Some(*root)
            }
            _ => None,
        });
        let is_idle = |series: &Row<Series>| {
            before.as_ref().is_some_and(|it| it.revision == series.revision)
                && !series.value.is_ending
                && jobs.iter().all(|job| job.value.id != series.value.job.1)
        };
        // The number of a backup is the revision at which its job took the series.
        let open_from = after.filter(is_idle).map_or(0, |it| it.revision.0 + 1);
        Ok(OwnJobs { open_from, restored: restored.collect() })
    }

    /// The line of an error. It names this peer if others may not have it.
    pub(crate) fn line_of(&self, error: &Error) -> String {
        if error.is_local() { self.at_this_peer(&error.line()) } else { error.line() }
    }

    pub(crate) fn at_this_peer(&self, line: &str) -> String {
        let known = self.host.view().read();
        let own = self.host.peer().and_then(|(own, _)| known.peers.as_ref()?.get(&own));
        own.map_or_else(|| line.to_owned(), |peer| format!("on disk {}: {line}", peer.address))
    }

    /// Drops the copies and the classes of a volume that this cluster has too few peers for, as its writes could wait for
    /// ever. Returns a warning for each.
    pub(crate) async fn fit_layout(&self, volume: &mut Description) -> Result<Vec<String>> {
        let (name, mut warnings) = (&volume.name, Vec::new());
        let Some(mut ring) = self.tables.0.ring(None).await? else { return Ok(warnings) };
        let peers = self.tables.0.peers().await?;
        ring.take_classes(|id| peers.iter().find(|peer| peer.id == id));
        let is_too_many = |copies: &u32| (1..*copies as usize).contains(&ring.members.len());
        if let Some(copies) = volume.block_spec.copies().filter(is_too_many) {
            volume.block_spec = volume.block_spec.with_copies(None).unwrap_or_default();
            warnings.push(format!(
                "Volume {name} had {copies} copies, for which this cluster has too few disks. It \
                 has as many as the cluster's other volumes."
            ));
        }
        let copies = volume.block_spec.copies().unwrap_or(ring.replication);
        if let Err(refusal @ Refusal::CodeTooWide { .. }) =
            ring.check_classes(&volume.classes, copies, None)
        {
            volume.classes.cold_code = None;
            warnings.push(format!("Volume {name} does not keep its code, because {refusal}."));
        }
        if let Err(refusal) = ring.check_classes(&volume.classes, copies, None) {
            volume.classes = Classes::default();
            warnings.push(format!("Volume {name} does not keep its classes, because {refusal}."));
        }
        Ok(warnings)
    }

    pub(crate) async fn find_volume(&self, id: VolumeId) -> Result<Option<Volume>> {
        Ok(self.tables.0.volume_by_id(id).await?.map(|(_, volume)| volume))
    }

    pub(crate) async fn volume(&self, id: VolumeId) -> Result<Volume> {
        Ok(self.find_volume(id).await?.ok_or(Refusal::NoSuchVolumeId { id })?)
    }

    pub(crate) async fn volumes(&self, ids: &[VolumeId]) -> Result<Vec<Volume>> {
        futures::future::try_join_all(ids.iter().map(|id| self.volume(*id))).await
    }

    /// For messages.
    pub(crate) async fn names(&self, ids: &[VolumeId]) -> String {
        let mut names = Vec::new();
        for id in ids {
            names
                .push(self.volume(*id).await.map_or_else(|_| format!("volume {id}"), |it| it.name));
        }
        names.join(", ")
    }

    /// The edits that create volumes, with the IDs that come next.
    pub(crate) async fn creations(
        &self,
        mut volumes: Vec<Description>,
        feed: &Feed,
    ) -> Result<Vec<(VolumeId, VolumeEdit)>> {
        // A restore must not wait for the end of an upgrade.
        if self.tables.0.level().await? < torus_metadata_core::FeatureLevel::COMPRESSION {
            for volume in volumes.iter_mut().filter(|it| it.is_compressed) {
                tracing::warn!(volume = volume.name, "not compressed, as some daemons are too old");
                volume.is_compressed = false;
            }
        }
        let ids = (self.tables.0.last_volume_id().await? + 1..).map_while(VolumeId::new);
        Ok(ids.zip(volumes).map(|(id, volume)| (id, volume.creation(id, feed.clone()))).collect())
    }

    /// Whether all members know the owners of snapshots.
    pub(crate) async fn has_owners(&self) -> Result<bool> {
        if !self.has_owners.get() {
            self.has_owners.set(self.tables.0.level().await? >= FeatureLevel::OWNERS);
        }
        Ok(self.has_owners.get())
    }

    /// An edit about owners, for each of these volumes. There are none until the cluster is upgraded.
    pub(crate) async fn owner_edits(
        &self,
        ids: &[VolumeId],
        edit: VolumeEdit,
    ) -> Result<Vec<(VolumeId, VolumeEdit)>> {
        let has_owners = self.has_owners().await?;
        Ok(ids.iter().filter(|_| has_owners).map(|id| (*id, edit.clone())).collect())
    }

    pub(crate) async fn edit(&self, edits: Vec<(VolumeId, VolumeEdit)>) -> Result<()> {
        if !edits.is_empty() {
            self.tables.commit_with(Vec::new(), edits).await?;
        }
        Ok(())
    }

    /// Takes snapshots of the same moment, which belong to `owner` from the start.
    pub(crate) async fn snapshot(
        &self,
        ids: &[VolumeId],
        name: &str,
        created_ms: u64,
        owner: SnapshotOwner,
    ) -> Result<()> {
        self.edit(self.owner_edits(ids, VolumeEdit::Claim(name.to_owned(), Some(owner))).await?)
            .await?;
        let (volumes, began) = (self.volumes(ids).await?, Instant::now());
        let take = || self.host.snapshot(&volumes, name, created_ms);
        let may_repeat = |_: &_| ids.len() > 1 && began.elapsed() < GROUP_TIMEOUT;
        retry(GROUP_TIMEOUT / 8, take, may_repeat).await.map_err(Error::Snapshot)
    }

    /// Deletes snapshots. One that is protected, cloned or being read stays until the next time. One that only deleted
    /// clones need goes with the last of them, so that those clones can still be brought back.
    pub(crate) async fn drop_snapshots(
        &self,
        volume: VolumeId,
        snapshots: impl IntoIterator<Item = &Snapshot>,
    ) -> Result<()> {
        let cloned =
            self.host.view().read().all.as_ref().map(|all| all.cloned()).unwrap_or_default();
        for snapshot in snapshots
            .into_iter()
            .filter(|it| it.readers.is_empty() && !cloned.contains(&(volume, it.id)))
        {
            match self
                .tables
                .0
                .execute(Command::RetireSnapshot { volume, snapshot: snapshot.id })
                .await
            {
                Err(torus_metadata_core::Error::Refused(why)) => {
                    tracing::debug!(%why, snapshot.name, "a snapshot stays")
                }
                deleted => _ = deleted?,
            }
        }
        Ok(())
    }

    /// Records an event. The work goes on if that fails.
    pub(crate) async fn event(&self, kind: &str, subject: String, message: String) {
        tracing::info!(event = kind, subject, "{message}");
        let incident = Incident { at_ms: now_ms(), kind: kind.to_owned(), subject, message };
        if let Err(error) = self.tables.0.execute(Command::RecordIncident(incident)).await {
            tracing::warn!(%error, "cannot record an event");
        }
    }
}

pub(crate) fn find_snapshot<'a>(volume: &'a Volume, name: &str) -> Result<&'a Snapshot> {
    let found = volume.snapshots.iter().find(|it| it.name == name);
    found.ok_or_else(|| Error::SnapshotGone {
        volume: volume.name.clone(),
        snapshot: name.to_owned(),
    })
}
