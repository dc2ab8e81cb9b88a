//! Finds the blocks that a checkpoint needs.

use torus_blockstore::{BlockIndex, BlockRef, INodeRef, VolumeId};
use torus_metadata::Head;

use super::inode_store::{INodeStore, LoadError, inode_block};
use crate::table::decode_part;

impl INodeStore {
    /// Passes the blocks of `volume` that a checkpoint needs to `found`: the data blocks of its map and
    /// the blocks of its INodes. Checkpoints share parts of their tables: only those are read that `is_wanted`.
    pub(crate) async fn blocks(
        &self,
        head: &Head,
        volume: VolumeId,
        mut is_wanted: impl FnMut((INodeRef, u64)) -> bool,
        mut found: impl FnMut(BlockRef),
    ) -> Result<(), LoadError> {
        let inode = head.inode_ref();
        let root = self.root(head).await?;
        for place in root.parts.values().filter(|it| is_wanted((it.inode, it.offset))) {
            let part = decode_part(&self.object(*place).await?);
            let entries = part.ok_or(LoadError::Format { inode })?.into_iter().flatten();
            entries.map(|entry| entry.block).filter(|it| it.volume == volume).for_each(&mut found);
        }
        for (name, inode) in root.inodes.iter().filter(|(name, _)| name.volume == volume) {
            blocks_of_inode(*name, inode.length, self.pool.block_size()).for_each(&mut found);
        }
        Ok(())
    }
}

/// The blocks of an INode of this length.
pub(crate) fn blocks_of_inode(
    name: INodeRef,
    length: u64,
    block_size: u32,
) -> impl Iterator<Item = BlockRef> {
    let count = length.div_ceil(block_size.into());
    (0..count).map(move |index| inode_block(name, BlockIndex(index)))
}
