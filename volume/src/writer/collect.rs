//! Garbage collection: reads victims and copies their live pages to the end of the log.
//!
//! A copy is an ordinary record. The check that the map still points at the original, the write of
//! the record and the update of the map are one step, so a copy never replaces newer data of a
//! client. A copy does not change the volume's content, so a recovery finds the same data with or
//! without it.
//!
//! Short blocks, which checkpoints leave, are merged in the same way. That is also done before a volume
//! is closed if there are many, as some volumes are never open for long.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use torus_blockstore::{BlockRef, ByteRange, PeerId, PoolError, Space};
use torus_metadata_core::{Snapshot, Volume, VolumeFormat};

use super::copies::Frames;
use super::event::Victim;
use super::{Event, Writer};
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::garbage::{GarbageLimit, Survey, has_excess_garbage, spare_garbage};
use crate::moment::Moment;
use crate::record::{ExtentKind, Header};
use crate::recovery::whole_records;
use crate::status::Status;
use crate::table::MERGED_AT_ONCE;

/// Concurrent victims while clients are busy, and while they are idle or space is short.
const VICTIMS_WHEN_BUSY: usize = 1;
const VICTIMS_WHEN_IDLE: usize = 4;
/// Clients count as idle after this long without a request.
const IDLE: Duration = Duration::from_millis(200);
/// A victim that takes longer to read shows a slow link or disk. Unless it is needed soon, the next one then waits for this
/// many times as long. The copies of three peers take more of the link than the read.
const SLOW_READ: Duration = Duration::from_millis(20);
const REST_FACTOR: u32 = 10;
const REST_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Collector {
    /// Blocks to copy, best first. Their numbers may be reused before their turn.
    victims: VecDeque<(u32, BlockRef)>,
    /// Victims that are being read or compressed.
    reading: usize,
    /// Victims that were read and wait for the map or the log.
    read: VecDeque<Victim>,
    /// Blocks that cannot be read, or have less data than the table says.
    skipped: BTreeSet<BlockRef>,
    /// Bytes of log when the last survey found no victims; `None` if the next survey need not wait.
    found_nothing_at: Option<u64>,
    last_request: Option<Instant>,
    /// Whether short blocks were counted since the last checkpoint or tick.
    has_counted_short: bool,
    /// Whether the volume is being closed when the chosen blocks are copied.
    is_last: bool,
    /// Whether garbage grows faster than one victim at a time frees it.
    is_behind: bool,
    /// The surveys that must find nothing before the next pause, the last one first.
    surveys: Vec<Survey>,
    pub(super) is_yielding: bool,
    /// The rests after slow victims that are not over.
    pub(super) rests: usize,
    /// Whether peers compact the blocks of snapshots. To copy them here would store them twice, and look like a change.
    leaves_pinned: bool,
    /// Otherwise: the newest snapshot that is not rotated, if there is a rotated one.
    lasting: Option<Option<Moment>>,
}

impl Collector {
    pub(super) fn is_busy(&self) -> bool {
        self.reading > 0 || self.is_merging()
    }

    /// Whether short blocks are being merged before the volume is closed.
    pub(super) fn is_merging(&self) -> bool {
        self.is_last && self.has_victims()
    }

    pub(super) fn has_victims(&self) -> bool {
        self.reading > 0 || !self.victims.is_empty() || !self.read.is_empty()
    }

    pub(super) fn note_requests(&mut self) {
        self.last_request = Some(Instant::now());
    }

    /// Snapshots or the map changed, so a new survey may find victims.
    pub(super) fn map_changed(&mut self) {
        self.found_nothing_at = None;
    }

    pub(super) fn metadata_changed(&mut self, volume: &Volume) {
        self.leaves_pinned = volume.format == VolumeFormat::New;
        let lasting = volume
            .snapshots
            .iter()
            .rfind(|it| !it.is_rotated())
            .map(|it| Moment::of(volume.id, it));
        self.lasting = (!self.leaves_pinned && volume.snapshots.iter().any(Snapshot::is_rotated))
            .then_some(lasting);
    }

    /// Retries blocks that could not be read.
    pub(super) fn tick(&mut self) {
        self.skipped.clear();
        self.has_counted_short = false;
    }

    /// A checkpoint may have left a short block.
    pub(super) fn checkpoint_stored(&mut self) {
        self.has_counted_short = false;
    }

    fn is_idle(&self) -> bool {
        self.is_quiet_for(IDLE)
    }

    pub(super) fn is_quiet_for(&self, time: Duration) -> bool {
        self.last_request.is_none_or(|last| last.elapsed() >= time)
    }
}

