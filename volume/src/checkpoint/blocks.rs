//! Finds the blocks that a checkpoint needs.

use futures::future::{OptionFuture, try_join};
use futures::{StreamExt, stream};
use torus_blockstore::{BlockIndex, BlockRef, INodeRef, Seal, VolumeId};
use torus_metadata_core::Head;

use super::inode_store::{INodeStore, LoadError, inode_block};
use super::{ObjectRef, Root};
use crate::planted::{InjectedBug, is_planted};
use crate::snapshot_position::KeptLog;
use crate::table::{Listed, blocks_of_part};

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
        found: impl FnMut(BlockRef),
    ) -> Result<(), LoadError> {
        self.blocks_and_log(inode, &KeptLog::none(volume), is_wanted, found).await
    }

    /// Like [`blocks`](Self::blocks), and includes the blocks of the kept log that the table lists.
    pub(crate) async fn blocks_and_log(
        &self,
        inode: INodeRef,
        kept: &KeptLog,
        is_wanted: impl FnMut((INodeRef, u64)) -> bool,
        mut found: impl FnMut(BlockRef),
    ) -> Result<(), LoadError> {
        let own = |block: BlockRef| {
            if block.volume == kept.volume {
                found(block);
            }
        };
        self.all_blocks(inode, kept, is_wanted, own).await
    }

    /// Like [`blocks_and_log`](Self::blocks_and_log), and includes the blocks of the volume's ancestors.
    pub(crate) async fn all_blocks(
        &self,
        inode: INodeRef,
        kept: &KeptLog,
        mut is_wanted: impl FnMut((INodeRef, u64)) -> bool,
        mut found: impl FnMut(BlockRef),
    ) -> Result<(), LoadError> {
        let root = self.root_of(inode).await?;
        for (name, inode) in &root.inodes {
            blocks_of_inode(*name, inode.length, self.pool.block_size()).for_each(&mut found);
        }
        let is_wanted = |part: u32, place: &ObjectRef| {
            let newest = root.tallies.get(&part).unwrap_or(place);
            is_wanted((newest.inode, newest.offset))
        };
        let needed = |(block, _, live): Listed| {
            if live > 0 || (kept.has(block) && !is_planted(InjectedBug::KeptBlock)) {
                found(block);
            }
        };
        self.list(inode, &root, is_wanted, needed).await
    }

    /// The blocks of the log from one head to a later one, in order and with their seals. The table of the later one
    /// must have kept them. Only the parts are read that have got new blocks.
    pub(crate) async fn log_between(
        &self,
        base: &Head,
        end: &Head,
    ) -> Result<Vec<(BlockRef, Seal)>, LoadError> {
        let (old, new) = try_join(self.root(base), self.root(end)).await?;
        let log = KeptLog { held: vec![base.position..end.position], ..KeptLog::none(end.volume) };
        let mut blocks = Vec::new();
        let found = |(block, seal, _): Listed| {
            if log.has(block) {
                blocks.push((block, seal));
            }
        };
        let is_new = |part, place: &ObjectRef| old.parts.get(&part) != Some(place);
        self.list(end.inode_ref(), &new, is_new, found).await?;
        blocks.sort_unstable_by_key(|(block, _)| *block);
        Ok(blocks)
    }

    /// Passes the blocks in the wanted parts of a table to `found`.
    async fn list(
        &self,
        inode: INodeRef,
        root: &Root,
        mut is_wanted: impl FnMut(u32, &ObjectRef) -> bool,
        mut found: impl FnMut(Listed),
    ) -> Result<(), LoadError> {
        let parts = root.parts.iter().filter(|(part, place)| is_wanted(**part, place));
        let parts: Vec<_> =
            parts.map(|(part, place)| (*place, root.tallies.get(part).copied())).collect();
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
