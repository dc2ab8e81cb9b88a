//! Fills a compressed volume before it can be used. The place of a compressed page depends on its content, so the map cannot
//! be made first.
//!
//! Each segment is committed on its own, and the job records it afterwards. The next peer goes on from there.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::sleep;
use torus_base::RateLimit;
use torus_blockstore::Epoch;
use torus_metadata::{Feed, Volume, VolumeEdit};
use torus_volume::{Builder, PAGE};

use super::check_size;
use crate::error::Result;
use crate::segment::PACK_PAGES;
use crate::source::Source;
use crate::task::Task;

/// Reads from the source that are in flight.
const READS: usize = 4;
/// A new pool takes peers for empty until they have reported their space, which they do twice a second.
const REPORT_TIME: Duration = Duration::from_millis(1500);

/// Whether the volume is filled in this way. An image of `image_size` bytes is only if it would take more than half of the
/// free space without compression.
pub(super) async fn applies(task: &Task, volume: &Volume, image_size: Option<u64>) -> bool {
    if volume.feed != Some(Feed::Preparing) {
        return false;
    }
    let has_begun = task.job.value.parts[0].segment > 0;
    match image_size {
        Some(size) if volume.is_compressed && !has_begun => {
            let pool = &task.services().pool;
            sleep(REPORT_TIME).await;
            size > pool.space(volume.id).free / 2
        }
        _ => volume.is_compressed || has_begun,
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
    // A failed segment is begun again. Counting that as progress would end the failure, and nobody would learn that it lasts.
    let mut is_repeated = task.job.value.failure.is_some();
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
            if !is_repeated {
                task.count(bytes);
            }
        }
        task.watch(builder.commit()).await?;
        if std::mem::take(&mut is_repeated) {
            task.count(numbers.len() as u64 * u64::from(PAGE));
        }
        task.update(|job| job.parts[0].segment = segment + 1).await?;
    }
    let edits = vec![(id, VolumeEdit::Fence(epoch)), (id, VolumeEdit::Release)];
    agent.tables.commit_with(vec![task.own().await?.save()], edits).await?;
    task.event("done", "is complete").await;
    Ok(())
}
