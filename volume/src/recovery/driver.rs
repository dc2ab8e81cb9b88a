//! Recovers a volume: fences its former writer, reads the checkpoint, and replays the log after it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::stream::{self, FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::time::Instant;
use torus_blockstore::{BlockRef, Epoch, PeerId, PoolError, Seal};
use torus_metadata_core::{Head, Queries, SlowPeers, Volume};

use super::ending::{is_damaged, is_end_known};
use super::fetch::fetch;
use super::given_up::{ROUNDS, Registered};
use super::pace::Pace;
use super::preload::{Preload, load_map};
use super::{BlockCopy, Chain, LogBlock, Records, best_copy, log_blocks};
use crate::checkpoint::LoadError;
use crate::cluster::Cluster;
use crate::log::{BlockContent, Part, Timekeeper};
use crate::map::{Budget, Map};
use crate::overlay::Overlay;
use crate::planted::{InjectedBug, is_planted};
use crate::record::{ExtentKind, Header, PAGE};
use crate::retry::{RETRY_DELAY, in_time};
use crate::{Error, OpenError};

/// Bytes of log that are read ahead, per copy.
const READ_AHEAD: usize = 4 << 20;

/// The result of a recovery.
pub(crate) struct Recovered {
    pub(crate) map: Map,
    /// Whether the map has data that the checkpoint lacks.
    pub(crate) replayed: bool,
    /// The last block of the log if it was not sealed. Its records must be written again.
    pub(crate) tail: Option<Tail>,
    /// The clock before that block, if the head has one.
    pub(crate) time: Option<Timekeeper>,
}

/// The records of an unsealed block.
pub(crate) struct Tail {
    pub(crate) block: BlockRef,
    /// Its fenced peers.
    pub(crate) peers: Vec<PeerId>,
    pub(crate) headers: Vec<Header>,
    /// The block's content, decrypted.
    pub(crate) bytes: Bytes,
}

impl Tail {
    /// Queues the writes of these records in order. They keep their frames, so they need no more space than before.
    pub(crate) fn replay(&self, overlay: &mut Overlay) {
        for header in &self.headers {
            if let Some(clock) =
                header.clock.as_ref().filter(|_| !is_planted(InjectedBug::TailTimes))
            {
                overlay.stamp(clock.stamp);
            }
            let (bytes, mut at) = match header.decompressed() {
                Some(pages) => (pages, 0),
                None => (&self.bytes, (header.place.offset + header.length) as usize),
            };
            if let Some(frame) = header.frame.clone() {
                overlay.add_frame(overlay.next_serial(), frame);
            }
            for extent in &header.extents {
                match extent.kind {
                    ExtentKind::Zero => overlay.zero(extent.page, extent.count),
                    ExtentKind::Data => {
                        let length = (extent.count * PAGE) as usize;
                        overlay.write(extent.page, bytes.slice(at..at + length));
                        at += length;
                    }
                }
            }
        }
    }
}

/// A block of the log and the peers that may have it.
struct Located {
    log_block: LogBlock,
    block: BlockRef,
    peers: Vec<PeerId>,
}

/// A peer's copy of a block, or `None` if it never had one.
type Answer = Option<BlockCopy>;
type Copies = BTreeMap<PeerId, Answer>;

/// Which peers were asked for the copies of a block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asked {
    One,
    All,
}

/// The best copy of a block.
struct Found {
    block: BlockRef,
    /// The fenced peers of the block or, if there are none, the peers that have a part of it.
    peers: Vec<PeerId>,
    bytes: Bytes,
    records: Records,
}

/// Recovers `volume` for the new writer of `cluster`. Fails at `deadline` if peers that are needed
/// do not answer. With a `budget`, the log is replayed into patches.
pub(crate) async fn recover(
    cluster: &Cluster,
    volume: &Volume,
    preload: Preload,
    budget: Option<Budget>,
    is_maintenance: bool,
    deadline: Instant,
) -> Result<Recovered, OpenError> {
    let Some(head) = &volume.head else {
        // The first writer commits a head before it writes, so there is no data.
        let map = Map::new(volume.id, volume.block_spec.clone());
        return Ok(Recovered { map, replayed: false, tail: None, time: None });
    };
    let (fenced, pace) = Default::default();
    let recovery = Recovery { cluster, volume, head, is_maintenance, deadline, fenced, pace };
    let mut map = match preload.map_of(head).await {
        Some(map) => map,
        None => recovery.load().await?,
    };
    budget.inspect(|budget| map.allow_patches(*budget));
    recovery.replay(map).await
}

