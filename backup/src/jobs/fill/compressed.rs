//! Fills a compressed volume before it can be used. The place of a compressed page depends on its content, so the map cannot
//! be made first.
//!
//! Each segment is committed on its own, and the job records it afterwards. The next peer goes on from there.

use futures::{StreamExt, TryStreamExt, stream};
use torus_base::RateLimit;
use torus_blockstore::Epoch;
use torus_metadata_core::{Feed, Volume, VolumeEdit};
use torus_volume::{Builder, Error, PAGE, Services};

use super::check_size;
use crate::error::Result;
use crate::segment::PACK_PAGES;
use crate::source::Source;
use crate::task::Task;

/// Reads from the source that are in flight.
const READS: usize = 4;

/// Whether the volume is filled in this way. An image of `image_size` bytes is only if it would take more than half of the
/// free space without compression.
pub(super) async fn applies(task: &Task, volume: &Volume, image_size: Option<u64>) -> Result<bool> {
    if volume.feed != Some(Feed::Preparing) {
        return Ok(false);
    }
    let has_begun = task.job.value.parts[0].segment > 0;
    match image_size {
        Some(size) if volume.is_compressed && !has_begun => {
            let Services { pool, view, .. } = task.services();
            // The pool needs the settings of the volume.
            let _followed = view.follow(volume.id).await?;
            pool.space_reported().await.map_err(|source| Error::Peers { source })?;
            Ok(size > pool.space(volume.id).free / 2)
        }
        _ => Ok(volume.is_compressed || has_begun),
    }
}

pub(super) async fn fill(
    task: &Task,
    volume: Volume,
    source: &dyn Source,
    bytes_per_second: u64,
) -> Result<()> {
    let (agent, id, first) = (&task.agent, volume.id, task.job.value.parts[0].segment);
    let mut edits = vec![(id, VolumeEdit::Fence(volume.epoch))];
    edits.extend((first == 0).then_some((id, VolumeEdit::Reset(None))));
    // Each edit begins one.
    let epoch = Epoch(volume.epoch.0 + edits.len() as u64);
    agent.tables.commit_with(vec![task.own().await?.save()], edits).await?;
    let mut builder = task.watch(Builder::open(task.services(), id, epoch, &agent.options)).await?;
    task.watch(builder.sweep()).await?;
    let rate = RateLimit::default();
    rate.set(bytes_per_second);
    task.resume_from(first).await?;
    for segment in source.segments().into_iter().filter(|segment| *segment >= first) {
        // A slow fill must not hold up the others.
        let _place = if rate.get() == 0 { Some(agent.fills.acquire().await) } else { None };
        let numbers = source.pages(segment).await?;
        check_size(&numbers, volume.size)?;
        let mut reads = stream::iter(numbers.chunks(PACK_PAGES))
            .map(|it| source.read(segment, it))
            .buffered(READS);
        while let Some(pages) = reads.try_next().await? {
            let bytes = pages.len() as u64 * u64::from(PAGE);
            rate.admit(bytes, || true).await;
            task.watch(builder.write(pages)).await?;
            task.count(bytes);
        }
        task.watch(builder.commit()).await?;
        task.resume_from(segment + 1).await?;
    }
    let edits = vec![(id, VolumeEdit::Fence(epoch)), (id, VolumeEdit::Release)];
    agent.tables.commit_with(vec![task.own().await?.save()], edits).await?;
    task.event("done", "is complete").await;
    Ok(())
}