impl Writer {
    pub(super) fn collect_garbage(&mut self) {
        let is_over = self.closing.is_some() && !self.collector.is_last;
        if is_over || self.checkpoints.is_map_ahead || self.windows.is_moving() {
            return;
        }
        self.copy_victims();
        let space = self.space();
        let to_free = self.missing_space(space);
        let is_choosing = self.collector.victims.is_empty() && self.collector.reading == 0;
        if is_choosing && self.closing.is_none() {
            self.choose_victims(space, to_free);
        }
        let is_pressing = self.collector.is_behind || to_free > space.wanted / 2;
        let alone = self.collector.is_idle() || is_pressing;
        let most = if alone { VICTIMS_WHEN_IDLE } else { VICTIMS_WHEN_BUSY };
        let can_wait = !is_pressing
            && to_free == 0
            && self.closing.is_none()
            && self.tasks.flattening.is_empty();
        if can_wait && self.collector.rests > 0 {
            return;
        }
        while self.collector.reading + self.collector.read.len() < most
            && self.has_room_for_victim()
            && let Some((number, block)) = self.collector.victims.pop_front()
        {
            self.read_victim(number, block);
        }
    }

    /// The volume is being closed. Chooses the short blocks if there are many; nothing else is copied.
    pub(super) fn collect_last(&mut self) {
        self.collector.victims.clear();
        self.collector.read.clear();
        if self.stopped.is_none() && !self.history.keeps_log() {
            let space = self.space();
            let short = self.short_blocks(self.missing_space(space));
            self.collector.is_last = short.len() >= 2 * MERGED_AT_ONCE;
            self.collector.victims.extend(short.into_iter().filter(|_| self.collector.is_last));
        }
    }

    /// Bytes to free until the cluster is no longer nearly full.
    fn missing_space(&self, space: Space) -> u64 {
        space.wanted.saturating_sub(space.free.saturating_add(self.dead_bytes()))
    }

    /// Bytes of the dead blocks that the peers still report as used.
    fn dead_bytes(&self) -> u64 {
        let dead = self.map.table.own_dead() + self.reclaimer.pending_blocks();
        dead * u64::from(self.cluster.identity.block_size)
    }

    fn has_room_for_victim(&self) -> bool {
        let open = (self.collector.reading + self.collector.read.len()) as u64;
        let taken = || self.dead_bytes() + open * u64::from(self.cluster.identity.block_size);
        !self.admission.space.cools_early
            || self.closing.is_some()
            || taken() < self.admission.space.for_cold_victims(Instant::now())
    }

    /// Bytes that the volume's own blocks take, without dead ones, and how many of them the mapped pages take.
    fn stored_and_live(&self) -> (u64, u64) {
        let totals = self.map.table.totals();
        let blocks = totals.own_blocks.saturating_sub(self.map.table.own_dead());
        let stored = blocks * u64::from(self.cluster.identity.block_size);
        (stored, totals.live_bytes())
    }

    /// Whether there is more garbage than is allowed on full peers. Copying frees only whole blocks.
    pub(super) fn has_garbage(&self) -> bool {
        let (stored, live) = self.stored_and_live();
        let block_size = u64::from(self.cluster.identity.block_size);
        has_excess_garbage(live, stored.saturating_sub(live) / block_size * block_size)
    }

    /// The short blocks that can be merged. Those that a snapshot needs too are freed only when it is
    /// deleted, so they are left alone while space is missing, or if peers compact them.
    fn short_blocks(&self, to_free: u64) -> Vec<(u32, BlockRef)> {
        let pinned =
            self.reclaimer.pinned().filter(|_| to_free > 0 || self.collector.leaves_pinned);
        let skipped = &self.collector.skipped;
        let is_free = |block: &BlockRef| {
            !skipped.contains(block) && !pinned.is_some_and(|it| it.follows(*block))
        };
        self.map.table.short_blocks().filter(|(_, block)| is_free(block)).collect()
    }

