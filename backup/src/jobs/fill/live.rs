//! Which reserved blocks of a volume that is being filled can still be read, and which are still to be stored.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex};
use torus_metadata_core::{Head, LogPosition, Snapshot, Volume};
use torus_volume::{LoadError, Services, stored_pages};

use crate::Job;
use crate::segment::SEGMENT_PAGES;
use crate::task::Task;

/// How often the maps are read again while clients write.
const REFRESH: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The blocks that the head or a snapshot refers to. The set only shrinks, so an outdated answer is safe.
#[derive(Default)]
pub(super) struct LiveBlocks(Mutex<Option<Segment>>);

struct Segment {
    number: u64,
    read_at: Instant,
    heads: Vec<Head>,
    /// `None`: all count as live, as the maps are unchanged or cannot be read.
    blocks: Option<BTreeSet<BlockRef>>,
}

impl LiveBlocks {
    pub(super) async fn has(&self, task: &Task, segment: u64, block: BlockRef) -> bool {
        let mut known = self.0.lock().await;
        known.take_if(|known| known.number != segment);
        if known.as_ref().is_none_or(|known| known.read_at.elapsed() >= REFRESH) {
            let Some(volume) = task.agent.host.view().read().volume(block.volume, Volume::clone)
            else {
                return true;
            };
            let heads = changed_heads(&volume).unwrap_or_default();
            let blocks =
                match known.take().filter(|known| known.heads == heads && known.blocks.is_some()) {
                    Some(known) => known.blocks,
                    None if heads.is_empty() => None,
                    None => {
                        let reading = blocks_of(task.services(), &volume, &heads, segment);
                        timeout(READ_TIMEOUT, reading).await.ok().and_then(Result::ok)
                    }
                };
            *known = Some(Segment { number: segment, read_at: Instant::now(), heads, blocks });
        }
        known
            .as_ref()
            .and_then(|known| known.blocks.as_ref())
            .is_none_or(|live| live.contains(&block))
    }
}

/// The heads that keep data. `None` if they have all reserved blocks, or if the snapshot of the fill keeps them.
fn changed_heads(volume: &Volume) -> Option<Vec<Head>> {
    let map = volume.snapshots.iter().find(|it| !it.keeps_data())?.head.inode_ref();
    let snapshots = volume.snapshots.iter().filter(|it| it.keeps_data()).map(|it| &it.head);
    let heads: Vec<Head> = snapshots.chain(&volume.head).cloned().collect();
    heads.iter().all(|head| head.inode_ref() != map).then_some(heads)
}

/// The blocks in which these heads have the pages of a segment.
async fn blocks_of(
    services: &Services,
    volume: &Volume,
    heads: &[Head],
    segment: u64,
) -> Result<BTreeSet<BlockRef>, LoadError> {
    let (mut blocks, mut volume) = (BTreeSet::new(), volume.clone());
    let count = u32::try_from(SEGMENT_PAGES).unwrap_or(u32::MAX);
    for head in heads {
        volume.head = Some(head.clone());
        let runs = stored_pages(services, &volume, segment * SEGMENT_PAGES, count).await?;
        blocks.extend(runs.into_iter().map(|run| run.block));
    }
    Ok(blocks)
}

impl Job {
    /// The blocks of a volume that this restore or import has not stored yet, or will check before it moves on. It stores
    /// them again if they are lost.
    pub async fn unfilled(
        &self,
        services: &Services,
        volume: &Volume,
    ) -> Result<Option<Range<BlockRef>>, LoadError> {
        let Some(Snapshot { head, .. }) = volume.snapshots.iter().find(|it| !it.keeps_data())
        else {
            return Ok(None);
        };
        let LogPosition { inode, block: index, .. } = head.position;
        let end = BlockRef { volume: volume.id, kind: BlockKind::Data, inode, index };
        // Blocks are reserved in the order of the segments, and progress is recorded after a segment that has some.
        let done = match self.parts[0].segment.checked_sub(1) {
            Some(last) => {
                blocks_of(services, volume, std::slice::from_ref(head), last).await?.pop_last()
            }
            None => None,
        };
        let first = BlockRef { inode: INodeIndex(0), index: BlockIndex(0), ..end };
        let after = |last: BlockRef| BlockRef { index: BlockIndex(last.index.0 + 1), ..last };
        Ok(Some(done.map_or(first, after)..end))
    }
}
