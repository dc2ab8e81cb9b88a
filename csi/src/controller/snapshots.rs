//! Takes and deletes snapshots of single volumes.

use std::time::Duration;

use tonic::Status;
use torus_blockstore::VolumeId;
use torus_client::clock::now_ms;
use torus_client::volumes::snapshots;
use torus_metadata::{Snapshot, Volume};

use super::{Controller, deleted};
use crate::{Handles, names, required, signed, wire};

/// How long the node that has a volume in use may take.
const WRITER_TIMEOUT: Duration = Duration::from_secs(40);

impl Controller {
    pub(super) async fn create_snapshot(
        &self,
        request: wire::NewSnapshot,
    ) -> Result<wire::SnapshotEntry, Status> {
        let name = names::of_snapshot(required("name", &request.name)?);
        let (id, handles) = (self.id_of(&request.volume).await?, self.handles().await?);
        let _name = self.names.lock(&name).await;
        let _volume = self.volumes.lock(id).await;
        let snapshot = match self.snapshots_named(|it| it == name).await?.pop() {
            Some((volume, snapshot)) if volume.id == id => snapshot,
            Some(_) => {
                return Err(Status::already_exists(format!(
                    "snapshot {name} exists, of another volume"
                )));
            }
            None => self.take_once(&self.volume(id).await?, &name).await?,
        };
        Ok(wire::SnapshotEntry { snapshot: Some(describe(handles, id, &snapshot)) })
    }

    pub(super) async fn delete_snapshot(&self, request: wire::Id) -> Result<wire::Nothing, Status> {
        let delete = async {
            let (volume, snapshot) = self.snapshot(&request.id).await?;
            if names::is_of_group(&snapshot.name) {
                return Err(Status::invalid_argument(
                    "the snapshot belongs to a group; delete that",
                ));
            }
            let _guard = self.volumes.lock(volume.id).await;
            self.retire(&volume, &snapshot).await
        };
        deleted(delete.await)
    }

    /// The snapshot stays under another name for its clones.
    pub(super) async fn retire(&self, volume: &Volume, snapshot: &Snapshot) -> Result<(), Status> {
        let outcome = snapshots::retire(&self.cluster, volume, snapshot).await?;
        tracing::info!(volume_id = %volume.id, snapshot = %snapshot.id, ?outcome, "deleted a snapshot");
        Ok(())
    }

    /// A snapshot that was not deleted. Its volume may have been.
    pub(super) async fn snapshot(&self, handle: &str) -> Result<(Volume, Snapshot), Status> {
        let missing = || Status::not_found(format!("this controller has no snapshot {handle}"));
        required("snapshot ID", handle)?;
        let (volume, id) = self.handles().await?.snapshot(handle).ok_or_else(missing)?;
        let volume = self.cluster.find_volume(volume).await?.ok_or_else(missing)?;
        let snapshot = volume.listed_snapshots().find(|it| it.id == id && !it.is_retired).cloned();
        Ok((volume, snapshot.ok_or_else(missing)?))
    }

    /// The snapshots of all volumes with such a name, in the order of the volumes.
    pub(super) async fn snapshots_named(
        &self,
        is_meant: impl Fn(&str) -> bool,
    ) -> Result<Vec<(Volume, Snapshot)>, Status> {
        let mut found = Vec::new();
        for volume in self.cluster.volumes().await? {
            let meant = volume.snapshots.iter().filter(|it| is_meant(&it.name));
            found.extend(meant.map(|snapshot| (volume.clone(), snapshot.clone())));
        }
        Ok(found)
    }

    /// Takes a snapshot unless the volume has it.
    pub(super) async fn take_once(&self, volume: &Volume, name: &str) -> Result<Snapshot, Status> {
        let find = |volume: &Volume| volume.snapshots.iter().find(|it| it.name == name).cloned();
        if let Some(snapshot) = find(volume) {
            return Ok(snapshot);
        }
        let taken = self.take(std::slice::from_ref(&volume.name), name).await;
        // The writer may just have answered the request of a controller that was killed.
        let found = find(&self.volume(volume.id).await?);
        found.ok_or_else(|| {
            taken
                .err()
                .unwrap_or_else(|| Status::aborted(format!("somebody has deleted snapshot {name}")))
        })
    }

    /// Takes snapshots of the same moment.
    pub(super) async fn take(&self, volumes: &[String], name: &str) -> Result<(), Status> {
        snapshots::take(&self.cluster, volumes, name, now_ms(), WRITER_TIMEOUT, &()).await?;
        tracing::info!(volumes = volumes.join(" "), name, "took a snapshot");
        Ok(())
    }
}

pub(super) fn describe(handles: &Handles, volume: VolumeId, snapshot: &Snapshot) -> wire::Snapshot {
    let Snapshot { id, name, size, created_ms, .. } = snapshot;
    let nanoseconds = i32::try_from(created_ms % 1000 * 1_000_000).unwrap_or(0);
    wire::Snapshot {
        size: signed(*size),
        id: handles.of_snapshot(volume, *id),
        volume: handles.of_volume(volume),
        created: Some(wire::Time { seconds: signed(created_ms / 1000), nanoseconds }),
        is_ready: true,
        group: if names::is_of_group(name) { name.clone() } else { String::new() },
    }
}
