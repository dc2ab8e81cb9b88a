//! What the controller says about volumes, snapshots and space.
//!
//! A page ends with the handle of the next entry. IDs only grow, so that stays valid whatever is created or deleted.

use std::collections::BTreeSet;

use tonic::Status;
use torus_blockstore::{Layout, VolumeId};
use torus_client::metadata::Metadata;
use torus_client::peers::probe::{Statuses, statuses};
use torus_client::peers::space::free;
use torus_client::status::volumes::VolumeHealth;
use torus_metadata::{Queries, Snapshot, Volume, VolumeSetting};

use super::Controller;
use super::parameters::Parameters;
use super::snapshots::describe;
use crate::condition::condition;
use crate::{Handles, SIZE_MAX, signed, wire};

/// The most entries of a page. gRPC clients accept 4 MiB.
const PAGE_MAX: usize = 5000;

/// The peers of the ring that answer.
struct Stores {
    metadata: Metadata,
    statuses: Statuses,
}

impl Controller {
    pub(super) async fn get_volume(&self, request: wire::Id) -> Result<wire::VolumeEntry, Status> {
        let volume = self.volume(self.id_of(&request.id).await?).await?;
        let metadata = Metadata::without_volumes(&self.cluster).await?;
        let metadata = metadata.with(&self.cluster, vec![volume.clone()]).await?;
        Ok(entry(self.handles().await?, &volume, &metadata.verdict(&volume), &metadata))
    }

    pub(super) async fn list_volumes(
        &self,
        request: wire::Listing,
    ) -> Result<wire::VolumePage, Status> {
        let (handles, limit) = (self.handles().await?, limit(&request)?);
        let first = start(&request, |token| handles.volume(token))?;
        let mut volumes =
            self.collect(first, limit, |it| it.retired.is_none().then_some(it)).await?;
        let next =
            volumes.drain(limit.min(volumes.len())..).next().map(|it| handles.of_volume(it.id));
        let metadata = Metadata::without_volumes(&self.cluster).await?;
        let metadata = metadata.with(&self.cluster, volumes).await?;
        let judged = metadata.volumes.iter().zip(metadata.judge(&metadata.volumes));
        let entries = judged.map(|(volume, it)| entry(handles, volume, &it, &metadata)).collect();
        Ok(wire::VolumePage { entries, next: next.unwrap_or_default() })
    }

    /// Also those of schedules, as volumes can be made from them.
    pub(super) async fn list_snapshots(
        &self,
        request: wire::Listing,
    ) -> Result<wire::SnapshotPage, Status> {
        let (handles, limit) = (self.handles().await?, limit(&request)?);
        let first = start(&request, |token| handles.snapshot(token))?;
        let is_meant = |volume: VolumeId, it: &Snapshot| {
            !(it.is_retired || it.is_for_readers() || it.name.starts_with(Snapshot::FOR_CLONE))
                && it.point().is_none()
                && first <= Some((volume, it.id))
                && (request.volume.is_empty() || handles.volume(&request.volume) == Some(volume))
                && (request.snapshot.is_empty()
                    || handles.snapshot(&request.snapshot) == Some((volume, it.id)))
        };
        let of_volume = |Volume { id, snapshots, .. }: Volume| {
            snapshots
                .into_iter()
                .filter(move |it| is_meant(id, it))
                .map(move |it| describe(handles, id, &it))
        };
        let one = handles.snapshot(&request.snapshot).map(|(volume, _)| volume);
        let mut snapshots = match one.or(handles.volume(&request.volume)) {
            Some(id) => {
                self.cluster.find_volume(id).await?.into_iter().flat_map(of_volume).collect()
            }
            None => self.collect(first.map(|(volume, _)| volume), limit, of_volume).await?,
        };
        let next = snapshots.drain(limit.min(snapshots.len())..).next().map(|it| it.id);
        let entries = snapshots.into_iter().map(|it| wire::SnapshotEntry { snapshot: Some(it) });
        Ok(wire::SnapshotPage { entries: entries.collect(), next: next.unwrap_or_default() })
    }

