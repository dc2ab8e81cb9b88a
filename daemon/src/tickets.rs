//! Gives a node of Kubernetes credentials for one volume, in exchange for its ticket.
//!
//! The ticket is in the PersistentVolume, which a kubelet may read only while a pod of its node uses it (Kubernetes
//! documentation, "Using Node Authorization"). Others who can read it lack the credentials of a node.

use std::collections::BTreeMap;

use torus_blockstore::VolumeId;
use torus_client::clock::now_ms;
use torus_client::credentials::request::Answer;
use torus_dial::{Access, Duty, Name, Role, User, fingerprint_of};
use torus_metadata::{
    Command, ConnectedUser, Error, IssuedCredentials, MetadataService, Queries, Tenancy,
};
use uuid::Uuid;

/// The process of a disk renews its credentials, so only those of a dead node last this long.
const VALID_MS: u64 = 7 * 24 * 3_600_000;

pub(crate) fn not_a_node() -> Answer {
    Answer::Refused(
        "only credentials that were created with '--role node' can use a ticket".to_owned(),
    )
}

/// Adds the credentials `id` to the metadata. They have the `name` of the caller, by which they are revoked with it.
pub(crate) async fn redeem(
    metadata: &dyn MetadataService,
    caller: &ConnectedUser,
    volume: u64,
    ticket: Uuid,
    id: Uuid,
    name: Name,
) -> Result<(), Answer> {
    if caller.duty() != Some(Duty::Node) {
        return Err(not_a_node());
    }
    let find = async |id: Option<VolumeId>| match id {
        Some(id) => Ok(metadata.volume_by_id(id).await.map_err(failed)?.map(|(_, volume)| volume)),
        None => Ok(None),
    };
    // The time of this comparison says nothing about the ticket.
    let is_its =
        |it: &Tenancy| fingerprint_of(it.ticket.as_bytes()) == fingerprint_of(ticket.as_bytes());
    let mut next = find(VolumeId::new(volume)).await?;
    if !next
        .as_ref()
        .is_some_and(|it| it.retired.is_none() && it.tenancy.as_ref().is_some_and(is_its))
    {
        return Err(Answer::Refused(format!(
            "there is no volume with ID {volume} and this ticket"
        )));
    }
    // A clone has blocks of its parent.
    let mut rights = BTreeMap::from([(volume, Access::Write)]);
    while let Some(parent) = next.and_then(|volume| volume.parent) {
        rights.insert(parent.volume.get(), Access::Read);
        next = find(Some(parent.volume)).await?;
    }
    let user = User { duty: Some(Duty::Guest), ..User::new(name, Role::Client(rights)) };
    let (created_ms, is_revoked, authority) = (now_ms(), false, None);
    let new = IssuedCredentials {
        id,
        user,
        created_ms,
        expires_ms: created_ms + VALID_MS,
        is_revoked,
        authority,
    };
    // This is refused if the ID is in use, so nobody gets the credentials of another user.
    metadata.execute(Command::AddCredentials(new)).await.map(drop).map_err(failed)
}

fn failed(error: Error) -> Answer {
    match error {
        Error::Refused(refusal) => Answer::Refused(refusal.to_string()),
        error => Answer::Later(error.to_string()),
    }
}
