//! Finds the blocks that a checkpoint needs.

use futures::future::OptionFuture;
use futures::{StreamExt, TryStreamExt, stream};
use torus_blockstore::{BlockIndex, BlockRef, INodeRef, VolumeId};

use super::ObjectRef;
use super::inode_store::{INodeStore, LoadError, inode_block};
use crate::table::blocks_of_part;

/// Parts that are read at the same time.
const READS: usize = 8;

impl INodeStore {
    /// Passes the blocks of `volume` that a checkpoint needs to `found`: the data blocks of its map and
    /// the blocks of its INodes. Checkpoints share parts of their tables: only those are read that `is_wanted`.
    pub(crate) async fn blocks(
        &self,
        inode: INodeRef,
        volume: VolumeId,
        mut is_wanted: impl FnMut((INodeRef, u64)) -> bool,
        mut found: impl FnMut(BlockRef),
    ) -> Result<(), LoadError> {
        let root = self.root_of(inode).await?;
        let mut parts: Vec<_> = root
            .parts
            .iter()
            .map(|(part, place)| (*place, root.tallies.get(part).copied()))
            .collect();
        parts.retain(|(part, tally)| {
            is_wanted((tally.unwrap_or(*part).inode, tally.unwrap_or(*part).offset))
        });
        let read = |(part, tally): (ObjectRef, Option<ObjectRef>)| async move {
            let tally =
                OptionFuture::from(tally.map(|place| self.object(place))).await.transpose()?;
            blocks_of_part(&self.object(part).await?, tally.as_deref())
                .ok_or(LoadError::Format { inode })
        };
        let mut parts = stream::iter(parts).map(read).buffered(READS);
        while let Some(blocks) = parts.try_next().await? {
            blocks.filter(|it| it.volume == volume).for_each(&mut found);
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
