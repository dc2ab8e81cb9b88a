//! The open windows of volumes, which determine the copies that must not be dropped.
//!
//! Recovery searches a block of an open window only on the peers of that window. If they do not
//! have it, the log ends there. So these copies must stay until a checkpoint includes the block.

use torus_blockstore::{BlockKind, BlockRef};
use torus_metadata_core::{RingVersion, Volume, VolumeList, Window};

/// The volumes with an open window that uses another placement than the ring of this version, each with the start of its
/// last window. That changes when the writer moves on.
pub(super) fn other_placements(
    list: &VolumeList,
    ring: RingVersion,
) -> impl Iterator<Item = BlockRef> {
    let is_other = move |window: &Window| window.ring != ring || !window.excluded.is_empty();
    let volumes = list.volumes.values().filter(move |volume| volume.windows.iter().any(is_other));
    let start = |volume: &Volume| {
        let Window { inode, first, .. } = *volume.windows.last()?;
        Some(BlockRef { volume: volume.id, kind: BlockKind::Data, inode, index: first })
    };
    volumes.filter_map(start)
}

/// The open windows that contain a block of `volume`. Empty if a checkpoint already includes it.
pub(super) fn windows_of(volume: &Volume, block: BlockRef) -> impl Iterator<Item = &Window> {
    let is_past = volume.head.as_ref().is_some_and(|head| {
        let position = &head.position;
        // The head of a new clone refers to the log of another volume.
        head.volume == block.volume && position.inode == block.inode && block.index < position.block
    });
    volume.windows.iter().filter(move |window| {
        let end = window.first.0.saturating_add(window.count);
        !is_past
            && block.kind == BlockKind::Data
            && window.inode == block.inode
            && (window.first.0..end).contains(&block.index.0)
    })
}

/// Whether the holder of the lock still writes to the peers that it has chosen for this block.
pub(super) fn is_being_written(volume: &Volume, block: BlockRef) -> bool {
    let (Some(lock), Some(last)) = (&volume.lock, volume.windows.last()) else { return false };
    windows_of(volume, block)
        .any(|window| window.epoch == lock.epoch && window.placement() == last.placement())
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockSpec, Epoch, INodeIndex, Layout};
    use torus_metadata_core::{Head, Lock, LogPosition, SessionId};

    use super::*;
    use crate::testing::{block, peer, volume};

    /// Volume 1 with a window of blocks 0 to 7, and a head at block 4 of the log of volume `owner`.
    fn example(owner: u64) -> Volume {
        let inode = block(1).inode;
        let position = LogPosition { inode, block: BlockIndex(4), offset: 0 };
        let head = Head {
            volume: volume(owner),
            inode,
            blocks: 1,
            epoch: Epoch(1),
            position,
            used_bytes: 0,
            adopted: None,
            clock: None,
        };
        let window = Window {
            epoch: Epoch(1),
            inode,
            ring: RingVersion(2),
            excluded: Default::default(),
            first: BlockIndex(0),
            count: 8,
            after: None,
            layout: None,
        };
        Volume {
            inode_index: INodeIndex(2),
            head: Some(head),
            windows: vec![window],
            epoch: Epoch(1),
            is_clean: false,
            ..Volume::new(volume(1), "disk".to_owned(), 1 << 20, BlockSpec::default())
        }
    }

    #[test]
    fn a_block_is_being_written_until_its_writer_chooses_other_peers() {
        let after = |change: fn(&mut Window)| {
            let mut volume = example(1);
            volume.lock = Some(Lock {
                session: SessionId(1),
                epoch: Epoch(1),
                owner: String::new(),
                is_wanted: false,
                is_stalled: None,
            });
            let mut next = Window { first: BlockIndex(8), ..volume.windows[0].clone() };
            change(&mut next);
            volume.windows.push(next);
            is_being_written(&volume, block(5))
        };
        assert!(after(|_| {}));
        assert!(!after(|next| next.ring = RingVersion(3)));
        assert!(!after(|next| next.excluded = [peer(1)].into()));
        assert!(!after(|next| next.layout = Some(Layout::anywhere(2))));
    }

    #[test]
    fn a_head_in_another_volumes_log_does_not_end_a_window() {
        let counts =
            |owner| [3, 4, 8].map(|index| windows_of(&example(owner), block(index)).count());
        assert_eq!(counts(1), [0, 1, 0]);
        // A clone without a checkpoint of its own: the position is in the log of its parent.
        assert_eq!(counts(2), [1, 1, 0]);
    }
}
