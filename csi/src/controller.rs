//! The controller: it changes the metadata, and serves no disk.
//!
//! A call locks its name first, then its volumes in the order of their IDs.

mod api;
mod attributes;
mod groups;
mod lists;
mod parameters;
mod recovery;
mod snapshots;
mod states;
mod volumes;

use std::collections::BTreeMap;

use serde_json::Value;
use tokio::sync::OnceCell;
use tonic::Status;
use torus_blockstore::VolumeId;
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::volumes::warning::Warning;
use torus_metadata::{FeatureLevel, Queries, Refusal, Volume};

use self::api::{Api, text};
use crate::keyed_lock::KeyedLock;
use crate::service::serve_calls;
use crate::wire::{self, controller_server, group_controller_server};
use crate::{Handles, features, required};

pub(crate) struct Controller {
    cluster: Cluster,
    handles: OnceCell<Handles>,
    names: KeyedLock,
    volumes: KeyedLock,
}

serve_calls! {
    controller_server::Controller, Controller, controller_get_capabilities => features::of_controller();
    create_volume(wire::NewVolume) -> wire::VolumeEntry = create_volume;
    delete_volume(wire::Id) -> wire::Nothing = delete_volume;
    validate_volume_capabilities(wire::Validation) -> wire::Validated = validate;
    controller_expand_volume(wire::Expansion) -> wire::Expanded = expand;
    controller_modify_volume(wire::Modification) -> wire::Nothing = modify;
    controller_get_volume(wire::Id) -> wire::VolumeEntry = get_volume;
    list_volumes(wire::Listing) -> wire::VolumePage = list_volumes;
    get_capacity(wire::CapacityQuery) -> wire::Capacity = capacity;
    create_snapshot(wire::NewSnapshot) -> wire::SnapshotEntry = create_snapshot;
    delete_snapshot(wire::Id) -> wire::Nothing = delete_snapshot;
    list_snapshots(wire::Listing) -> wire::SnapshotPage = list_snapshots;
}

serve_calls! {
    group_controller_server::GroupController, Controller,
    group_controller_get_capabilities => features::of_group_controller();
    create_volume_group_snapshot(wire::NewGroup) -> wire::GroupEntry = create_group;
    delete_volume_group_snapshot(wire::GroupId) -> wire::Nothing = delete_group;
    get_volume_group_snapshot(wire::GroupId) -> wire::GroupEntry = get_group;
}

impl Controller {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            handles: OnceCell::new(),
            names: KeyedLock::default(),
            volumes: KeyedLock::default(),
        }
    }

    /// Fails until the cluster answers and is new enough.
    async fn handles(&self) -> Result<&Handles, Status> {
        let read = async || -> Result<_, Status> {
            self.cluster.require(FeatureLevel::CSI).await?;
            let settings = self.cluster.query(Queries::settings).await?;
            Ok(Handles::of(
                settings.ok_or_else(|| Failure::from(Refusal::NotInitialised))?.0.cluster,
            ))
        };
        self.handles.get_or_try_init(read).await
    }

    /// The references to the claims of the volumes.
    async fn claims(&self, api: &Api, driver: &str) -> Result<BTreeMap<VolumeId, Value>, Status> {
        let (handles, all) = (self.handles().await?, api.list("persistentvolumes").await?);
        let own = all.iter().filter(|it| text(it, "/spec/csi/driver") == driver);
        // A released volume still names its claim.
        let own = own.filter(|it| text(it, "/status/phase") == "Bound");
        let with_claim = |it: &Value| {
            let claim = Some(&it["spec"]["claimRef"]).filter(|claim| claim.is_object())?;
            Some((handles.volume(text(it, "/spec/csi/volumeHandle"))?, claim.clone()))
        };
        Ok(own.filter_map(with_claim).collect())
    }

    async fn id_of(&self, handle: &str) -> Result<VolumeId, Status> {
        required("volume ID", handle)?;
        self.handles().await?.volume(handle).ok_or_else(|| no_volume(handle))
    }

    /// A volume that was not deleted.
    async fn volume(&self, id: VolumeId) -> Result<Volume, Status> {
        let found = self.cluster.find_volume(id).await?;
        found.filter(|volume| volume.retired.is_none()).ok_or_else(|| no_volume(id))
    }
}

fn no_volume(id: impl std::fmt::Display) -> Status {
    Status::not_found(format!(
        "this controller has no volume {id}; if it was restored or created by hand, an admin \
         hands it over with 'torusctl kubernetes claims'"
    ))
}

/// No answer of the specification has room for them.
fn log_warnings(volume: &Volume, warnings: Vec<Warning>) {
    for Warning { code, text, .. } in warnings {
        tracing::warn!(volume = volume.name, %code, "{text}");
    }
}

/// What is to be deleted may be gone.
fn deleted(result: Result<(), Status>) -> Result<wire::Nothing, Status> {
    match result {
        Err(status) if status.code() != tonic::Code::NotFound => Err(status),
        _ => Ok(wire::Nothing {}),
    }
}
