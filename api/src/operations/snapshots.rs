//! Takes, protects, restores and deletes snapshots.

use axum::http::Method;
use schemars::JsonSchema;
use serde::Serialize;
use torus_client::Failure;
use torus_client::name::SnapshotName;
use torus_client::records::{self, SnapshotRecord};
use torus_client::volumes::operations::delete_snapshot;
use torus_client::volumes::snapshots;
use torus_client::volumes::warning::WarningsRecord;

use super::WRITER_TIMEOUT;
use super::volumes::OfVolume;
use crate::input::{Empty, Name, inputs};
use crate::operation::{Call, Operation};

pub(super) fn all() -> Vec<Operation> {
    vec![
        Operation::new(
            (Method::GET, "/volumes/{volume}/snapshots"),
            "list_snapshots",
            "List the snapshots of a volume",
            list,
        ),
        Operation::new(
            (Method::POST, "/volumes/{volume}/snapshots"),
            "create_snapshot",
            "Take a snapshot",
            create,
        ),
        Operation::new(
            (Method::PATCH, "/volumes/{volume}/snapshots/{snapshot}"),
            "protect_snapshot",
            "Protect a snapshot against deletion, or end that",
            protect,
        ),
        Operation::new(
            (Method::DELETE, "/volumes/{volume}/snapshots/{snapshot}"),
            "delete_snapshot",
            "Delete a snapshot for good",
            delete,
        ),
        Operation::new(
            (Method::POST, "/volumes/{volume}/snapshots/{snapshot}/restore"),
            "restore_snapshot",
            "Reset a volume to a snapshot; later writes are lost",
            restore,
        ),
    ]
}

inputs! {
    struct OfSnapshot {
        volume: Name,
        snapshot: Name,
    }

    struct SnapshotCreation {
        name: Name,
        /// Other volumes that get a snapshot of this name at the same moment.
        #[serde(default)]
        together_with: Vec<Name>,
    }

    struct Protection {
        protected: bool,
    }
}

#[derive(Serialize, JsonSchema)]
struct Snapshots {
    snapshots: Vec<SnapshotRecord>,
}

impl OfSnapshot {
    async fn name(self, call: &Call) -> Result<SnapshotName, Failure> {
        Ok(SnapshotName {
            volume: call.cluster.volume_name(&self.volume.0).await?,
            snapshot: self.snapshot.0,
        })
    }
}

async fn list(call: &Call, path: OfVolume, _: Empty) -> Result<Snapshots, Failure> {
    let (volume, all) = (path.find(call).await?, call.cluster.volumes().await?);
    Ok(Snapshots { snapshots: records::volume(&volume, &all).snapshots })
}

async fn create(
    call: &Call,
    path: OfVolume,
    body: SnapshotCreation,
) -> Result<SnapshotRecord, Failure> {
    let volumes = [path.volume].into_iter().chain(body.together_with);
    let names: Vec<_> = volumes
        .map(|Name(volume)| SnapshotName { volume, snapshot: body.name.0.clone() })
        .collect();
    snapshots::create(&call.cluster, &names, WRITER_TIMEOUT, call).await?;
    let (volume, snapshot) = snapshots::find(&call.cluster, &names[0]).await?;
    Ok(records::snapshot(&volume, &snapshot, &[]))
}

async fn protect(call: &Call, path: OfSnapshot, body: Protection) -> Result<Empty, Failure> {
    let (volume, snapshot) = snapshots::find(&call.cluster, &path.name(call).await?).await?;
    snapshots::protect(&call.cluster, &volume, &snapshot, body.protected).await.map(|()| Empty {})
}

async fn delete(call: &Call, path: OfSnapshot, _: Empty) -> Result<WarningsRecord, Failure> {
    let (volume, snapshot) = snapshots::find(&call.cluster, &path.name(call).await?).await?;
    let trash = call.cluster.trash().await?;
    let deleted = delete_snapshot(&call.cluster, (&volume, &snapshot), false, &trash).await?;
    snapshots::reclaim(&call.cluster, &volume.name).await.map(|_| deleted.warnings.into())
}

async fn restore(call: &Call, path: OfSnapshot, _: Empty) -> Result<Empty, Failure> {
    let (name, connection) = (path.name(call).await?, call.cluster.connect_for_blocks().await?);
    snapshots::restore(&call.cluster, &connection, &name, call).await.map(|()| Empty {})
}
