//! Executes the requests to a peer on its store. Checks epochs, ring versions and free space.
//!
//! It uses no threads, sockets or clocks. [`PeerServer`](crate::PeerServer) chooses the thread for
//! each request.
//!
//! These rules hold by construction. Each has one function that enforces it, so an assertion would only repeat that:
//! - A write of an old epoch is either in the store before a fence is acknowledged, or rejected: it holds an admission
//!   while it runs ([`StoreService::admit`]).
//! - Only a volume's writer can replace a valid sealed copy ([`StoreService::put`]). Without the writer, copies are deleted
//!   only by [`StoreService::drop_misplaced`], [`Request::Release`] and [`StoreService::drop_deleted`].
//! - The reply to a state query for ring version `v` stays valid until this peer changes to another version: a drop holds
//!   the lock of the version that has confirmed it. So two peers with different rings never both drop a block because the
//!   other has it.
//! - While the store is [unchecked](StoreService::hold_until_checked), no writer changes it and no recovery learns of it.
//!
//! Requests with epoch 0 are repairs by other daemons. They can add missing copies and settle
//! unsettled ones. They cannot append, delete or fence, restore recently deleted blocks, or use the
//! reserve of the store (see `space`).

mod checks;
mod claims;
mod content;
mod damage;
mod deleted;
mod digests;
mod disk_times;
mod failure;
pub(crate) mod forecast;
mod growth;
pub(crate) mod listing;
mod pieces;
mod prefetch;
pub(crate) mod spans;
pub(crate) mod survey;
#[cfg(test)]
mod tests;
mod verification;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use checks::Timers;
use claims::Claims;
pub(crate) use damage::Damage;
use deleted::Deleted;
use digests::Digests;
use failure::to_refusal;
use growth::Growth;
use parking_lot::{Mutex, MutexGuard, RwLock};
use survey::Survey;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use torus_blockstore::{
    Admission, Append, BlockKind, BlockRef, BlockState, BlockStore, ByteRange, Epoch, Error,
    FenceTable, Seal, VolumeId,
};
use torus_metadata_core::{Revision, RingVersion};

use crate::condition::{StampState, Usability};
use crate::counters::StoreCounters;
use crate::load::ClientLoad;
use crate::{Refusal, Request, Response, Stall, StateQuery, Status, Usage};

/// The epoch of repair requests. No writer has it.
pub(crate) const REPAIR_EPOCH: Epoch = Epoch(0);

/// When a reply may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    Now,
    /// After the next sync of the store.
    AfterSync,
}

/// Executes requests on the store of a peer.
pub struct StoreService {
    store: Arc<dyn BlockStore>,
    pub(crate) fences: Arc<FenceTable>,
    /// A put claims its block from its check of the store until it is done.
    claims: Claims,
    deleted: Mutex<Deleted>,
    ring: RwLock<RingVersion>,
    suspects: Mutex<BTreeSet<BlockRef>>,
    suspected: Notify,
    /// Corrupt blocks that could not be repaired.
    damaged: Mutex<BTreeMap<BlockRef, Damage>>,
    /// The progress of rebalancing. Only those fields are used; `ring` is the version that the count is valid for.
    progress: Mutex<Status>,
    pub(crate) survey: Mutex<Survey>,
    pub(crate) digests: Digests,
    growth: Mutex<Growth>,
    read_ends: Mutex<prefetch::ReadEnds>,
    verified: verification::Verified,
    timers: Timers,
    failure: OnceLock<Error>,
    failed: CancellationToken,
    usability: Usability,
    pub(crate) stamp_state: StampState,
    pub(crate) client_load: ClientLoad,
    /// The number of times that a copy was sealed or put.
    completed: AtomicU64,
    counters: Mutex<StoreCounters>,
}

