//! The [injected bugs](Mutation) that are between a volume and its pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use torus_blockstore::{
    Append, BlockPool, BlockRef, BlockState, ByteRange, Delegate, Epoch, PeerId, Placement,
    PoolError, PoolFuture, Protection, ReplicationError, Seal, Space, VolumeId,
};

use super::mutation::Mutation;

/// A pool with injected bugs.
pub(crate) struct BuggyPool {
    pub(crate) inner: Arc<dyn BlockPool>,
    pub(crate) mutation: Mutation,
    pub(crate) has_recovered: AtomicBool,
}

impl BlockPool for BuggyPool {
    fn block_size(&self) -> u32 {
        self.inner.block_size()
    }

    fn space_reported(&self) -> BoxFuture<'static, Result<(), PoolError>> {
        self.inner.space_reported()
    }

    fn ring(&self) -> u64 {
        self.inner.ring()
    }

    fn replication(&self, volume: VolumeId) -> u32 {
        self.inner.replication(volume)
    }

    fn current_placement(
        &self,
        volume: VolumeId,
    ) -> BoxFuture<'static, Result<Placement, PoolError>> {
        // The first new window is placed after the log was recovered.
        self.has_recovered.store(true, Ordering::Relaxed);
        self.inner.current_placement(volume)
    }

    fn peers_of(
        &self,
        block: BlockRef,
        mut placement: Placement,
    ) -> BoxFuture<'static, Result<Vec<PeerId>, PoolError>> {
        match self.mutation {
            _ if self.has_recovered.load(Ordering::Relaxed) => {}
            Mutation::AnyCopy => placement.excluded.clear(),
            Mutation::WindowLayoutIgnored => placement.layout = None,
            _ => {}
        }
        self.inner.peers_of(block, placement)
    }

    fn protection(&self, volume: VolumeId, placement: Placement) -> PoolFuture<Protection> {
        let (mutation, wanted) = (self.mutation, self.replication(volume) as usize);
        let plant = move |right: Protection| {
            let is_enough = Protection::of_peers(right.spread.copies, wanted).is_enough;
            if mutation == Mutation::PeersAreEnough {
                Protection { is_enough, ..right }
            } else {
                right
            }
        };
        self.inner.protection(volume, placement).map(move |found| found.map(plant)).boxed()
    }

    fn all_peers(&self) -> BoxFuture<'static, Result<Vec<PeerId>, PoolError>> {
        self.inner.all_peers()
    }

    fn append(
        &self,
        peers: Vec<PeerId>,
        append: Append,
    ) -> BoxFuture<'static, Result<(), ReplicationError>> {
        if self.mutation != Mutation::OneReplica {
            return self.inner.append(peers, append);
        }
        let answers: Vec<_> =
            peers.into_iter().map(|peer| self.inner.append(vec![peer], append.clone())).collect();
        async move {
            match futures::future::select_ok(answers).await {
                Ok(((), others)) => {
                    others.into_iter().for_each(|other| drop(tokio::spawn(other)));
                    Ok(())
                }
                Err(error) => Err(error),
            }
        }
        .boxed()
    }

    fn delegate(&self) -> Option<&dyn Delegate> {
        self.inner.delegate()
    }

    fn seal(
        &self,
        peers: Vec<PeerId>,
        block: BlockRef,
        epoch: Epoch,
        seal: Seal,
    ) -> BoxFuture<'static, Result<(), ReplicationError>> {
        self.inner.seal(peers, block, epoch, seal)
    }

    fn read(
        &self,
        block: BlockRef,
        ranges: Vec<ByteRange>,
        avoid: Vec<PeerId>,
    ) -> BoxFuture<'static, Result<(PeerId, Bytes), PoolError>> {
        self.inner.read(block, ranges, avoid)
    }

    fn fetch(
        &self,
        peer: PeerId,
        block: BlockRef,
    ) -> BoxFuture<'static, Result<Option<(BlockState, Bytes)>, PoolError>> {
        self.inner.fetch(peer, block)
    }

    fn synced_length(&self, peer: PeerId, block: BlockRef) -> PoolFuture<Option<u32>> {
        match self.mutation {
            Mutation::SyncedLengthUnknown => Box::pin(async { Ok(None) }),
            Mutation::NothingSynced => Box::pin(async { Ok(Some(0)) }),
            _ => self.inner.synced_length(peer, block),
        }
    }

    fn fence(
        &self,
        peer: PeerId,
        volume: VolumeId,
        epoch: Epoch,
    ) -> BoxFuture<'static, Result<Epoch, PoolError>> {
        self.inner.fence(peer, volume, epoch)
    }

    fn put(
        &self,
        peers: Vec<PeerId>,
        block: BlockRef,
        epoch: Epoch,
        data: Bytes,
    ) -> BoxFuture<'static, Result<(), ReplicationError>> {
        self.inner.put(peers, block, epoch, data)
    }

    fn delete(
        &self,
        peers: Vec<PeerId>,
        blocks: Vec<BlockRef>,
        epoch: Epoch,
    ) -> BoxFuture<'static, Result<(), ReplicationError>> {
        self.inner.delete(peers, blocks, epoch)
    }

    fn is_down(&self, peer: PeerId) -> bool {
        self.inner.is_down(peer)
    }

    fn list(
        &self,
        peer: PeerId,
        volume: VolumeId,
        after: Option<BlockRef>,
    ) -> BoxFuture<'static, Result<Vec<(BlockRef, BlockState)>, PoolError>> {
        self.inner.list(peer, volume, after)
    }

    fn space(&self, volume: VolumeId) -> Space {
        self.inner.space(volume)
    }

    fn report_corrupt(&self, peer: PeerId, block: BlockRef) {
        self.inner.report_corrupt(peer, block);
    }
}
