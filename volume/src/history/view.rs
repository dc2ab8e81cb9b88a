//! Opens a volume as of a second, read-only. Nothing is stored for that: the [changes](super::changes) are only in the map in
//! memory, and the session holds their log.

use futures::future::BoxFuture;
use torus_metadata_core::{Moment, Snapshot, Volume as Metadata};

use super::changes::Changes;
use super::points::locate;
use crate::open::{cipher, find, find_snapshot};
use crate::session::Held;
use crate::snapshot::{Reader, open_found};
use crate::{Error, OpenError, Options, Services, Volume};

/// Opens a snapshot of the volume `name`, read-only. The snapshot cannot be deleted while it is open. If there is none with
/// this name, it may be [a time](Options::parse_time) of the history.
///
/// # Errors
/// [`OpenError::NoSuchSnapshot`], those of [`open_second`], or an error if its map cannot be read.
pub async fn open_snapshot(
    services: Services,
    name: &str,
    snapshot: &str,
    options: Options,
) -> Result<Volume, OpenError> {
    let volume = find(&services, name).await?;
    if let Some(second) = volume.second_named(snapshot, options.parse_time) {
        return open_second(&services, &volume, second, &options).await;
    }
    let found = find_snapshot(&volume, snapshot)?;
    let cipher = cipher(&volume, &options).await?;
    open_found(&services, &volume, found, &options, cipher).await
}

/// Opens a volume as it was at a second, read-only. That part of the history does not give way while it is open.
///
/// # Errors
/// Those of [`locate`], or an error if the log cannot be read.
pub fn open_second<'a>(
    services: &'a Services,
    volume: &'a Metadata,
    second: u64,
    options: &'a Options,
) -> BoxFuture<'a, Result<Volume, OpenError>> {
    Box::pin(async move {
        let cipher = cipher(volume, options).await?;
        let (volume, moment) = locate(services, volume, second, options).await?;
        let points @ [base, _] = volume.points_of(moment).ok_or(Error::HistoryGone)?;
        let held = Held::Moment { volume: volume.id, moment };
        let mut reader = Reader::open(services, (&volume, base), held, options, cipher).await?;
        match add_changes(&mut reader, points, moment, options).await {
            Ok(size) => Ok(reader.start(&volume, size, second.saturating_mul(1000), options)),
            Err(error) => Err(reader.fail(error.of_history()).await),
        }
    })
}

async fn add_changes(
    Reader { cluster, map, .. }: &mut Reader,
    points: [&Snapshot; 2],
    moment: Moment,
    options: &Options,
) -> Result<u64, OpenError> {
    // Patches need no leaves, so the memory depends on the log and not on the volume.
    map.allow_patches(options.patch_budget());
    let mut changes = Changes::open(cluster, points, moment.second).await?;
    cluster.load_map(map).await?;
    while let Some(batch) = changes.next().await? {
        batch.apply(map);
        cluster.load_map(map).await?;
    }
    Ok(changes.size)
}
