//! Gives a closed volume an earlier content: that of a snapshot, or of a second of its history.

use std::time::Duration;

use torus_blockstore::VolumeId;
use torus_metadata_core::{
    Command, Error as MetadataError, Outcome, Past, Queries, Refusal, SessionId, SnapshotId,
    Volume as Metadata, WriterRequestId,
};

use crate::open::{find, find_snapshot, lock, open};
use crate::session::{close_session, open_session};
use crate::{OpenError, Options, Services};

/// Attempts while other programs open and close a volume that is to be rewound, or needs a point.
pub(crate) const RACES: usize = 16;

/// Restores a volume to one of its snapshots. The volume must not be open. If it has a history, that can be undone.
///
/// # Errors
/// [`OpenError::InUse`], [`OpenError::NoSuchSnapshot`], or an error of the recovery that comes
/// first: it makes sure that no former writer can add anything.
pub async fn restore(
    services: Services,
    name: &str,
    snapshot: &str,
    options: Options,
) -> Result<(), OpenError> {
    loop {
        let found = find(&services, name).await?;
        let wanted = find_snapshot(&found, snapshot)?.id;
        if found.active_history().is_some() {
            let target = [(found.id, Past::Snapshot(wanted))];
            return rewind_to_size(&services, &target, false, &options).await.map(drop);
        }
        open(services.clone(), name, options.clone()).await?.close().await?;
        let session = open_session(&services.meta, &options).await?;
        let restored = restore_locked(&services, &found, wanted, session).await;
        close_session(&services.meta, session).await;
        if restored? {
            return Ok(());
        }
        tracing::info!(volume = name, "another client opened the volume; restoring again");
    }
}

/// Moves the head to the snapshot; `false` if the volume was opened since and its log must be
/// recovered first.
async fn restore_locked(
    services: &Services,
    volume: &Metadata,
    snapshot: SnapshotId,
    session: SessionId,
) -> Result<bool, OpenError> {
    let epoch = lock(services, volume, session, None).await?;
    let now = find(services, &volume.name).await?;
    if now.id != volume.id || !now.windows.is_empty() || now.active_history().is_some() {
        return Ok(false);
    }
    let command = Command::RestoreSnapshot { volume: volume.id, epoch, snapshot };
    services.meta.execute(command).await?;
    Ok(true)
}

/// Gives volumes with a history an earlier content, and the size that they had then. None of them may be in use. Returns the ID under which each gets its
/// [answer](Metadata::answers): at once, or when a peer has done its [`replay`](crate::replay).
///
/// # Errors
/// [`OpenError::InUse`], a refusal of the metadata, or an error of the recovery that a volume needs first.
pub async fn rewind(
    services: &Services,
    volumes: &[(VolumeId, Past)],
    options: &Options,
) -> Result<WriterRequestId, OpenError> {
    rewind_to_size(services, volumes, false, options).await
}

/// Like [`rewind`]. With `keeps_size`, a volume that has grown since stays as large as it is.
///
/// # Errors
/// The same.
pub async fn rewind_to_size(
    services: &Services,
    volumes: &[(VolumeId, Past)],
    keeps_size: bool,
    options: &Options,
) -> Result<WriterRequestId, OpenError> {
    for _ in 0..RACES {
        let mut newest = 0;
        let mut closed = Vec::new();
        for (id, past) in volumes {
            let Metadata { epoch, head, .. } = close(services, *id, options).await?;
            newest = newest.max(head.and_then(|head| head.clock).map_or(0, |clock| clock.second));
            closed.push((*id, epoch, *past));
        }
        // The second of a rewind must follow that of the last write, and must not lie in the future.
        let now_ms = (options.wall_clock)();
        if newest == now_ms / 1000 {
            tokio::time::sleep(Duration::from_millis(1000 - now_ms % 1000)).await;
        }
        let now = (options.wall_clock)() / 1000;
        let keeps_size = keeps_size.then_some(true);
        match services.meta.execute(Command::Rewind { volumes: closed, now, keeps_size }).await {
            Ok(applied) => match applied.outcome {
                Outcome::Requested(request) => return Ok(request),
                _ => return Err(MetadataError::Protocol { what: "the answer to Rewind" }.into()),
            },
            Err(MetadataError::Refused(Refusal::InUse { name, owner })) => {
                return Err(OpenError::InUse { name, owner });
            }
            Err(MetadataError::Refused(Refusal::HeadOrder | Refusal::StaleEpoch { .. })) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(MetadataError::Refused(Refusal::Conflict).into())
}

/// Recovers a volume whose last writer has not closed it.
pub(crate) async fn close(
    services: &Services,
    id: VolumeId,
    options: &Options,
) -> Result<Metadata, OpenError> {
    let mut volume = reread(services, id).await?;
    if let Some(owner) = volume.user() {
        return Err(OpenError::InUse { name: volume.name.clone(), owner: owner.to_owned() });
    }
    if volume.closed_head().is_none() {
        open(services.clone(), &volume.name, options.clone()).await?.close().await?;
        volume = reread(services, id).await?;
    }
    Ok(volume)
}

pub(crate) async fn reread(services: &Services, id: VolumeId) -> Result<Metadata, OpenError> {
    let found = services.meta.volume_by_id(id).await?.map(|(_, volume)| volume);
    found.ok_or_else(|| OpenError::NoSuchVolume { name: format!("with ID {id}") })
}
