//! Lists the blocks of a store for other programs. A piece is listed as its block, so sweeps need not know about codes.

use std::collections::BTreeMap;

use torus_blockstore::{
    BlockIndex, BlockKind, BlockRef, BlockState, BlockStore, INodeIndex, Piece, VolumeId,
};

use crate::protocol::LIST_MAX;

/// Lists up to [`LIST_MAX`] blocks after `after`, of one volume or of all.
pub(super) fn list(
    store: &dyn BlockStore,
    volume: Option<VolumeId>,
    after: Option<BlockRef>,
) -> Vec<(BlockRef, BlockState)> {
    let mut listed = BTreeMap::new();
    let mut position = after.max(volume.and_then(last_before));
    // The store has a run of names for each volume and kind. Those of one volume are merged.
    while let Some((next, _)) = store.list(position, 1).pop() {
        let is_complete =
            listed.len() >= LIST_MAX && position.is_some_and(|last| last.volume < next.volume);
        if is_complete || volume.is_some_and(|volume| volume != next.volume) {
            break;
        }
        let start = match after.filter(|after| *after >= next.whole()) {
            Some(after) if after.kind == BlockKind::Data => {
                Some(BlockRef { kind: next.kind, ..after })
            }
            Some(_) => Some(last_of(next.volume, next.kind)),
            None => position,
        };
        position = Some(last_of(next.volume, next.kind));
        let run =
            store.list(start, LIST_MAX).into_iter().take_while(|(name, _)| Some(*name) <= position);
        listed.extend(run.map(|(name, state)| (name.whole(), state)));
    }
    listed.into_iter().take(LIST_MAX).collect()
}

/// The largest possible name before those of `volume`.
fn last_before(volume: VolumeId) -> Option<BlockRef> {
    last_in(VolumeId::new(volume.get() - 1)?)
}

/// The smallest possible name in `volume`.
pub(crate) fn first_in(volume: VolumeId) -> BlockRef {
    BlockRef { volume, kind: BlockKind::Data, inode: INodeIndex(0), index: BlockIndex(0) }
}

/// The largest possible name in `volume`.
pub(crate) fn last_in(volume: VolumeId) -> Option<BlockRef> {
    Some(last_of(volume, BlockKind::Piece(Piece::all().last()?)))
}

fn last_of(volume: VolumeId, kind: BlockKind) -> BlockRef {
    BlockRef { volume, kind, inode: INodeIndex(u64::MAX), index: BlockIndex(u64::MAX) }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{Geometry, Seal, Temp};

    use super::*;
    use crate::testing::{block, volume};

    #[test]
    fn each_block_is_listed_once_and_in_order_whatever_its_parts() {
        let store = Temp::new(Geometry { block_size: 512, capacity_blocks: 100_000 });
        let mut expected = Vec::new();
        for (id, count) in [(1, 5), (2, 3000), (4, 1100)] {
            for index in 0..count {
                let block = BlockRef { volume: volume(id), ..block(index as u64) };
                for name in [index % 14, index % 5].map(|at| block.parts().nth(at).unwrap()) {
                    let stored = match name.piece() {
                        Some(piece) => store.put_piece(
                            name,
                            Seal::of(&[1]),
                            &vec![1; 512 / piece.code().data()],
                        ),
                        None => store.put(name, &[1]),
                    };
                    stored.unwrap();
                }
                expected.push(block);
            }
            expected.push(BlockRef { volume: volume(id), kind: BlockKind::INode, ..block(0) });
            store.put(*expected.last().unwrap(), &[1]).unwrap();
        }
        for only in (0..6).map(VolumeId::new) {
            let mut listed = Vec::new();
            while let page @ [_, ..] = &list(&store, only, listed.last().copied())[..] {
                listed.extend(page.iter().map(|(block, _)| *block));
            }
            assert!(
                listed
                    .iter()
                    .eq(expected.iter().filter(|block| only.is_none_or(|id| id == block.volume))),
                "{only:?}"
            );
        }
    }
}
