//! Decides when a peer is so full that it deletes recoverable data, and which volume in the trash is purged first.

use std::collections::BTreeSet;
use std::iter::successors;

use torus_blockstore::{BlockIndex, BlockRef, BlockStore, INodeIndex, VolumeId};
use torus_distributor::{Usage, reserve_blocks};
use torus_metadata_core::{Parent, SnapshotId, Volume, VolumeList};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// At most a fifth of the store is free, or twice its reserve. History logs are dropped, then the trash is purged.
    Mild,
    /// At most a tenth is free, or one and a half times the reserve. History points are dropped too.
    Severe,
}

impl Shortage {
    pub(crate) fn of(usage: Usage) -> Option<Self> {
        [Self::Severe, Self::Mild]
            .into_iter()
            .find(|it| usage.free_blocks() <= it.free_blocks(usage))
    }

    /// The free blocks at which it begins.
    pub(crate) fn free_blocks(self, usage: Usage) -> u64 {
        let (capacity, reserve) = (usage.geometry.capacity_blocks, reserve_blocks(usage.geometry));
        match self {
            Self::Severe => (capacity / 10).max(reserve + reserve / 2),
            Self::Mild => (capacity / 5).max(2 * reserve),
        }
    }
}

/// The volumes that have blocks in the store.
pub(crate) fn stored_volumes(store: &dyn BlockStore) -> BTreeSet<VolumeId> {
    let next = |after| store.list(after, 1).first().map(|(block, _)| *block);
    let skip = |block: &BlockRef| {
        next(Some(BlockRef { inode: INodeIndex(u64::MAX), index: BlockIndex(u64::MAX), ..*block }))
    };
    successors(next(None), skip).map(|block| block.volume).collect()
}

/// The deleted snapshots that only clones in the trash still need.
pub(crate) fn kept_for_trash(all: &VolumeList) -> BTreeSet<(VolumeId, SnapshotId)> {
    let is_unused = |(volume, id): &(VolumeId, SnapshotId)| {
        let mut snapshots = all.volumes.get(volume).into_iter().flat_map(|it| &it.snapshots);
        snapshots
            .any(|it| it.id == *id && it.is_retired && !it.is_protected && it.readers.is_empty())
    };
    let mut kept = Volume::parents_of(all.trash());
    kept.retain(is_unused);
    if kept.is_empty() { kept } else { &kept - &all.cloned() }
}

/// The oldest volume of the trash that keeps blocks here: its own, or those of a snapshot that is [kept for
/// it](kept_for_trash). `None` while the space of others is still being freed.
pub(crate) fn next_to_purge<'a>(
    all: &'a VolumeList,
    stored: &BTreeSet<VolumeId>,
) -> Option<&'a Volume> {
    let is_freeing = stored.iter().any(|id| all.is_deleted(*id));
    let kept = kept_for_trash(all);
    let keeps_snapshot = |Parent { volume, snapshot, .. }| {
        stored.contains(&volume) && kept.contains(&(volume, snapshot))
    };
    all.trash().find(|it| {
        !is_freeing && (stored.contains(&it.id) || it.parent.is_some_and(keeps_snapshot))
    })
}

#[cfg(test)]
mod tests {
    use torus_blockstore::BlockSpec;
    use torus_metadata_core::{Revision, Trashed};

    use super::*;

    #[test]
    fn the_oldest_deletion_that_frees_space_here_goes_first() {
        let id = |id| VolumeId::new(id).unwrap();
        let volumes = [(1, None), (2, Some(9)), (3, Some(8))].map(|(number, deleted)| Volume {
            trashed: deleted.map(|at| Trashed { at_ms: 0, revision: Revision(at), left_ms: 1 }),
            ..Volume::new(id(number), String::new(), 1, BlockSpec::default())
        });
        let all = VolumeList::new(volumes, 4, Vec::new(), Revision(9));
        let next = |stored: &[u64]| {
            next_to_purge(&all, &stored.iter().copied().map(id).collect()).map(|it| it.id.get())
        };
        assert_eq!([next(&[1, 2, 3]), next(&[1, 2]), next(&[1])], [Some(3), Some(2), None]);
        assert_eq!(next(&[2, 4]), None, "the blocks of volume 4 go anyway");
    }
}
