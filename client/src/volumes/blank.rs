//! Whether a volume may get a new file system. A look at its disk could not tell an empty one from one that does not answer.

use torus_metadata::{MetadataService, Queries, Volume};

use crate::Failure;

/// Whether neither the volume nor what it was cloned from has any data.
///
/// The caller has opened it before reading `volume`, and has written nothing. Only then does its head have all that former
/// writers have left.
pub async fn is_blank(meta: &dyn MetadataService, volume: &Volume) -> Result<bool, Failure> {
    let (mut head, mut parent) =
        (volume.head.clone(), volume.parent.filter(|it| it.needed_by_head));
    while head.is_none_or(|head| head.used_bytes == 0) {
        let Some(source) = parent else { return Ok(true) };
        let Some((_, volume)) = meta.volume_by_id(source.volume).await? else { break };
        let Some(snapshot) = volume.snapshots.into_iter().find(|it| it.id == source.snapshot)
        else {
            break;
        };
        (head, parent) = (Some(snapshot.head), volume.parent.filter(|_| snapshot.needs_parent));
    }
    Ok(false)
}