    fn choose_victims(&mut self, space: Space, to_free: u64) {
        let has_foreign = self.map.table.totals().foreign_pages > 0;
        if !self.tasks.flattening.is_empty() && has_foreign {
            // The sources of a forwarding cannot be read.
            if self.next_forwarding().is_none() && self.map.request_table() {
                let (table, skipped) = (&self.map.table, &self.collector.skipped);
                let foreign = table.iter().filter(|(_, entry)| !table.is_own(entry));
                let blocks = foreign.map(|(number, entry)| (number, entry.block));
                self.collector.victims =
                    blocks.filter(|(_, block)| !skipped.contains(block)).collect();
            }
            return;
        }
        if self.history.keeps_log() {
            return self.collector.surveys.clear();
        }
        if !self.collector.surveys.is_empty() {
            return self.continue_survey();
        }
        if !std::mem::replace(&mut self.collector.has_counted_short, true) {
            let short = self.short_blocks(to_free);
            if short.len() >= MERGED_AT_ONCE {
                self.collector.victims = short.into();
                return;
            }
        }
        let (stored, live) = self.stored_and_live();
        let (written, least) = (self.log.written(), self.least_garbage());
        let pause = (least / 2).max(stored / 1024);
        // Putting a range in order makes whole blocks dead.
        let is_paused = self.collector.found_nothing_at.is_some_and(|at| written < at + pause)
            || (to_free == 0 && self.is_ordering());
        let mut limit = GarbageLimit { least, to_free, spare: spare_garbage(live, space) };
        let garbage = stored.saturating_sub(live);
        let tolerated = limit.allowed(live, garbage) + limit.allowed(live, u64::MAX) / 8;
        self.collector.is_behind = garbage > tolerated;
        if self.collector.is_idle() {
            limit.spare = 0;
        }
        if garbage <= limit.allowed(live, garbage) || is_paused || !self.map.request_table() {
            return;
        }
        let end = (
            self.cluster.identity.inode,
            self.log.end().map_or_else(Default::default, |end| end.0),
        );
        let block_size = self.cluster.identity.block_size;
        // With a schedule there is always a new snapshot, so old blocks would never be collected. Their copies
        // take space until the snapshots are replaced, so half of them may be garbage.
        let lasting = self.collector.lasting.filter(|_| to_free == 0);
        let of_rotated = lasting.map(|it| {
            Survey::new(block_size, it, end, GarbageLimit { spare: live * 2 / 3, ..limit })
        });
        let of_head = Survey::new(block_size, self.reclaimer.pinned(), end, limit);
        let cold = self.cluster.immovable_before();
        let surveys = of_rotated.into_iter().chain([of_head]);
        self.collector.surveys.extend(surveys.map(|it| it.without_cold(cold)));
        self.continue_survey();
    }

    /// Takes steps until one is not the last of its survey.
    fn continue_survey(&mut self) {
        while let Some(mut survey) = self.collector.surveys.pop() {
            if !survey.step(&self.map.table) {
                self.collector.surveys.push(survey);
                if !std::mem::replace(&mut self.collector.is_yielding, true) {
                    self.start(tokio::task::yield_now(), |()| Event::SurveyDue);
                }
                return;
            }
            let blocks = survey
                .victims()
                .into_iter()
                .filter_map(|number| Some((number, self.map.table.get(number)?.block)));
            self.collector.victims =
                blocks.filter(|(_, block)| !self.collector.skipped.contains(block)).collect();
            if !self.collector.victims.is_empty() {
                self.collector.surveys.clear();
            }
        }
        self.collector.found_nothing_at =
            self.collector.victims.is_empty().then_some(self.log.written());
    }

    /// Whether the block is left to the peers, although it may have been chosen before the newest snapshot.
    fn is_left(&self, block: BlockRef) -> bool {
        let is_pinned = self.reclaimer.pinned().is_some_and(|it| it.follows(block));
        let is_left = (self.collector.leaves_pinned && is_pinned) || self.history.keeps_log();
        is_left && block.volume == self.cluster.identity.volume
    }

    /// Garbage that is always allowed, in bytes: half a window of the log. After a survey without
    /// victims, half of this is written before the next one.
    fn least_garbage(&self) -> u64 {
        self.cluster.window_blocks * u64::from(self.cluster.identity.block_size) / 2
    }

    fn read_victim(&mut self, number: u32, block: BlockRef) {
        let entry = self.map.table.get(number);
        let entry = entry.filter(|entry| entry.block == block && entry.live > 0);
        let Some(seal) = entry.and_then(|entry| entry.seal) else {
            return;
        };
        if self.log.is_open_block(block) || self.is_left(block) {
            return;
        }
        self.collector.reading += 1;
        if self.admission.space.cools_early {
            self.admission.space.invest();
        }
        let (cluster, began) = (self.cluster.clone(), Instant::now());
        let read = async move { read_whole(&cluster, block, seal.length).await };
        self.start(read, move |content| {
            Event::VictimRead(Victim { number, block, content, frames: None }, began.elapsed())
        });
    }

    /// A victim `took` so long to read.
    pub(super) fn victim_read(&mut self, victim: Victim, took: Duration) {
        if took > SLOW_READ {
            self.collector.rests += 1;
            self.start(tokio::time::sleep((REST_FACTOR * took).min(REST_MAX)), |()| {
                Event::RestOver
            });
        }
        self.collected(victim);
    }

    pub(super) fn collected(&mut self, victim: Victim) {
        self.collector.reading -= 1;
        if victim.content.is_some() {
            self.collector.read.push_back(victim);
        } else {
            self.collector.skipped.insert(victim.block);
        }
    }