struct Recovery<'a> {
    cluster: &'a Cluster,
    volume: &'a Volume,
    head: &'a Head,
    /// Whether no user has asked for the volume.
    is_maintenance: bool,
    deadline: Instant,
    /// Peers that reject the former writer.
    fenced: Mutex<BTreeSet<PeerId>>,
    pace: Pace,
}

impl Recovery<'_> {
    async fn load(&self) -> Result<Map, OpenError> {
        loop {
            match load_map(&self.cluster.inodes(), self.volume, self.head).await {
                // A block that no peer has may be moving between two peers.
                Err(error @ LoadError::Read { .. }) => self.wait(error.into()).await?,
                loaded => return Ok(loaded?),
            }
        }
    }

    async fn replay(&self, mut map: Map) -> Result<Recovered, OpenError> {
        let position = self.head.position;
        let mut located = Vec::new();
        for log_block in log_blocks(&self.volume.windows, position.inode, position.block) {
            located.push(self.locate(log_block).await?);
        }
        // Skipping a slow peer must not leave a block with a single copy.
        let must_wait = self.cluster.view.read().healing.slow_peers == Some(SlowPeers::Wait);
        self.pace.wait_for_all(must_wait || self.cluster.min_replicas() < 2);
        self.fence(&located).await?;
        let ahead = (READ_AHEAD / self.cluster.pool.block_size() as usize).clamp(1, 8);
        let mut blocks = stream::iter(located)
            .map(|located| async move {
                let copies = self.first_copies(&located).await;
                (located, copies)
            })
            .buffered(ahead);
        let mut sealing = FuturesUnordered::new();
        let mut time = self.head.clock.map(|clock| Timekeeper { clock, size: self.volume.size });
        let mut chain = Chain::at(position.block);
        let mut last = None::<Found>;
        let mut replayed = false;
        while let Some((located, copies)) = blocks.next().await {
            let is_complete = located.log_block.failed_over;
            let found = self.find(&located, copies, chain).await?;
            let ended = found.is_none();
            let mut complete = Vec::new();
            if let Some(before) = last.take() {
                // A writer completes a block before it starts the next one.
                if ended && !before.records.sealed {
                    last = Some(before);
                    break;
                }
                complete.push(before);
            }
            if let Some(found) = found {
                chain = chain.after(found.block.index, &found.records);
                if is_complete { complete.push(found) } else { last = Some(found) }
            }
            for found in complete {
                let seal = replay_block(&found, &mut map, &mut time);
                replayed = true;
                sealing.push(self.seal(found, seal));
            }
            while sealing.len() >= ahead {
                sealing.next().await.transpose()?;
            }
            if ended {
                break;
            }
        }
        let tail = match last {
            Some(found) if found.records.sealed => {
                let seal = replay_block(&found, &mut map, &mut time);
                replayed = true;
                sealing.push(self.seal(found, seal));
                None
            }
            Some(found) => Some(self.tail(found)?),
            None => None,
        };
        while let Some(sealed) = sealing.next().await {
            sealed?;
        }
        Ok(Recovered { map, replayed, tail, time })
    }

    fn tail(&self, found: Found) -> Result<Tail, OpenError> {
        let Found { block, peers, bytes, records } = found;
        let bytes = match &self.cluster.cipher {
            // The checksums are right, so somebody has changed the records.
            Some(cipher) => {
                cipher.decrypt_block(&records.headers, &bytes).ok_or(Error::Damaged { block })?
            }
            None => bytes,
        };
        if records.headers.iter().any(|it| it.frame.is_some() && it.decompressed().is_none()) {
            return Err(Error::Damaged { block }.into());
        }
        Ok(Tail { block, peers, headers: records.headers, bytes })
    }

    async fn locate(&self, log_block: LogBlock) -> Result<Located, OpenError> {
        let (block, placement) = log_block.placed(self.volume);
        loop {
            match self.cluster.pool.peers_of(block, placement.clone()).await {
                Ok(peers) => return Ok(Located { log_block, block, peers }),
                Err(source) => self.wait(Error::Read { block, source }.into()).await?,
            }
        }
    }

    /// Fences all peers that answer, and waits until each block has a fenced peer. A flush needs
    /// all peers of its block, so the former writer can flush nothing any more. Blocks before a
    /// failover are sealed and need no fence, and neither do those whose peers were all given up.
    async fn fence(&self, located: &[Located]) -> Result<(), OpenError> {
        let all: BTreeSet<PeerId> =
            located.iter().flat_map(|located| located.peers.iter().copied()).collect();
        loop {
            self.fence_more(&all).await?;
            let is_unfenced = |located: &&Located| {
                !located.log_block.failed_over && self.fenced_of(located).is_empty()
            };
            let mut unfenced = located.iter().filter(is_unfenced).peekable();
            if unfenced.peek().is_none() {
                return Ok(());
            }
            let registered = Registered::query(self.cluster, self.volume).await;
            let Some(unfenced) = unfenced.find(|it| !registered.has_given_up(&it.peers)) else {
                return Ok(());
            };
            let source =
                PoolError::Unavailable { block: unfenced.block, silent: unfenced.peers.clone() };
            self.wait(Error::Read { block: unfenced.block, source }.into()).await?;
        }
    }

    fn fenced(&self) -> BTreeSet<PeerId> {
        self.fenced.lock().clone()
    }

    /// The fenced peers of a block.
    fn fenced_of(&self, located: &Located) -> Vec<PeerId> {
        let fenced = self.fenced();
        located.peers.iter().copied().filter(|peer| fenced.contains(peer)).collect()
    }

    /// Fences those of `peers` that are not fenced yet and answer.
    async fn fence_more(&self, peers: &BTreeSet<PeerId>) -> Result<(), OpenError> {
        let epoch = self.cluster.identity.epoch;
        let unfenced = peers.difference(&self.fenced()).copied().collect();
        let fence = |peer| async move {
            let answer = self.cluster.pool.fence(peer, self.volume.id, epoch).await;
            answer.inspect_err(|error| tracing::info!(%peer, %error, "cannot fence the peer")).ok()
        };
        let newest = self.pace.ask_all(unfenced, fence).await;
        if newest.values().any(|newest| *newest > epoch) {
            return Err(OpenError::TakenOver { name: self.volume.name.clone() });
        }
        self.fenced.lock().extend(newest.into_keys());
        Ok(())
    }

    /// Fetches one copy of a block, or all if that one is not sealed. The peers take turns.
    async fn first_copies(&self, located: &Located) -> (Copies, Asked) {
        let block = located.block;
        let fenced = self.fenced_of(located);
        let copy =
            self.pace.ask_one(fenced, block.index.0 as usize, |peer| self.fetch(peer, block));
        match copy.await {
            Some((_, Some(copy))) if copy.state.seal().is_none() => {
                (self.copies(located).await, Asked::All)
            }
            copy => (copy.into_iter().collect(), Asked::One),
        }
    }

    /// Whether a complete copy of the block may be on any peer: after a failover, or if all peers of its
    /// window were given up.
    fn is_anywhere(&self, located: &Located) -> bool {
        located.log_block.failed_over || self.fenced_of(located).is_empty()
    }

    /// Fetches the copies of a block from its fenced peers, or from all peers.
    async fn copies(&self, located: &Located) -> Copies {
        let asked = match self.is_anywhere(located) {
            true => self.cluster.pool.all_peers().await.unwrap_or_default(),
            false => self.fenced_of(located),
        };
        self.pace.ask_all(asked, |peer| self.fetch(peer, located.block)).await
    }

    async fn fetch(&self, peer: PeerId, block: BlockRef) -> Option<Answer> {
        fetch(&*self.cluster.pool, peer, block).await.ok()
    }

    /// The best copy of a block on its fenced peers. `None` if they have no records that continue
    /// the log, which means that nothing was flushed there. A block before a failover must exist,
    /// so this waits until a sealed copy is found on any peer, unless peers were given up.
    async fn find(
        &self,
        located: &Located,
        (mut copies, mut asked): (Copies, Asked),
        chain: Chain,
    ) -> Result<Option<Found>, OpenError> {
        let block = located.block;
        let log_block = &located.log_block;
        let limit = log_block.final_length.unwrap_or(u32::MAX);
        let epoch = self.volume.windows[log_block.window].epoch;
        let mut rounds = 0;
        loop {
            let views = copies.iter().filter_map(|(peer, copy)| Some((*peer, copy.as_ref()?)));
            let best = best_copy(block, epoch, chain, limit, views);
            let is_whole = |records: &Records| {
                records.sealed
                    && log_block.final_length.is_none_or(|length| records.length == length)
            };
            let is_whole = best.as_ref().is_some_and(|(_, records)| is_whole(records));
            if asked == Asked::One && !is_whole {
                copies = self.copies(located).await;
                asked = Asked::All;
                continue;
            }
            let late = match &best {
                _ if is_whole => Vec::new(),
                _ if self.is_anywhere(located) => {
                    self.late_holders(located, &copies, &mut rounds).await?
                }
                best => {
                    let length = best.as_ref().map_or(0, |(_, records)| records.length);
                    self.late_peers(located, epoch, &copies, length).await?
                }
            };
            if late.is_empty() {
                let mut peers = self.fenced_of(located);
                if peers.is_empty() && !is_whole {
                    let holders = copies.iter().filter(|(_, copy)| copy.is_some());
                    peers.extend(holders.map(|(peer, _)| *peer));
                }
                return Ok(best.and_then(|(peer, records)| {
                    let bytes = copies.remove(&peer)??.bytes;
                    Some(Found { block, peers, bytes, records })
                }));
            }
            let error = match copies.is_empty() || self.is_anywhere(located) {
                true => {
                    let source = PoolError::Unavailable { block, silent: late };
                    Error::Read { block, source }.into()
                }
                false => OpenError::EndUnknown { name: self.volume.name.clone(), peers: late },
            };
            self.wait(error).await?;
            self.fence_more(&located.peers.iter().copied().collect()).await?;
            copies = self.copies(located).await;
        }
    }

    /// The peers to wait for when none of `copies` is complete. A complete copy must exist, unless peers were given up
    /// or have gone back in time.
    async fn late_holders(
        &self,
        located: &Located,
        copies: &Copies,
        rounds: &mut u32,
    ) -> Result<Vec<PeerId>, OpenError> {
        let registered = Registered::query(self.cluster, self.volume).await;
        if registered.given_up.is_empty() && !registered.has_forgetful {
            return Ok(located.peers.clone());
        }
        let silent = registered.storing.iter().filter(|peer| !copies.contains_key(peer));
        let silent: Vec<PeerId> = silent.copied().collect();
        if !silent.is_empty() {
            return Ok(silent);
        }
        *rounds += 1;
        if *rounds < ROUNDS {
            return Ok(located.peers.clone());
        }
        if registered.has_forgetful {
            self.accept_past()?;
        }
        tracing::warn!(
            volume = %self.volume.name, block = %located.block, given_up = ?registered.given_up,
            "the log ends here; what followed was only on peers that were given up or have gone back in time"
        );
        Ok(Vec::new())
    }

    /// The peers that have not answered yet and may have flushed records after the first `length`
    /// bytes. The copies of peers that have gone back in time prove nothing.
    async fn late_peers(
        &self,
        located: &Located,
        epoch: Epoch,
        copies: &Copies,
        length: u32,
    ) -> Result<Vec<PeerId>, OpenError> {
        if copies.is_empty() {
            return Ok(located.peers.clone());
        }
        let block = located.block;
        let Some(forgetful) = self.forgetful(located).await else {
            return Ok(located.peers.clone());
        };
        let reliable = copies.iter().filter(|(peer, _)| !forgetful.contains(peer));
        let reliable: Vec<_> = reliable.map(|(_, copy)| copy.as_ref()).collect();
        if is_end_known(block, epoch, &reliable, length) {
            return Ok(Vec::new());
        }
        if self.may_cut(block).await {
            tracing::warn!(%block, length, "the end of the log is in doubt, and an operator has cut it");
            return Ok(Vec::new());
        }
        let given_up = Registered::query(self.cluster, self.volume).await.given_up;
        let is_late = |peer: &PeerId| !copies.contains_key(peer) && !given_up.contains(peer);
        let late: Vec<PeerId> = located.peers.iter().copied().filter(is_late).collect();
        if late.is_empty() && reliable.is_empty() {
            self.accept_past()?;
        } else if late.is_empty() {
            tracing::warn!(%block, length, "the log ends with an unreadable record, and there is no other copy");
            if reliable.iter().flatten().any(|copy| is_damaged(block, copy)) {
                in_time(self.deadline, self.cluster.report_cut_log()).await?;
            }
        } else {
            self.report_damage(block, copies);
        }
        Ok(late)
    }

    /// Asks the metadata, because the operator may decide while this recovery waits.
    async fn may_cut(&self, block: BlockRef) -> bool {
        let now = self.cluster.view.service().volume_by_id(self.volume.id).await;
        now.ok().flatten().is_some_and(|(_, volume)| volume.may_cut_log_in(&block))
    }

    /// Reports damaged sealed copies. The census does not read copies that their peers consider intact, so it would not
    /// show why the recovery waits.
    fn report_damage(&self, block: BlockRef, copies: &Copies) {
        for (peer, copy) in copies {
            if copy.as_ref().is_some_and(|it| it.state.seal().is_some() && is_damaged(block, it)) {
                self.cluster.pool.report_corrupt(*peer, block);
            }
        }
    }

    /// Accepts the end of the log from peers that have gone back in time. Maintenance must not, as the newer disks may
    /// return.
    fn accept_past(&self) -> Result<(), OpenError> {
        if self.is_maintenance {
            return Err(OpenError::WentBack { name: self.volume.name.clone() });
        }
        tracing::warn!(
            volume = %self.volume.name,
            "only peers that have gone back in time have the end of the log; later writes are lost"
        );
        Ok(())
    }

    /// The peers that may have forgotten writes to a block. `None` if the metadata does not answer. A peer serves its
    /// copies only once the metadata knows whether it went back in time, so call this after fetching them.
    async fn forgetful(&self, located: &Located) -> Option<Vec<PeerId>> {
        let window = &self.volume.windows[located.log_block.window];
        let mut peers = self.cluster.view.service().peers().await.ok()?;
        peers.retain(|peer| peer.may_have_forgotten(window) && !is_planted(InjectedBug::WentBack));
        Some(peers.iter().map(|peer| peer.id).collect())
    }

    /// Seals a complete block on its peers. If these are too few for a flush, others get it too: the next flush covers it.
    async fn seal(&self, found: Found, seal: Seal) -> Result<(), OpenError> {
        let data = found.bytes.slice(..seal.length as usize);
        let Found { block, peers, .. } = found;
        let content =
            BlockContent { block, peers: peers.clone(), seal, data: vec![Part::Bytes(data)] };
        let failed = self.cluster.seal_on(&content, &peers).await?;
        let sealed: Vec<_> = peers.iter().copied().filter(|it| !failed.contains(it)).collect();
        if peers.is_empty() || self.cluster.are_enough(&sealed).await {
            return Ok(());
        }
        match in_time(self.deadline, self.cluster.store_block(&content, &mut BTreeSet::new())).await
        {
            Err(OpenError::TimedOut) if !failed.is_empty() => {
                Err(Error::Read { block, source: PoolError::Unavailable { block, silent: failed } }
                    .into())
            }
            stored => stored.map(drop),
        }
    }

    /// Waits before the next attempt; after the deadline returns `error`.
    async fn wait(&self, error: OpenError) -> Result<(), OpenError> {
        if Instant::now() >= self.deadline {
            return Err(error);
        }
        tracing::warn!(volume = %self.volume.name, %error, "recovery cannot continue yet; retrying");
        self.pace.wait_for_all(true);
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }
}

/// Adds a complete block to the map and returns its seal.
fn replay_block(found: &Found, map: &mut Map, time: &mut Option<Timekeeper>) -> Seal {
    time.iter_mut().for_each(|time| time.pass(&found.records.headers));
    let seal = Seal::of(&found.bytes[..found.records.length as usize]);
    let number = map.table.add(found.block.inode, found.block.index);
    map.table.sealed(number, seal);
    found.records.headers.iter().for_each(|it| map.set_record(number, it.first(), &it.extents));
    seal
}