impl StoreService {
    pub fn new(store: Arc<dyn BlockStore>, fences: Arc<FenceTable>) -> Self {
        Self {
            stamp_state: StampState::new(store.first_stamp(), fences.is_complete()),
            damaged: Mutex::new(damage::saved(&*store)),
            store,
            fences,
            claims: Claims::default(),
            deleted: Mutex::default(),
            ring: RwLock::default(),
            suspects: Mutex::default(),
            suspected: Notify::new(),
            progress: Mutex::default(),
            survey: Mutex::default(),
            digests: Digests::default(),
            growth: Mutex::default(),
            read_ends: Mutex::default(),
            verified: Default::default(),
            timers: Timers::default(),
            failure: OnceLock::new(),
            failed: CancellationToken::new(),
            usability: Usability::default(),
            client_load: ClientLoad::default(),
            completed: AtomicU64::new(0),
            counters: Mutex::default(),
        }
    }

    /// Refuses writers and recoveries until a [`PeerSession`](crate::PeerSession) has found out whether the store has gone back
    /// in time. Complete blocks are served meanwhile.
    pub fn hold_until_checked(&self) {
        self.stamp_state.set_checked(false);
    }

    /// A value that changes when blocks are added, deleted or sealed, even if their number stays the same.
    pub(crate) fn inventory(&self) -> (u64, u64) {
        (self.store.stored_blocks(), self.completed.load(Ordering::Acquire))
    }

