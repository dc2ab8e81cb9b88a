//! Finds the blocks that a checkpoint needs.

use futures::future::OptionFuture;
use futures::{StreamExt, stream};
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
        is_wanted: impl FnMut((INodeRef, u64)) -> bool,
        mut found: impl FnMut(BlockRef),
    ) -> Result<(), LoadError> {
        let own = |block: BlockRef| {
            if block.volume == volume {
                found(block);
            }
        };
        self.all_blocks(inode, is_wanted, own).await
    }

    /// The same with the blocks of the volume's ancestors.
    pub(crate) async fn all_blocks(
        &self,
        inode: INodeRef,
        mut is_wanted: impl FnMut((INodeRef, u64)) -> bool,
        mut found: impl FnMut(BlockRef),
    ) -> Result<(), LoadError> {
        let root = self.root_of(inode).await?;
        for (name, inode) in &root.inodes {
            blocks_of_inode(*name, inode.length, self.pool.block_size()).for_each(&mut found);
        }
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
        let mut result = Ok(());
        while let Some(part) = parts.next().await {
            match part {
                // The blocks of the other parts can still be read.
                Err(error) if error.is_loss() => result = Err(error),
                part => part?.for_each(&mut found),
            }
        }
        result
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
