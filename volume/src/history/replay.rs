//! Makes a clone or a rewind equal to its source at some second: it adds the [changes](super::changes) to the map of a point.
//!
//! A peer that takes over starts from that point again.

use futures::future::BoxFuture;
use torus_blockstore::{Epoch, PoolError};
use torus_metadata_core::{
    Command, Head, Holder, Queries, Refusal, Replay, Transaction, Volume, VolumeEdit,
};

use super::changes::{Changes, step};
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::read::read_stored;
use crate::{Builder, Error, OpenError, Options, Services};

/// The name of the worker that carries out replays.
pub const REPLAY_WORKER: &str = "replays";

/// Carries out the [`Replay`] of a volume, and commits its result. Returns the reason if it has failed permanently.
///
/// # Errors
/// Only transient errors, after which another attempt may succeed.
pub fn replay<'a>(
    services: &'a Services,
    volume: &'a Volume,
    options: &'a Options,
) -> BoxFuture<'a, Result<Option<String>, OpenError>> {
    Box::pin(async move {
        let order = volume.replay().ok_or(Error::Refused(Refusal::Conflict))?;
        let volumes = vec![(volume.id, VolumeEdit::Fence(volume.epoch))];
        services.meta.execute(Command::Transact(Transaction { volumes, records: vec![] })).await?;
        let epoch = Epoch(volume.epoch.0 + 1);
        let built = match build(services, (volume, epoch), order, options).await {
            // Below level 11, the history may have given way meanwhile. Its deleted blocks look lost then.
            Err(error) => find_source(services, order).await.and(Err(error)),
            built => built,
        };
        let result = match built {
            Ok(size) => Ok(size),
            Err(OpenError::Recover(error)) if is_hopeless(&error) => Err(torus_base::chain(&error)),
            Err(error) => return Err(error),
        };
        let failure = result.clone().err();
        let now = (options.wall_clock)() / 1000;
        services.meta.execute(Command::EndReplay { volume: volume.id, epoch, result, now }).await?;
        Ok(failure)
    })
}

fn is_hopeless(error: &Error) -> bool {
    match error {
        Error::Read { source, .. } => {
            matches!(source, PoolError::NoSuchBlock { .. } | PoolError::Damaged { .. })
        }
        Error::Map(error) => error.is_loss(),
        Error::HistoryGap | Error::HistoryGone | Error::Damaged { .. } | Error::NoSpace => true,
        _ => false,
    }
}

/// The source, if it still has the log.
async fn find_source(services: &Services, order: Replay) -> Result<Volume, OpenError> {
    let source = services.meta.volume_by_id(order.source).await?.map(|(_, it)| it);
    Ok(source.filter(|it| it.points_of(order.moment()).is_some()).ok_or(Error::HistoryGone)?)
}

/// Whether the new map may name the blocks of the log. Otherwise it gets copies of their pages.
fn may_share(source: &Volume, volume: &Volume, order: Replay) -> bool {
    let is_held =
        |holder| source.holds().iter().any(|it| it.moment == order.moment() && it.holder == holder);
    // The head would follow a later forwarding, which has other versions of these pages.
    let is_forwarded = source.compaction.forwardings.iter().any(|it| it.keeper > order.base);
    match source.id == volume.id {
        true => {
            is_held(Holder::Replay(volume.id))
                && !is_forwarded
                && source.compaction.lost_after.is_none()
        }
        false => is_held(Holder::Clone(volume.id)),
    }
}

/// Builds the volume. Returns the size that the source had at the requested second.
async fn build(
    services: &Services,
    (volume, epoch): (&Volume, Epoch),
    order: Replay,
    options: &Options,
) -> Result<u64, OpenError> {
    let source = find_source(services, order).await?;
    let points @ [base, _] = source.points_of(order.moment()).ok_or(Error::HistoryGone)?;
    let first =
        Head { adopted: base.head.adopted.filter(|_| source.id == volume.id), ..base.head.clone() };
    let mut builder = step(async {
        Ok(Builder::open_at(services, volume.id, epoch, Some(&first), options).await)
    })
    .await??;
    let cluster = Cluster::of_snapshot(services, &source, base, options, None);
    let mut changes = Changes::open(&cluster, points, order.second).await?;
    let shares = may_share(&source, volume, order);
    while let Some(mut batch) = changes.next().await? {
        if !shares {
            let mut runs = Vec::from_iter(batch.written.drain(..).flat_map(|(.., runs)| runs));
            runs.sort_unstable_by_key(|run| run.page);
            let pages =
                step(read_stored(&cluster, &runs, source.key.is_some(), StoredRun::stored_pages))
                    .await?;
            step(builder.write(pages.concat())).await?;
        }
        step(builder.change(|map| batch.apply(map))).await?;
    }
    step(builder.commit()).await?;
    Ok(changes.size)
}
