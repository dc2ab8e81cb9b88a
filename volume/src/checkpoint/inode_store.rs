//! The INodes of checkpoints, stored as blocks of the pool. Objects are read from any replica and
//! checked against their CRC. [`Cluster::store`](crate::cluster::Cluster::store) writes INodes.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use torus_blockstore::{
    BlockIndex, BlockKind, BlockPool, BlockRef, ByteRange, INodeRef, PeerId, PoolError,
};
use torus_metadata_core::Head;

use super::format::{self, HEADER_LEN, ObjectRef, Root};

/// Errors of reading a checkpoint.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// No peer that answers has an intact copy.
    #[error("cannot read INode {inode} of volume {volume}", inode = .inode.inode.0, volume = .inode.volume)]
    Read { inode: INodeRef, source: PoolError },
    /// The checksum is right, but this version does not know the format.
    #[error(
        "INode {inode} of volume {volume} has a format that this version does not support",
        inode = .inode.inode.0,
        volume = .inode.volume
    )]
    Format { inode: INodeRef },
}

/// The pool as a store of INodes.
#[derive(Clone)]
pub(crate) struct INodeStore {
    pub(crate) pool: Arc<dyn BlockPool>,
}

impl LoadError {
    /// Whether all peers have answered, and none has an intact copy.
    pub(crate) fn is_loss(&self) -> bool {
        matches!(
            self,
            Self::Read { source: PoolError::NoSuchBlock { .. } | PoolError::Damaged { .. }, .. }
        )
    }
}

impl INodeStore {
    /// The root of a head's checkpoint.
    pub(crate) async fn root(&self, head: &Head) -> Result<Root, LoadError> {
        self.root_of(head.inode_ref()).await
    }

    pub(crate) async fn root_of(&self, inode: INodeRef) -> Result<Root, LoadError> {
        let header = |bytes: &Bytes| format::decode_header(bytes, inode).map(|(_, root)| root);
        let place = self.verified(inode, 0, HEADER_LEN as u32, header).await?;
        let bytes = self.object(place).await?;
        Root::decode(&bytes).ok_or(LoadError::Format { inode })
    }

    /// Reads one object and verifies its CRC.
    pub(crate) async fn object(&self, place: ObjectRef) -> Result<Bytes, LoadError> {
        let intact = |bytes: &Bytes| (crc32fast::hash(bytes) == place.crc).then(|| bytes.clone());
        self.verified(place.inode, place.offset, place.length, intact).await
    }

    /// Reads a range of an INode's stream until `check` accepts it: first from any peer, then
    /// completely from one peer after another. A range can span two blocks, and each peer may have
    /// a damaged copy of one of them.
    async fn verified<T>(
        &self,
        inode: INodeRef,
        offset: u64,
        length: u32,
        check: impl Fn(&Bytes) -> Option<T>,
    ) -> Result<T, LoadError> {
        let failed = |source| LoadError::Read { inode, source };
        let everyone = self.pool.all_peers().await.map_err(failed)?;
        let (from, bytes) = self.range(inode, offset, length, &[]).await.map_err(failed)?;
        if let Some(good) = check(&bytes) {
            return Ok(good);
        }
        for (peer, block) in from {
            tracing::warn!(%peer, %block, "a copy of an INode block may be damaged");
            self.pool.report_corrupt(peer, block);
        }
        let mut last = None;
        for one in &everyone {
            let others: Vec<PeerId> = everyone.iter().copied().filter(|peer| peer != one).collect();
            match self.range(inode, offset, length, &others).await {
                Ok((_, bytes)) => {
                    if let Some(good) = check(&bytes) {
                        return Ok(good);
                    }
                }
                Err(error) => last = Some(error),
            }
        }
        let block = self.block_at(inode, offset);
        Err(failed(last.unwrap_or(PoolError::NoSuchBlock { block })))
    }

    fn block_at(&self, inode: INodeRef, offset: u64) -> BlockRef {
        let index = BlockIndex(offset / u64::from(self.pool.block_size()));
        inode_block(inode, index)
    }

    async fn range(
        &self,
        inode: INodeRef,
        offset: u64,
        length: u32,
        avoid: &[PeerId],
    ) -> Result<(Vec<(PeerId, BlockRef)>, Bytes), PoolError> {
        let size = u64::from(self.pool.block_size());
        let mut at = offset;
        let end = offset + u64::from(length);
        let mut from = Vec::new();
        let mut bytes = BytesMut::with_capacity(length as usize);
        while at < end {
            let block = self.block_at(inode, at);
            let part = (end.min((block.index.0 + 1) * size) - at) as u32;
            let range = ByteRange { offset: (at % size) as u32, length: part };
            let (peer, data) = self.pool.read(block, vec![range], avoid.to_vec()).await?;
            from.push((peer, block));
            bytes.extend_from_slice(&data);
            at += u64::from(part);
        }
        Ok((from, bytes.freeze()))
    }
}

/// Block number `index` of an INode.
pub(crate) fn inode_block(inode: INodeRef, index: BlockIndex) -> BlockRef {
    BlockRef { volume: inode.volume, kind: BlockKind::INode, inode: inode.inode, index }
}