    /// Locks the counters. Requests wait for this lock, so hold it only briefly.
    pub fn counters(&self) -> MutexGuard<'_, StoreCounters> {
        self.counters.lock()
    }

    /// The block store.
    pub fn store(&self) -> &Arc<dyn BlockStore> {
        &self.store
    }

    /// Why the store has failed, if it has. Its peer counts as down until the store is opened again.
    pub fn failure(&self) -> Option<&Error> {
        self.failure.get()
    }

    /// Cancelled when the store fails.
    pub(crate) fn failed(&self) -> &CancellationToken {
        &self.failed
    }

    pub(crate) fn usability(&self) -> &Usability {
        &self.usability
    }

    /// Why the disk is not used now, although the store has not failed. Its peer counts as down.
    pub fn stall(&self) -> Option<Stall> {
        self.usability.stall()
    }

    /// Returns when the disk is stalled.
    pub async fn stalled(&self) {
        self.usability.wait_until(true).await;
    }

    /// Whether the store can be used now.
    pub fn is_usable(&self) -> bool {
        self.failure().is_none() && self.stall().is_none()
    }

    /// The progress of rebalancing, for status reports. Do not hold it for long.
    pub(crate) fn progress(&self) -> MutexGuard<'_, Status> {
        self.progress.lock()
    }

    /// Executes a request. Blocks the thread during disk I/O. The caller must send the reply when
    /// it is due.
    pub fn execute(&self, request: Request) -> Result<(Response, Due), Refusal> {
        let now = |response| Ok((response, Due::Now));
        match request {
            Request::Append(append) => self.append(&append),
            // Nobody waits for a delegated append that comes late, so it must not bring a deleted block back.
            Request::Relay(it) if self.deleted.lock().contains(it.append.block) => {
                Err(Refusal::Deleted)
            }
            // The bytes of a gather, and the next peers of a relay, are the business of `carry_out`.
            Request::Relay(relay) => self.append(&relay.append),
            Request::Gather(_) => Err(Refusal::Invalid),
            Request::Outline(block) => now(Response::Data(self.outline(block)?)),
            Request::Read { block, ranges } => {
                self.client_load.add_requests(1);
                self.prefetch(block, &ranges);
                let data = content::read(&*self.store, block, &ranges, false);
                let data = data.inspect_err(|refusal| self.suspect_unreadable(block, refusal))?;
                now(Response::Data(data.unwrap_or_default()))
            }
            Request::ReadMany(ranges) => {
                self.prefetch_many(&ranges);
                now(Response::Data(self.read_many(&ranges, false)?.unwrap_or_default()))
            }
            Request::Fetch { block } => {
                if !matches!(self.store.state(block), Some(BlockState::Sealed(_))) {
                    self.stamp_state.require_checked()?;
                }
                let copy = content::fetch(&*self.store, block, || self.suspect_once(block))?;
                now(Response::Fetched(copy))
            }
            Request::SyncedLength(block) => {
                self.stamp_state.require_checked()?;
                now(Response::SyncedLength(self.store.synced_length(block)))
            }
            Request::Seal { block, epoch, seal } => self.seal(block, epoch, seal),
            Request::Fence { volume, epoch } => now(Response::Newest(self.fence(volume, epoch)?)),
            Request::Put { block, epoch, data } => self.put(block, epoch, &data),
            Request::State(query) => now(Response::States(self.states(&query)?)),
            Request::Digests(query) => {
                now(Response::Digests(self.digests.answer(&*self.store, &query)?))
            }
            Request::Delete { epoch, blocks } => self.delete(epoch, &blocks),
            Request::List { volume, after } => {
                now(Response::Blocks(listing::list(&*self.store, volume, after)))
            }
            Request::Damaged { after } => now(Response::Blocks(self.damaged_after(after))),
            Request::Parts(blocks) => now(Response::Parts(self.parts(&blocks))),
            Request::PutPiece { name, seal, may_use_reserve, data } => {
                self.put_piece(name, seal, may_use_reserve, &data)
            }
            Request::Release { ring, names } => self.release(ring, &names),
            Request::Suspect { block } => {
                self.local_parts(block).for_each(|name| self.suspect(name));
                now(Response::Done)
            }
            Request::Probe { sync } => Ok(self.probe(sync)),
            Request::Status => {
                self.store.check_files().map_err(|error| self.fail(error))?;
                now(Response::Status(self.status()))
            }
            Request::FullStatus => {
                self.store.check_files().map_err(|error| self.fail(error))?;
                now(Response::FullStatus(self.full_status()))
            }
        }
    }

    /// [Packs](BlockStore::pack) short blocks, and frees their space. Blocks the thread.
    pub fn pack(&self, limit: usize) -> Result<(), Refusal> {
        self.store.pack(limit).map_err(|error| self.refuse(error))?;
        self.count_failure(self.store.write_back())
    }

    /// Whether `epoch` is not durable here yet, so that its first request must wait for the disk.
    pub(crate) fn is_unseen_epoch(&self, volume: VolumeId, epoch: Epoch) -> bool {
        !self.fences.is_raised(volume, epoch)
    }

    /// Whether a seal needs no disk I/O: the store knows the checksum of what was appended.
    pub(crate) fn can_seal_at_once(&self, block: BlockRef, epoch: Epoch, seal: Seal) -> bool {
        self.store.state(block) == Some(BlockState::Open { length: seal.length })
            && !self.is_unseen_epoch(block.volume, epoch)
    }

    fn append(&self, append: &Append) -> Result<(Response, Due), Refusal> {
        if append.epoch == REPAIR_EPOCH {
            return Err(Refusal::Invalid);
        }
        // An empty append without a sync is no load: an idle writer only checks that the block still exists.
        if append.sync || append.data.iter().any(|part| !part.is_empty()) {
            self.client_load.add_requests(1);
        }
        let _admitted = self.admit(append.block.volume, append.epoch)?;
        let appended = match &append.data[..] {
            [] => self.expect_length(append.block, append.offset),
            [part] if part.is_empty() => self.expect_length(append.block, append.offset),
            [part] => self.append_bytes(append, part),
            // One large write is cheaper than many small ones.
            parts => self.append_bytes(append, &parts.concat()),
        };
        match appended {
            Err(Refusal::Sealed | Refusal::BadOffset) if self.has_already(append) => {}
            other => other?,
        }
        if append.sync {
            self.stamp_state.note_promise();
        }
        Ok((Response::Done, if append.sync { Due::AfterSync } else { Due::Now }))
    }

    /// Whether the copy already contains the data of an append. This happens if another peer received the seal before this
    /// one received the last appends, and repaired the copy here; and if a client repeats a delegated append.
    fn has_already(&self, append: &Append) -> bool {
        let bytes = append.data.concat();
        let length = match self.store.state(append.block) {
            Some(BlockState::Sealed(seal)) => seal.length,
            Some(BlockState::Open { length }) if !bytes.is_empty() => length,
            _ => return false,
        };
        let mut held = vec![0; bytes.len()];
        append.offset <= length
            && self.store.read(append.block, append.offset, &mut held).is_ok()
            && held == bytes
    }

    /// Appends. Rejects a new data block if the reserve is nearly used up, because checkpoints need
    /// the rest of it to free space.
    fn append_bytes(&self, append: &Append, bytes: &[u8]) -> Result<(), Refusal> {
        let Append { block, offset, .. } = *append;
        let begins = offset == 0 && block.kind == BlockKind::Data;
        if begins && self.store.state(block).is_none() && self.usage().is_for_checkpoints() {
            return Err(Refusal::Full);
        }
        self.timers.count_written(bytes.len());
        self.store
            .append_checked(block, offset, bytes, append.data.crc(), append.past_cache)
            .map_err(|error| self.refuse(error))?;
        if offset == 0 {
            self.note_change(block);
        }
        Ok(())
    }

    /// Checks the length before a sync without data, which confirms all earlier appends.
    fn expect_length(&self, block: BlockRef, expected: u32) -> Result<(), Refusal> {
        match self.store.state(block) {
            None if expected == 0 => Ok(()),
            None => Err(Refusal::NoSuchBlock),
            Some(BlockState::Open { length }) if length == expected => Ok(()),
            Some(BlockState::Sealed(seal)) if seal.length == expected => Ok(()),
            Some(BlockState::Unsettled) => Err(Refusal::Unsettled),
            Some(_) => Err(Refusal::BadOffset),
        }
    }

    fn seal(&self, block: BlockRef, epoch: Epoch, seal: Seal) -> Result<(Response, Due), Refusal> {
        let _admitted = self.admit(block.volume, epoch)?;
        self.store.seal(block, seal).map_err(to_refusal)?;
        self.stamp_state.note_promise();
        self.count_complete(block, epoch);
        Ok((Response::Done, Due::AfterSync))
    }

    fn put(&self, block: BlockRef, epoch: Epoch, data: &Bytes) -> Result<(Response, Due), Refusal> {
        let _admitted = self.admit(block.volume, epoch)?;
        let claim = self.claims.claim(block);
        if data.len() > self.store.geometry().block_size as usize {
            return Err(Refusal::Invalid);
        }
        let seal = Seal::of(data);
        let before = self.store.state(block);
        match before {
            Some(BlockState::Sealed(kept)) if self.is_good(block) => {
                if kept == seal {
                    return Ok((Response::Done, Due::AfterSync));
                }
                if epoch == REPAIR_EPOCH {
                    return Err(Refusal::Sealed);
                }
            }
            None if epoch == REPAIR_EPOCH && self.deleted.lock().contains(block) => {
                return Err(Refusal::Deleted);
            }
            None if epoch == REPAIR_EPOCH && !claim.take_room(|| self.usage(), Usage::is_full) => {
                return Err(Refusal::Full);
            }
            _ => {}
        }
        self.deleted.lock().remove(block);
        self.verified.forget(block);
        self.timers.count_written(data.len());
        self.store.put(block, data).map_err(|error| self.refuse(error))?;
        self.growth.lock().moved += i64::from(epoch == REPAIR_EPOCH && before.is_none());
        self.set_damage(block, None);
        self.count_complete(block, epoch);
        Ok((Response::Done, Due::AfterSync))
    }

    fn count_complete(&self, block: BlockRef, epoch: Epoch) {
        let writer = (epoch != REPAIR_EPOCH).then_some(block.volume);
        self.growth.lock().count(writer, self.store.geometry().capacity_blocks);
        self.note_change(block);
        self.completed.fetch_add(1, Ordering::Release);
    }

    /// Must be called after a copy or a piece was added, sealed, replaced or deleted.
    fn note_change(&self, name: BlockRef) {
        self.survey.lock().forget(name);
        self.digests.forget(name);
    }

    /// Deletes a copy or a piece from the store. Returns whether it existed.
    fn remove(&self, name: BlockRef) -> Result<bool, Error> {
        let has_existed = self.store.delete(name)?;
        if has_existed {
            self.note_change(name);
        }
        Ok(has_existed)
    }

    /// How many blocks the writer of each volume has added lately. `None` stands for the other peers.
    pub fn recent_writers(&self) -> BTreeMap<Option<VolumeId>, u64> {
        self.growth.lock().recent.clone()
    }

    /// Makes `epoch` durable and rejects older ones.
    pub(crate) fn fence(&self, volume: VolumeId, epoch: Epoch) -> Result<Epoch, Refusal> {
        if epoch == REPAIR_EPOCH {
            return Err(Refusal::Invalid);
        }
        self.stamp_state.require_checked()?;
        let is_new = self.is_unseen_epoch(volume, epoch);
        let newest = self.fences.raise(volume, epoch).map_err(|error| self.refuse(error))?;
        if is_new {
            self.stamp_state.note_promise();
        }
        Ok(newest)
    }

    /// Admits a write of `epoch`, which is made durable first if it is new. Repairs are allowed at
    /// any epoch and need no admission.
    fn admit(&self, volume: VolumeId, epoch: Epoch) -> Result<Option<Admission<'_>>, Refusal> {
        if epoch == REPAIR_EPOCH {
            return Ok(None);
        }
        self.stamp_state.require_checked()?;
        if self.is_unseen_epoch(volume, epoch) {
            self.fence(volume, epoch)?;
        }
        match self.fences.admit(volume, epoch) {
            Ok(admission) => Ok(Some(admission)),
            Err(newest) => Err(Refusal::Fenced { newest }),
        }
    }

    fn states(&self, query: &StateQuery) -> Result<Vec<Option<BlockState>>, Refusal> {
        let bad = if query.verify { self.verify(query)? } else { BTreeSet::new() };
        // While the ring stays the same, the reported copies are not dropped.
        let ring = self.ring.read();
        if query.ring.is_some_and(|version| version != *ring) {
            return Err(Refusal::OtherRing { current: *ring });
        }
        let state = |block: &BlockRef| {
            let state = self.store.state(*block);
            let is_bad =
                !bad.is_empty() && self.local_parts(*block).any(|name| bad.contains(&name));
            if is_bad { Some(BlockState::Unsettled) } else { state }
        };
        Ok(query.blocks.iter().map(state).collect())
    }

    fn delete(&self, epoch: Epoch, blocks: &[BlockRef]) -> Result<(Response, Due), Refusal> {
        if epoch == REPAIR_EPOCH {
            return Err(Refusal::Invalid);
        }
        for &block in blocks {
            let _admitted = self.admit(block.volume, epoch)?;
            self.drop_deleted(block)?;
        }
        Ok((Response::Done, Due::AfterSync))
    }

    /// The space usage of the store.
    pub fn usage(&self) -> Usage {
        Usage { used_blocks: self.store.used_blocks(), geometry: self.store.geometry() }
    }

    fn status(&self) -> Status {
        let usage = self.usage();
        let mut status = *self.progress();
        status.sync_micros = self.timers.syncs.lock().mean_micros;
        status.used_blocks = usage.used_blocks;
        status.capacity_blocks = usage.geometry.capacity_blocks;
        let counted_ring = std::mem::replace(&mut status.ring, self.ring().0);
        if counted_ring != status.ring {
            status.unchecked_blocks = self.store.stored_blocks();
        }
        let mut damaged = self.damaged.lock();
        damaged.retain(|&block, _| self.store.state(block).is_some());
        let mut lost = damaged.iter().filter(|(_, damage)| **damage == Damage::Everywhere);
        status.damaged_blocks = lost.clone().count() as u64;
        status.damaged_volume = lost.next().map_or(0, |(block, _)| block.volume.get());
        status
    }

    fn full_status(&self) -> Status {
        let status = self.status();
        let blocks = self.growth.lock().per_day(status.used_blocks, Instant::now());
        let block_size = self.store.geometry().block_size.into();
        Status {
            counted_revision: status.counted_revision.or(Some(Revision(0))),
            sustained_sync_micros: Some(self.timers.syncs.lock().sustained_micros(Instant::now())),
            sustained_read_micros: self.timers.reads.lock().sustained_micros(Instant::now()),
            is_unchecked: self.stamp_state.require_checked().is_err(),
            growth_per_day: blocks.map(|blocks| blocks.saturating_mul(block_size)),
            ..status
        }
    }

    /// Samples the usage of the store, for its growth rate.
    pub(crate) fn record_usage(&self) {
        self.growth.lock().record(self.store.used_blocks(), Instant::now());
    }

    /// The version of the ring that this peer uses. 0 if it has none yet.
    pub fn ring(&self) -> RingVersion {
        *self.ring.read()
    }

    /// Changes to another version of the ring. Invalidates state replies for the old one.
    pub(crate) fn set_ring(&self, version: RingVersion) {
        *self.ring.write() = version;
    }

    /// Deletes a misplaced block after the right peers have confirmed their copies under the ring
    /// version `confirmed`. Does nothing if the ring has changed since. Returns whether a block was
    /// deleted.
    pub(crate) fn drop_misplaced(
        &self,
        block: BlockRef,
        confirmed: RingVersion,
    ) -> Result<bool, Refusal> {
        let ring = self.ring.read();
        if *ring != confirmed {
            return Ok(false);
        }
        let is_deleted = self.remove(block).map_err(to_refusal)?;
        self.growth.lock().moved -= i64::from(is_deleted);
        Ok(is_deleted)
    }

    /// Deletes a block that its writer deleted on other peers, or whose volume was deleted. This is
    /// safe because block references are never reused. Its pieces are deleted with it.
    pub(crate) fn drop_deleted(&self, block: BlockRef) -> Result<bool, Refusal> {
        // The claim waits for a concurrent put, whose copy is then deleted too. Later repairs are
        // rejected, so that peers that missed the deletion learn of it when they push their copy.
        let block = block.whole();
        let _claim = self.claims.claim(block);
        self.deleted.lock().insert(block);
        block.parts().try_fold(false, |has_existed, name| {
            Ok(self.remove(name).map_err(to_refusal)? || has_existed)
        })
    }

    /// Reads from the page cache. Returns `None` if the data is not cached.
    pub(crate) fn read_cached(
        &self,
        block: BlockRef,
        ranges: &[ByteRange],
    ) -> Result<Option<Bytes>, Refusal> {
        self.client_load.add_requests(1);
        content::read(&*self.store, block, ranges, true)
    }

    /// Reads ranges of several blocks. `None` if `only_cached` is set and some data is not in the page cache.
    pub(crate) fn read_many(
        &self,
        ranges: &[(BlockRef, ByteRange)],
        only_cached: bool,
    ) -> Result<Option<Bytes>, Refusal> {
        self.client_load.add_requests(ranges.len() as u64);
        ranges.iter().try_for_each(|(block, _)| content::check_readable(&*self.store, *block))?;
        content::read_many(
            &*self.store,
            ranges.iter().map(|(block, range)| (*block, range)),
            only_cached,
        )
        .inspect_err(|it| self.counters().failed_reads += u64::from(*it == Refusal::Disk))
    }
}
