//! Deletes volumes, and brings them back.

use axum::http::Method;
use torus_client::metadata::Metadata;
use torus_client::volumes::{deletion, operations};
use torus_client::{Failure, checks};

use super::volumes::{OfVolume, VolumeChange, Volumes};
use crate::input::{Empty, Name, inputs};
use crate::operation::{Call, Operation};

pub(super) fn all() -> Vec<Operation> {
    vec![
        Operation::new(
            (Method::DELETE, "/volumes/{volume}"),
            "delete_volume",
            "Move a volume to the trash",
            delete,
        ),
        Operation::new((Method::GET, "/trash"), "list_trash", "List the deleted volumes", list),
        Operation::new(
            (Method::POST, "/trash/{volume}/undelete"),
            "undelete_volume",
            "Bring back the last volume of this name",
            undelete,
        ),
        Operation::new(
            (Method::DELETE, "/trash/{volume}"),
            "purge_volume",
            "Delete the volumes of this name for good",
            purge,
        ),
    ]
}

inputs! {
    struct Deletion {
        volume: Name,
        /// Delete its snapshots too.
        #[serde(default)]
        force: bool,
    }

    struct Undeletion {
        /// By default, the name that it had.
        name: Option<Name>,
    }
}

async fn delete(call: &Call, path: Deletion, _: Empty) -> Result<Empty, Failure> {
    let volume = call.cluster.volume(&path.volume.0).await?;
    deletion::delete(&call.cluster, &volume, path.force, false).await.map(|_| Empty {})
}

async fn list(call: &Call, _: Empty, _: Empty) -> Result<Volumes, Failure> {
    Ok(Volumes::of(&deletion::deleted(&call.cluster).await?, &Metadata::read(&call.cluster).await?))
}

async fn undelete(call: &Call, path: OfVolume, body: Undeletion) -> Result<VolumeChange, Failure> {
    // There is one for each name that is no pattern.
    let volume = &deletion::find_deleted(&call.cluster, &[path.volume.0], None).await?[0];
    let name = body.name.as_ref().map_or(&volume.name, |name| &name.0);
    checks::volume_name(name)?;
    let ring = call.cluster.ring().await?;
    let undeleted = operations::undelete(&call.cluster, volume, name).await?;
    Ok(VolumeChange::new(true, call.cluster.volume(name).await?, &ring, undeleted.warnings))
}

async fn purge(call: &Call, path: OfVolume, _: Empty) -> Result<Empty, Failure> {
    for volume in deletion::find_in_trash(&call.cluster, &[path.volume.0]).await? {
        deletion::purge(&call.cluster, &volume).await?;
    }
    Ok(Empty {})
}
