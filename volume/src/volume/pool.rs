//! A pool in memory for tests. Its peers lose unsynced data when they crash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use rand::RngExt;
use rand::rngs::StdRng;
use torus_blockstore::{
    Append, BlockKind, BlockPool, BlockRef, BlockState, ByteRange, Epoch, PeerId, Placement,
    PoolError, ReplicationError, Seal, Space, VolumeId,
};
use torus_metadata_core::View;

#[derive(Debug)]
struct BlockCopy {
    bytes: Vec<u8>,
    durable: usize,
    state: BlockState,
}

#[derive(Debug, Default)]
struct Peer {
    down: bool,
    copies: BTreeMap<BlockRef, BlockCopy>,
    epochs: BTreeMap<VolumeId, Epoch>,
}

/// The pool. Clones share its peers.
#[derive(Clone)]
pub(super) struct MemoryPool {
    /// That of the client.
    pub(super) view: Option<View>,
    peers: Arc<Mutex<BTreeMap<PeerId, Peer>>>,
    replication: usize,
    block_size: u32,
    is_full: Arc<AtomicBool>,
    /// How many blocks fit on each peer. A quarter is the reserve.
    capacity: Arc<AtomicU64>,
    /// Bytes read since the last call of `take_read`.
    read: Arc<AtomicU64>,
    put_delay_ms: Arc<AtomicU64>,
    pub(super) never_lists: bool,
    pub(super) read_delay: Option<Duration>,
}

pub(super) fn peer(number: u128) -> PeerId {
    PeerId::decode(number.to_be_bytes())
}

