//! Which snapshots can need a block. Pure.
//!
//! Within a [lineage](torus_metadata_core::Volume::lineage), a map has no old block that the map before it lacks. So a block is
//! needed only if the first map after it has it, or the first map of a later lineage.

use std::collections::BTreeSet;

use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex, VolumeId};
use torus_metadata_core::SnapshotId;

use crate::forwarding::marked;
use crate::snapshot_position::SnapshotPosition;

/// The positions of the snapshots whose tables decide whether these blocks are needed.
pub(super) fn keepers(
    snapshots: &[SnapshotPosition],
    blocks: impl Iterator<Item = BlockRef>,
) -> BTreeSet<usize> {
    let mut found: BTreeSet<_> =
        blocks.map(|block| snapshots.partition_point(|it| !it.follows(block))).collect();
    found.remove(&snapshots.len());
    let later = found.first().map_or(0..0, |first| first + 1..snapshots.len());
    found.extend(later.filter(|at| !snapshots[at - 1].continues_in(snapshots[*at].lineage)));
    found
}

/// The blocks that a sweep examines, apart from those of forwardings. Each entry is a range between two snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scope(Vec<(Option<SnapshotPosition>, Option<SnapshotPosition>)>);

impl Scope {
    pub(crate) fn all() -> Self {
        Self(vec![(None, None)])
    }

    /// The blocks that these deleted snapshots may have kept. `lineage` is that of the head.
    pub(crate) fn of_deleted(
        deleted: &BTreeSet<SnapshotId>,
        snapshots: &[SnapshotPosition],
        lineage: u64,
    ) -> Self {
        let around = |id: &SnapshotId| {
            let (older, newer) = snapshots.split_at(snapshots.partition_point(|it| it.id < *id));
            let lineage = newer.first().map_or(lineage, |it| it.lineage);
            (older.last().copied().filter(|it| it.continues_in(lineage)), newer.first().copied())
        };
        let mut spans: Vec<_> = deleted.iter().map(around).collect();
        spans.dedup();
        Self(spans)
    }

    pub(super) fn contains(&self, block: BlockRef) -> bool {
        self.0.iter().any(|(after, until)| {
            after.is_none_or(|it| !it.follows(block)) && until.is_none_or(|it| it.follows(block))
        })
    }

    /// The first and the last name of each range that peers must list, in order.
    pub(super) fn ranges(&self, volume: VolumeId) -> Vec<(BlockRef, BlockRef)> {
        let first = self.0.iter().map(|(after, _)| after.map(|it| it.position)).min();
        let last = self.0.last().and_then(|(_, until)| *until);
        let mut ranges = Vec::new();
        for kind in [BlockKind::Data, BlockKind::INode] {
            let name = |inode, index| BlockRef { volume, kind, inode, index: BlockIndex(index) };
            let end = name(INodeIndex(u64::MAX), u64::MAX);
            let of_forwardings = name(marked(volume, INodeIndex(0)).inode, 0);
            let is_data = kind == BlockKind::Data;
            let Some(first) = first else {
                ranges.push((of_forwardings, end));
                continue;
            };
            let from = first.map_or(name(INodeIndex(0), 0), |it| {
                name(it.inode, if is_data { it.block.0 } else { 0 })
            });
            match last {
                None => ranges.push((from, end)),
                Some(SnapshotPosition { position, inode, .. }) => {
                    let to = if is_data {
                        name(position.inode, position.block.0)
                    } else {
                        name(inode.max(position.inode), u64::MAX)
                    };
                    ranges.extend([(from, to), (of_forwardings, end)]);
                }
            }
        }
        // One request lists a small volume.
        if *self == Self::all() { vec![(ranges[0].0, ranges[1].1)] } else { ranges }
    }
}

#[cfg(test)]
mod tests {
    use torus_metadata_core::LogPosition;

    use super::*;
    use crate::forwarding::target;

    const VOLUME: VolumeId = VolumeId::new(1).unwrap();

    fn block(index: u64) -> BlockRef {
        BlockRef {
            volume: VOLUME,
            kind: BlockKind::Data,
            inode: INodeIndex(1),
            index: BlockIndex(index),
        }
    }

    /// Snapshot N has the blocks below 10 × N.
    fn snapshots(ids_and_lineages: &[(u64, u64)]) -> Vec<SnapshotPosition> {
        let moment = |&(id, lineage): &(u64, u64)| {
            let position =
                LogPosition { inode: INodeIndex(1), block: BlockIndex(10 * id), offset: 0 };
            SnapshotPosition { id: SnapshotId(id), position, inode: INodeIndex(1 + id), lineage }
        };
        ids_and_lineages.iter().map(moment).collect()
    }

    #[test]
    fn the_first_snapshot_after_a_block_decides_and_the_first_after_each_restore() {
        let all = snapshots(&[(1, 0), (2, 0), (3, 1), (4, 1), (5, 1), (6, 2), (7, 2)]);
        let deciding = |block| {
            keepers(&all, [block].into_iter())
                .into_iter()
                .map(|at| all[at].id.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            [5, 35, 65, 75].map(block).map(deciding),
            [&[1, 2, 3, 6][..], &[4, 6], &[7], &[]]
        );
        assert_eq!(deciding(target(VOLUME, INodeIndex(9), SnapshotId(5), 0)), [5, 6]);
    }

    #[test]
    fn a_deleted_snapshot_has_kept_only_blocks_since_the_one_before_it() {
        let swept = |deleted: u64, lineage| {
            let scope = Scope::of_deleted(
                &[SnapshotId(deleted)].into(),
                &snapshots(&[(2, 1), (4, 1), (6, 2)]),
                lineage,
            );
            let is_listed = |it: BlockRef| {
                scope.ranges(VOLUME).iter().any(|(from, to)| (*from..=*to).contains(&it))
            };
            let blocks: Vec<_> = (0..80).filter(|index| scope.contains(block(*index))).collect();
            assert!(blocks.iter().all(|index| is_listed(block(*index))));
            blocks[0]..=blocks[blocks.len() - 1]
        };
        assert_eq!(
            [swept(1, 2), swept(3, 2), swept(5, 2), swept(7, 2), swept(7, 3)],
            [0..=19, 20..=39, 0..=59, 60..=79, 0..=79]
        );
    }
}