    fn copy_victims(&mut self) {
        while self.can_append()
            && self.log.unacknowledged() < self.flight.limit()
            && self.log.next_block().is_some()
            && let Some(victim) = self.collector.read.pop_front()
        {
            if let Some(waiting) = self.copy_forward(victim) {
                self.collector.read.push_back(waiting);
                return;
            }
        }
    }

    /// Copies the live pages of a victim. Returns the victim if parts of the map must be loaded
    /// first.
    fn copy_forward(&mut self, mut victim: Victim) -> Option<Victim> {
        let Some((headers, bytes)) = &victim.content else { return None };
        let entry = self.map.table.get(victim.number);
        if entry.is_none_or(|entry| entry.block != victim.block) || self.is_left(victim.block) {
            // The block died, or a snapshot was taken, while it was read.
            return None;
        }
        let (live_bytes, mut is_ready) = (entry?.live_bytes(), true);
        for extent in headers.iter().flat_map(|header| &header.extents) {
            if self.paging.error(extent.page, extent.count).is_some() {
                self.collector.skipped.insert(victim.block);
                return None;
            }
            is_ready &=
                extent.kind == ExtentKind::Zero || self.map.ready(extent.page, extent.count);
        }
        if !is_ready {
            return Some(victim);
        }
        // A record may have older versions of a page too.
        let mut originals = BTreeMap::new();
        for header in headers {
            for extent in header.extents.iter().filter(|extent| extent.kind == ExtentKind::Data) {
                let live = self.map.runs_in(header, extent).into_iter().flat_map(StoredRun::pages);
                originals.extend(live.map(|it| (it.page, it)));
            }
        }
        if victim.frames.is_none()
            && Frames::are_needed(originals.values(), self.status.compressor())
        {
            self.collector.reading += 1;
            let compressed =
                victim.compress(originals.into_values().collect(), self.status.clone());
            self.start(compressed, Event::VictimCompressed);
            return None;
        }
        let pages = originals.into_values().map(|it| Some((it, it.in_block(headers, bytes)?)));
        let Some(pages) = pages.collect::<Option<Vec<_>>>() else {
            tracing::warn!(block = %victim.block, "a record cannot be decompressed");
            self.collector.skipped.insert(victim.block);
            return None;
        };
        let is_copied = self.append_copies(&pages, victim.frames.take().unwrap_or_default());
        let left = self.map.table.get(victim.number).map_or(0, |entry| entry.live);
        if is_copied {
            let gain = u64::from(self.cluster.identity.block_size).saturating_sub(live_bytes);
            self.admission.space.earn(gain, Instant::now());
        }
        if is_copied && self.map.has_patches() {
            self.map.table.retire(victim.number);
        } else if is_copied && left > 0 {
            tracing::warn!(
                volume = %self.cluster.identity.volume,
                number = victim.number,
                left,
                "a block has fewer pages than the map refers to"
            );
            self.collector.skipped.insert(victim.block);
        }
        None
    }
}

impl Victim {
    /// Makes the frames for the copies of these pages.
    async fn compress(mut self, pages: Vec<StoredRun>, status: Status) -> Self {
        if let Some((headers, bytes)) = &self.content {
            let pages = pages.into_iter().filter_map(|it| Some((it, it.in_block(headers, bytes)?)));
            self.frames = Some(Frames::of(pages, status.compressor()).await);
        }
        self
    }
}

/// `None` if the block cannot be read now.
pub(crate) async fn read_whole(
    cluster: &Cluster,
    block: BlockRef,
    length: u32,
) -> Option<(Vec<Header>, Bytes)> {
    let read = try_read_whole(cluster, block, length).await;
    read.inspect_err(|error| tracing::info!(%error, "cannot read a block for garbage collection"))
        .ok()
}

/// The whole block and its records, from any peer with an intact copy.
pub(crate) async fn try_read_whole(
    cluster: &Cluster,
    block: BlockRef,
    length: u32,
) -> Result<(Vec<Header>, Bytes), PoolError> {
    let mut avoid: Vec<PeerId> = Vec::new();
    loop {
        let range = vec![ByteRange { offset: 0, length }];
        let (peer, bytes) = cluster.pool.read(block, range, avoid.clone()).await?;
        let records = whole_records(block, &bytes).and_then(|headers| {
            let content = match &cluster.cipher {
                Some(cipher) => cipher.decrypt_block(&headers, &bytes)?,
                None => bytes,
            };
            Some((headers, content))
        });
        if let Some(records) = records {
            return Ok(records);
        }
        tracing::warn!(%peer, %block, "a copy fails its checksum");
        cluster.pool.report_corrupt(peer, block);
        avoid.push(peer);
    }
}
