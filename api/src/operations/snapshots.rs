//! Takes, protects, restores and deletes snapshots.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use torus_client::Failure;
use torus_client::name::SnapshotName;
use torus_client::observer::Observer;
use torus_client::records::{self, SnapshotRecord};
use torus_client::volumes::operations::delete_snapshot;
use torus_client::volumes::warning::WarningsRecord;
use torus_client::volumes::{selection, snapshots};
use torus_metadata::Privilege::{Deleter, VolumeAdmin, VolumeOperator, Writer};

use super::WRITER_TIMEOUT;
use super::history::Time;
use super::volumes::OfVolume;
use crate::call::Call;
use crate::input::{Empty, Name, inputs};
use crate::operation::{self, Operation, Versioned, get, patch, post};
use crate::paging::{filters, lists};

const ALL: &str = "/volumes/{volume}/snapshots";
const ONE: &str = "/volumes/{volume}/snapshots/{snapshot}";

pub(super) fn all() -> Vec<Operation> {
    vec![
        get(ALL, "list_snapshots", "List the snapshots of a volume")
            .like("snapshot list")
            .calls(list),
        post(ALL, "create_snapshot", "Take a snapshot")
            .like("snapshot create")
            .needs(Writer)
            .calls(create),
        get(ONE, "get_snapshot", "Show a snapshot").shows(show),
        patch(ONE, "protect_snapshot", "Protect a snapshot against deletion, or end that")
            .like("snapshot protect")
            .like("snapshot unprotect")
            .needs(VolumeOperator)
            .calls(protect),
        operation::delete(ONE, "delete_snapshot", "Delete a snapshot for good")
            .like("snapshot delete")
            .needs(Deleter)
            .calls(delete),
        post(
            "/volumes/{volume}/snapshots/{snapshot}/restore",
            "restore_snapshot",
            "Reset a volume to a snapshot; later writes are lost",
        )
        .like("snapshot restore")
        .needs(VolumeAdmin)
        .calls(restore),
    ]
}

inputs! {
    struct OfSnapshot {
        volume: Name,
        snapshot: Name,
    }

    struct Deletion {
        volume: Name,
        snapshot: Name,
        /// Delete it even while it is being read.
        #[serde(default)]
        force: bool,
    }

    struct SnapshotCreation {
        name: Name,
        /// Other volumes that get a snapshot of this name at the same moment.
        #[serde(default)]
        together_with: Vec<Name>,
        /// Keep this second of the history, in place of the present.
        as_of: Option<Time>,
    }

    struct Protection {
        protected: bool,
    }
}

filters! {
    struct Filter {
        volume: Name,
        /// Only snapshots whose names match, like `daily-*`.
        name: Option<String>,
        /// Fill in `frees`, which may take 20 s.
        #[serde(default)]
        measure: bool,
    }
}

lists! {
    Snapshots { snapshots: ListedSnapshot }
}

#[derive(Serialize, JsonSchema)]
struct ListedSnapshot {
    #[serde(flatten)]
    snapshot: SnapshotRecord,
    /// The bytes of one copy that only this snapshot needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    frees: Option<u64>,
}

impl Versioned for SnapshotRecord {
    fn version(&self) -> Value {
        json!([self.id, self.created_ms, self.name, self.protected])
    }
}

impl OfSnapshot {
    async fn name(self, call: &Call) -> Result<SnapshotName, Failure> {
        Ok(SnapshotName {
            volume: call.cluster.volume_name(&self.volume.0).await?,
            snapshot: self.snapshot.0,
        })
    }
}

async fn list(call: &Call, filter: Filter, _: Empty) -> Result<Snapshots, Failure> {
    let volume = call.cluster.volume(&filter.volume.0).await?;
    let mut found = records::volume(&volume, &call.cluster.family(&volume).await?).snapshots;
    found.retain(|it| filter.name.iter().all(|pattern| selection::matches(pattern, &it.name)));
    let mut own = BTreeMap::new();
    if filter.measure {
        let connection = call.cluster.connect_for_blocks().await?;
        let usage = snapshots::snapshot_space(&connection.services, &volume).await?;
        own.extend(usage.own.into_iter().map(|(id, bytes)| (id.0, bytes)));
    }
    let found = found
        .into_iter()
        .map(|snapshot| ListedSnapshot { frees: own.get(&snapshot.id).copied(), snapshot });
    Ok(filter.paging().cut(found, |it| it.snapshot.id)?.into())
}

async fn show(call: &Call, path: OfSnapshot, _: Empty) -> Result<SnapshotRecord, Failure> {
    let (volume, snapshot) = snapshots::find(&call.cluster, &path.name(call).await?).await?;
    Ok(records::snapshot(&volume, &snapshot, &call.cluster.family(&volume).await?))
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
    match body.as_of {
        Some(time) => {
            let kept = snapshots::create_as_of(&call.cluster, &names, time.second()?, call).await?;
            kept.warnings.into_iter().for_each(|it| call.warn_of(it));
        }
        None => snapshots::create(&call.cluster, &names, WRITER_TIMEOUT, call).await?,
    }
    let (volume, snapshot) = snapshots::find(&call.cluster, &names[0]).await?;
    Ok(records::snapshot(&volume, &snapshot, &[]))
}

async fn protect(call: &Call, path: OfSnapshot, body: Protection) -> Result<Empty, Failure> {
    let (volume, snapshot) = snapshots::find(&call.cluster, &path.name(call).await?).await?;
    snapshots::protect(&call.cluster, &volume, &snapshot, body.protected).await.map(|()| Empty {})
}

async fn delete(call: &Call, path: Deletion, _: Empty) -> Result<WarningsRecord, Failure> {
    let (force, path) = (path.force, OfSnapshot { volume: path.volume, snapshot: path.snapshot });
    let (volume, snapshot) = snapshots::find(&call.cluster, &path.name(call).await?).await?;
    let trash = call.cluster.trash().await?;
    let deleted = delete_snapshot(&call.cluster, (&volume, &snapshot), force, &trash).await?;
    snapshots::reclaim(&call.cluster, &volume.name).await.map(|_| deleted.warnings.into())
}

async fn restore(call: &Call, path: OfSnapshot, _: Empty) -> Result<Empty, Failure> {
    let (name, connection) = (path.name(call).await?, call.cluster.connect_for_blocks().await?);
    snapshots::restore(&call.cluster, &connection, &name, call).await.map(|()| Empty {})
}