impl MemoryPool {
    pub(super) fn new(peers: u128, replication: usize, block_size: u32) -> Self {
        let peers = (1..=peers).map(|number| (peer(number), Peer::default())).collect();
        let peers = Arc::new(Mutex::new(peers));
        let is_full = Arc::default();
        let read = Arc::default();
        let capacity = Arc::new(AtomicU64::new(1 << 32));
        let put_delay_ms = Arc::default();
        Self {
            view: None,
            peers,
            replication,
            block_size,
            is_full,
            capacity,
            read,
            put_delay_ms,
            never_lists: false,
            read_delay: None,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PeerId, Peer>> {
        self.peers.lock().unwrap()
    }

    /// Everything that the peers store.
    pub(super) fn content(&self) -> Vec<u8> {
        let peers = self.lock();
        let copies = peers.values().flat_map(|peer| peer.copies.values());
        copies.flat_map(|copy| copy.bytes.iter().copied()).collect()
    }

    pub(super) fn set_down(&self, number: u128, down: bool) {
        self.lock().get_mut(&peer(number)).unwrap().down = down;
    }

    /// Simulates a power failure of a peer: a random part of the unsynced data is lost.
    pub(super) fn crash(&self, number: u128, rng: &mut StdRng) {
        let mut peers = self.lock();
        let peer = peers.get_mut(&peer(number)).unwrap();
        for copy in peer.copies.values_mut() {
            if let BlockState::Open { .. } = copy.state {
                copy.state = BlockState::Unsettled;
            }
            let kept = rng.random_range(copy.durable..=copy.bytes.len());
            for sector in copy.bytes[kept..].chunks_mut(512) {
                if rng.random_bool(0.5) {
                    sector.fill(0);
                }
            }
        }
    }

    /// Takes the peers back to the moment before they sealed this block.
    pub(super) fn forget_seal(&self, block: BlockRef) {
        for peer in self.lock().values_mut() {
            peer.copies.retain(|other, _| other.kind != block.kind || *other <= block);
            peer.copies.get_mut(&block).unwrap().state = BlockState::Unsettled;
        }
    }

    /// Flips a byte in each of a peer's copies of this kind. Returns how many there were.
    pub(super) fn damage(&self, number: u128, kind: BlockKind, rng: &mut StdRng) -> usize {
        let mut peers = self.lock();
        let copies = peers.get_mut(&peer(number)).unwrap().copies.iter_mut();
        let damaged = copies.filter(|(block, _)| block.kind == kind).map(|(_, copy)| {
            let at = rng.random_range(0..copy.bytes.len());
            copy.bytes[at] ^= 0x55;
        });
        damaged.count()
    }

    /// Flips a byte of the first page with this content, in all copies. Returns its block.
    pub(super) fn damage_once(&self, page: &[u8]) -> BlockRef {
        let mut peers = self.lock();
        let find = |copy: &BlockCopy| copy.bytes.windows(page.len()).position(|it| it == page);
        let copies = peers.values().flat_map(|it| &it.copies);
        let (block, at) =
            copies.filter_map(|(block, copy)| Some((*block, find(copy)?))).min().unwrap();
        peers
            .values_mut()
            .filter_map(|it| it.copies.get_mut(&block))
            .for_each(|it| it.bytes[at] ^= 0x55);
        block
    }

    pub(super) fn set_full(&self, full: bool) {
        self.is_full.store(full, Ordering::Relaxed);
    }

    pub(super) fn set_capacity(&self, blocks: u64) {
        self.capacity.store(blocks, Ordering::Relaxed);
    }

    /// The free blocks of the fullest peer, with its reserve.
    pub(super) fn free_blocks(&self) -> u64 {
        let used = self.lock().values().map(|peer| peer.copies.len() as u64).max();
        self.capacity.load(Ordering::Relaxed).saturating_sub(used.unwrap_or_default())
    }

    /// Whether a peer with these copies has space for a block.
    fn fits(&self, peer: &Peer, block: BlockRef) -> bool {
        let is_full = peer.copies.len() as u64 >= self.capacity.load(Ordering::Relaxed);
        !is_full || peer.copies.contains_key(&block)
    }

    /// The time after which puts are answered from now on.
    pub(super) fn set_put_delay(&self, delay: Duration) {
        self.put_delay_ms.store(delay.as_millis() as u64, Ordering::Relaxed);
    }

    /// Bytes that were read since the last call.
    pub(super) fn take_read(&self) -> u64 {
        self.read.swap(0, Ordering::Relaxed)
    }

    /// The blocks of which any peer has a copy.
    pub(super) fn blocks(&self) -> BTreeSet<BlockRef> {
        self.lock().values().flat_map(|peer| peer.copies.keys().copied()).collect()
    }

    /// Deletes all blocks of a deleted volume, as peers do in the background.
    pub(super) fn drop_volume(&self, volume: VolumeId) {
        for peer in self.lock().values_mut() {
            peer.copies.retain(|block, _| block.volume != volume);
        }
    }

    /// Copies each sealed block to all peers that are up, as they do in the background if there are as many
    /// peers as copies.
    pub(super) fn complete_copies(&self) {
        let mut peers = self.lock();
        let up = peers.values().filter(|peer| !peer.down);
        let copies = up.flat_map(|peer| &peer.copies);
        let sealed: Vec<(BlockRef, Vec<u8>, BlockState)> = copies
            .filter(|(_, copy)| matches!(copy.state, BlockState::Sealed(_)))
            .map(|(block, copy)| (*block, copy.bytes.clone(), copy.state))
            .collect();
        for (block, bytes, state) in sealed {
            for peer in peers.values_mut().filter(|peer| !peer.down) {
                let copy = BlockCopy { durable: bytes.len(), bytes: bytes.clone(), state };
                peer.copies.insert(block, copy);
            }
        }
    }

    /// Checks that all copies of a sealed block have the same seal.
    pub(super) fn assert_replicas_agree(&self) {
        let mut seals: BTreeMap<BlockRef, Seal> = BTreeMap::new();
        for peer in self.lock().values() {
            for (block, copy) in &peer.copies {
                if let BlockState::Sealed(seal) = copy.state {
                    assert_eq!(*seals.entry(*block).or_insert(seal), seal, "{block}");
                }
            }
        }
    }

    fn on_each(
        &self,
        wanted: Vec<PeerId>,
        volume: VolumeId,
        epoch: Epoch,
        mut act: impl FnMut(&mut Peer) -> bool,
    ) -> BoxFuture<'static, Result<(), ReplicationError>> {
        let mut peers = self.lock();
        let mut failed = Vec::new();
        let mut fenced = None;
        for id in wanted {
            let peer = peers.get_mut(&id).unwrap();
            let seen = peer.epochs.entry(volume).or_default();
            if peer.down {
                failed.push(id);
            } else if *seen > epoch && epoch != Epoch(0) {
                // The epoch of repairs is never fenced.
                fenced = Some(*seen);
            } else {
                *seen = epoch.max(*seen);
                if !act(peer) {
                    failed.push(id);
                }
            }
        }
        let result = match (fenced, failed.is_empty()) {
            (Some(newest), _) => Err(ReplicationError::Fenced { newest }),
            (None, true) => Ok(()),
            (None, false) => Err(ReplicationError::Lost { failed }),
        };
        answer(result)
    }
}

fn answer<T: Send + 'static>(value: T) -> BoxFuture<'static, T> {
    async move {
        tokio::task::yield_now().await;
        value
    }
    .boxed()
}

impl BlockPool for MemoryPool {
    fn block_size(&self) -> u32 {
        self.block_size
    }