    /// Volumes take space only for what is written, so one may be larger than what is free.
    pub(super) async fn capacity(
        &self,
        request: wire::CapacityQuery,
    ) -> Result<wire::Capacity, Status> {
        let Parameters { replication, limits, .. } = Parameters::parse(&request.parameters)?;
        let mut classes = self.cluster.query(Queries::volume_defaults).await?.classes;
        for setting in limits {
            if let VolumeSetting::Class(class) = setting {
                classes.class = class;
            }
        }
        let stores = self.stores().await?;
        let Metadata { global, ring, .. } = &stores.metadata;
        let copies = replication.or(global.block_spec.copies()).unwrap_or(ring.replication);
        let free = free(&stores.metadata, &stores.statuses, &Layout::on(classes.class, copies));
        let largest = if free == 0 { 0 } else { SIZE_MAX };
        Ok(wire::Capacity {
            free: signed(free),
            largest_volume: Some(wire::Size { bytes: signed(largest) }),
        })
    }

    /// Those of the volumes whose writers wait for space.
    pub(super) async fn without_space(
        &self,
        volumes: &[Volume],
    ) -> Result<BTreeSet<VolumeId>, Status> {
        let Stores { metadata, statuses } = self.stores().await?;
        let layout = |volume: &Volume| volume.layout(&metadata.ring).unordered();
        let mut full: BTreeSet<Layout> = volumes.iter().map(layout).collect();
        // Peers that do not answer count as full.
        let answers = |peer| matches!(statuses.get(&peer), Some(Ok(_)));
        full.retain(|it| {
            let members = metadata.ring.present_in(it);
            !members.is_empty()
                && members.into_iter().all(answers)
                && free(&metadata, &statuses, it) == 0
        });
        Ok(volumes.iter().filter(|it| full.contains(&layout(it))).map(|it| it.id).collect())
    }

    /// Reads pages of volumes until they have given more than `limit` entries.
    async fn collect<T, I: IntoIterator<Item = T>>(
        &self,
        first: Option<VolumeId>,
        limit: usize,
        entries_of: impl Fn(Volume) -> I,
    ) -> Result<Vec<T>, Status> {
        let (mut entries, mut next) = (Vec::new(), first.or(VolumeId::new(1)));
        while let Some(first) = next.filter(|_| entries.len() <= limit) {
            let volumes;
            (volumes, next) = self.cluster.query(|meta| meta.volumes_from(first)).await?;
            entries.extend(volumes.into_iter().flat_map(&entries_of));
        }
        Ok(entries)
    }

    async fn stores(&self) -> Result<Stores, Status> {
        let metadata = Metadata::without_volumes(&self.cluster).await?;
        Ok(Stores { statuses: statuses(&metadata).await, metadata })
    }
}

fn entry(
    handles: &Handles,
    volume: &Volume,
    verdict: &VolumeHealth,
    metadata: &Metadata,
) -> wire::VolumeEntry {
    let condition = Some(condition(volume, verdict, metadata));
    let volume = wire::Volume {
        size: signed(volume.size),
        id: handles.of_volume(volume.id),
        ..wire::Volume::default()
    };
    wire::VolumeEntry { volume: Some(volume), status: Some(wire::VolumeStatus { condition }) }
}

fn limit(request: &wire::Listing) -> Result<usize, Status> {
    match usize::try_from(request.limit) {
        Ok(0) => Ok(PAGE_MAX),
        Ok(limit) => Ok(limit.min(PAGE_MAX)),
        Err(_) => Err(Status::invalid_argument("the number of entries is negative")),
    }
}

fn start<T>(
    request: &wire::Listing,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Status> {
    let wrong =
        || Status::aborted(format!("no page begins at {:?}; list from the start", request.start));
    (!request.start.is_empty()).then(|| parse(&request.start).ok_or_else(wrong)).transpose()
}
