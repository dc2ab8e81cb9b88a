//! Deletes volumes, and brings them back.

use torus_client::metadata::Metadata;
use torus_client::records::volumes::{ListedRecord, listed};
use torus_client::volumes::{deletion, operations};
use torus_client::{Failure, checks};
use torus_metadata::Privilege::{Deleter, VolumeAdmin, VolumeOperator};

use super::volumes::{OfVolume, VolumeChange, list_trash};
use crate::call::Call;
use crate::input::{Empty, Name, inputs};
use crate::operation::{self, Operation, get, post};

pub(super) fn all() -> Vec<Operation> {
    vec![
        operation::delete("/volumes/{volume}", "delete_volume", "Move a volume to the trash")
            .like("volume delete")
            .needs(Deleter)
            .calls(delete),
        list_trash(),
        get("/trash/{volume}", "get_deleted_volume", "Show the last deleted volume of this name")
            .shows(show),
        post(
            "/trash/{volume}/undelete",
            "undelete_volume",
            "Bring back the last volume of this name",
        )
        .like("volume undelete")
        .needs(VolumeOperator)
        .calls(undelete),
        operation::delete(
            "/trash/{volume}",
            "purge_volume",
            "Delete the volumes of this name for good",
        )
        .like("volume purge")
        .needs(VolumeAdmin)
        .calls(purge),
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

async fn show(call: &Call, path: OfVolume, _: Empty) -> Result<ListedRecord, Failure> {
    let volume = &deletion::find_deleted(&call.cluster, &[path.volume.0], None).await?[0];
    Ok(listed(volume, &Metadata::read(&call.cluster).await?))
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