    fn ring(&self) -> u64 {
        1
    }

    fn replication(&self, volume: VolumeId) -> u32 {
        let own = self.view.as_ref().unwrap().read().volume(volume, |it| it.block_spec.copies());
        own.expect("the volume is followed").unwrap_or(self.replication as u32)
    }

    fn current_placement(&self, _: VolumeId) -> BoxFuture<'static, Result<Placement, PoolError>> {
        let peers = self.lock();
        let excluded = peers.iter().filter(|(_, peer)| peer.down).map(|(id, _)| *id).collect();
        answer(Ok(Placement { ring: 1, excluded, layout: None }))
    }

    fn peers_of(
        &self,
        block: BlockRef,
        placement: Placement,
    ) -> BoxFuture<'static, Result<Vec<PeerId>, PoolError>> {
        let peers: Vec<PeerId> = self.lock().keys().copied().collect();
        let start = crc32fast::hash(&block.encode()) as usize;
        let chosen = (0..peers.len())
            .map(|step| peers[(start + step) % peers.len()])
            .filter(|id| !placement.excluded.contains(id))
            .take(self.replication(block.volume) as usize)
            .collect();
        async move { Ok(chosen) }.boxed()
    }

    fn all_peers(&self) -> BoxFuture<'static, Result<Vec<PeerId>, PoolError>> {
        answer(Ok(self.lock().keys().copied().collect()))
    }

    fn append(
        &self,
        peers: Vec<PeerId>,
        append: Append,
    ) -> BoxFuture<'static, Result<(), ReplicationError>> {
        let appended = self.on_each(peers.clone(), append.block.volume, append.epoch, |peer| {
            if !append.data.is_empty() && !self.fits(peer, append.block) {
                return false;
            }
            let copy = peer.copies.entry(append.block).or_insert_with(|| BlockCopy {
                bytes: Vec::new(),
                durable: 0,
                state: BlockState::Open { length: 0 },
            });
            let open = matches!(copy.state, BlockState::Open { .. });
            if !open || copy.bytes.len() != append.offset as usize {
                return false;
            }
            append.data.iter().for_each(|data| copy.bytes.extend_from_slice(data));
            copy.state = BlockState::Open { length: copy.bytes.len() as u32 };
            true
        });
        if !append.sync {
            return appended;
        }
        // The bytes count as durable only when the answer is sent.
        let end = append.offset as usize + append.data.iter().map(Bytes::len).sum::<usize>();
        let pool = self.clone();
        async move {
            let result = appended.await;
            for id in peers {
                let mut peers = pool.lock();
                let copy = peers.get_mut(&id).and_then(|peer| peer.copies.get_mut(&append.block));
                if let Some(copy) = copy {
                    copy.durable = copy.durable.max(end.min(copy.bytes.len()));
                }
            }
            result
        }
        .boxed()
    }

    fn seal(
        &self,
        peers: Vec<PeerId>,
        block: BlockRef,
        epoch: Epoch,
        seal: Seal,
    ) -> BoxFuture<'static, Result<(), ReplicationError>> {
        self.on_each(peers, block.volume, epoch, |peer| {
            let Some(copy) = peer.copies.get_mut(&block) else { return false };
            if let BlockState::Sealed(before) = copy.state {
                return before == seal;
            }
            let Some(bytes) = copy.bytes.get(..seal.length as usize) else { return false };
            if crc32fast::hash(bytes) != seal.crc {
                return false;
            }
            copy.bytes.truncate(seal.length as usize);
            copy.durable = copy.bytes.len();
            copy.state = BlockState::Sealed(seal);
            true
        })
    }

    fn read(
        &self,
        block: BlockRef,
        ranges: Vec<ByteRange>,
        avoid: Vec<PeerId>,
    ) -> BoxFuture<'static, Result<(PeerId, Bytes), PoolError>> {
        let peers = self.lock();
        let mut silent = Vec::new();
        let mut damaged = Vec::new();
        for (id, peer) in peers.iter() {
            if peer.down {
                silent.push(*id);
                continue;
            }
            let Some(copy) = peer.copies.get(&block) else { continue };
            if copy.state == BlockState::Unsettled || avoid.contains(id) {
                damaged.push(*id);
                continue;
            }
            let parts: Option<Vec<&[u8]>> = ranges
                .iter()
                .map(|range| {
                    copy.bytes[..].get(range.offset as usize..)?.get(..range.length as usize)
                })
                .collect();
            if let Some(parts) = parts {
                let length: usize = parts.iter().map(|part| part.len()).sum();
                self.read.fetch_add(length as u64, Ordering::Relaxed);
                let read = answer(Ok((*id, Bytes::from(parts.concat()))));
                return match self.read_delay {
                    Some(delay) => tokio::time::sleep(delay).then(|()| read).boxed(),
                    None => read,
                };
            }
        }
        answer(Err(match (silent.is_empty(), damaged.is_empty()) {
            (false, _) => PoolError::Unavailable { block, silent },
            (true, false) => PoolError::Damaged { block, peers: damaged },
            (true, true) => PoolError::NoSuchBlock { block },
        }))
    }

    fn fetch(
        &self,
        peer: PeerId,
        block: BlockRef,
    ) -> BoxFuture<'static, Result<Option<(BlockState, Bytes)>, PoolError>> {
        let peers = self.lock();
        let found = &peers[&peer];
        if found.down {
            return answer(Err(PoolError::NoReply { peer }));
        }
        let copy = found.copies.get(&block);
        let length = copy.map_or(0, |copy| copy.bytes.len());
        self.read.fetch_add(length as u64, Ordering::Relaxed);
        answer(Ok(copy.map(|copy| (copy.state, Bytes::from(copy.bytes.clone())))))
    }

    fn fence(
        &self,
        peer: PeerId,
        volume: VolumeId,
        epoch: Epoch,
    ) -> BoxFuture<'static, Result<Epoch, PoolError>> {
        let mut peers = self.lock();
        let found = peers.get_mut(&peer).unwrap();
        if found.down {
            return answer(Err(PoolError::NoReply { peer }));
        }
        let seen = found.epochs.entry(volume).or_default();
        *seen = epoch.max(*seen);
        answer(Ok(*seen))
    }

    fn put(
        &self,
        peers: Vec<PeerId>,
        block: BlockRef,
        epoch: Epoch,
        data: Bytes,
    ) -> BoxFuture<'static, Result<(), ReplicationError>> {
        let seal = Seal::of(&data);
        let delay = Duration::from_millis(self.put_delay_ms.load(Ordering::Relaxed));
        let stored = self.on_each(peers, block.volume, epoch, |peer| {
            let state = BlockState::Sealed(seal);
            let copy = BlockCopy { bytes: data.to_vec(), durable: data.len(), state };
            match peer.copies.get(&block).map(|copy| copy.state) {
                Some(BlockState::Sealed(before)) if before != seal => false,
                None if !self.fits(peer, block) => false,
                _ => {
                    peer.copies.insert(block, copy);
                    true
                }
            }
        });
        async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            stored.await
        }
        .boxed()
    }

    fn delete(
        &self,
        peers: Vec<PeerId>,
        blocks: Vec<BlockRef>,
        epoch: Epoch,
    ) -> BoxFuture<'static, Result<(), ReplicationError>> {
        let volume = blocks.first().map_or(VolumeId::new(1).unwrap(), |block| block.volume);
        self.on_each(peers, volume, epoch, |peer| {
            blocks.iter().for_each(|block| {
                peer.copies.remove(block);
            });
            true
        })
    }

    fn is_down(&self, peer: PeerId) -> bool {
        self.lock()[&peer].down
    }

    fn list(
        &self,
        peer: PeerId,
        volume: VolumeId,
        after: Option<BlockRef>,
    ) -> BoxFuture<'static, Result<Vec<(BlockRef, BlockState)>, PoolError>> {
        if self.never_lists {
            return futures::future::pending().boxed();
        }
        let peers = self.lock();
        let found = &peers[&peer];
        if found.down {
            return answer(Err(PoolError::NoReply { peer }));
        }
        let of_volume = found.copies.iter().filter(|(block, _)| block.volume == volume);
        let behind = of_volume.filter(|(block, _)| after.is_none_or(|after| **block > after));
        answer(Ok(behind.take(7).map(|(block, copy)| (*block, copy.state)).collect()))
    }

    fn space(&self, _: VolumeId) -> Space {
        let reserve = self.capacity.load(Ordering::Relaxed) / 4;
        let free = self.free_blocks().saturating_sub(reserve) * u64::from(self.block_size);
        let is_full = self.is_full.load(Ordering::Relaxed);
        Space { free: if is_full { 0 } else { free }, wanted: 1 << 20, for_log: free }
    }

    fn report_corrupt(&self, _peer: PeerId, _block: BlockRef) {}
}

/// The peers that are up.
pub(super) fn up(pool: &MemoryPool) -> BTreeSet<PeerId> {
    pool.lock().iter().filter(|(_, peer)| !peer.down).map(|(id, _)| *id).collect()
}
