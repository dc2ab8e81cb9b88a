//! Garbage collection: reads victims and copies their live pages to the end of the log.
//!
//! A copy is an ordinary record. The check that the map still points at the original, the write of
//! the record and the update of the map are one step, so a copy never replaces newer data of a
//! client. A copy does not change the volume's content, so a recovery finds the same data with or
//! without it.
//!
//! Where it can, the writer reads only the headers of a victim, and the peers [gather](crate::log) its pages.
//!
//! Short blocks, which checkpoints leave, are merged in the same way. That is also done before a volume
//! is closed if there are many, as some volumes are never open for long.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::{BlockRef, Space};
use torus_metadata_core::{Snapshot, Volume, VolumeFormat};

use super::context::Context;
use super::copies::{append_copies, gather_copies};
use super::event::{Event, Pages, Victim};
use super::pace::Collection;
use super::paging::Paging;
use super::space::FreeSpace;
use crate::compression::Frames;
use crate::extent::StoredRun;
use crate::garbage::{GarbageLimit, Survey, has_excess_garbage, spare_garbage};
use crate::log::Sourced;
use crate::read::{read_outline, read_whole};
use crate::record::{ExtentKind, Header};
use crate::snapshot_position::SnapshotPosition;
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

/// What the collector needs to know of other parts.
#[derive(Clone, Copy)]
pub(super) struct Inputs {
    /// The newest snapshot. Any block before it may be needed.
    pub(super) pinned: Option<SnapshotPosition>,
    /// The number of blocks that a checkpoint has dropped, and whose deletion has not ended.
    pub(super) undeleted_blocks: u64,
    /// The same, and those that the peers may still report as used.
    pub(super) pending_blocks: u64,
    /// Whether a history keeps the log, so that copies would free nothing.
    pub(super) keeps_log: bool,
    pub(super) is_closing: bool,
    /// Whether scanned pages are being put in order, which makes whole blocks dead.
    pub(super) is_ordering: bool,
    pub(super) is_flattening: bool,
    /// Whether the flattening waits for a forwarding, whose sources cannot be read.
    pub(super) awaits_adoption: bool,
}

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
    /// Whether short blocks were counted since the last checkpoint or tick.
    has_counted_short: bool,
    /// Whether the chosen blocks are copied before the volume is closed.
    is_last: bool,
    /// Whether garbage grows faster than one victim at a time frees it.
    is_behind: bool,
    /// The surveys that must find nothing before the next pause, the last one first.
    surveys: Vec<Survey>,
    /// The number of pauses after slow victims that are still running.
    rests: usize,
    /// Whether peers compact the blocks of snapshots. To copy them here would store them twice, and look like a change.
    leaves_pinned: bool,
    /// Set if the writer does that itself, and a snapshot is rotated: the newest one that is not rotated.
    lasting: Option<Option<SnapshotPosition>>,
}

impl Collector {
    pub(super) fn is_busy(&self) -> bool {
        self.reading > 0 || self.is_merging()
    }

    /// Whether short blocks are being merged before the volume is closed.
    pub(super) fn is_merging(&self) -> bool {
        self.is_last && self.has_victims()
    }

    pub(super) fn merges_before_close(&self) -> bool {
        self.is_last
    }

    pub(super) fn has_read_victims(&self) -> bool {
        !self.read.is_empty()
    }

    pub(super) fn has_victims(&self) -> bool {
        self.reading > 0 || !self.victims.is_empty() || !self.read.is_empty()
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
            .map(|it| SnapshotPosition::of(volume.id, it));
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

    /// The volume is being closed. Chooses the short blocks if there are many; nothing else is copied.
    pub(super) fn close(&mut self, cx: &Context, space: Space, inputs: Inputs) {
        self.victims.clear();
        self.read.clear();
        if !inputs.keeps_log {
            let short = self.short_blocks(cx, inputs, missing_space(cx, space, inputs));
            self.is_last = short.len() >= 2 * MERGED_AT_ONCE;
            self.victims.extend(short.into_iter().filter(|_| self.is_last));
        }
    }

    /// Chooses victims if there are none, and starts reading the next ones.
    pub(super) fn read_victims(&mut self, cx: &mut Context, space: &mut FreeSpace, inputs: Inputs) {
        let to_free = missing_space(cx, space.newest(), inputs);
        if self.victims.is_empty() && self.reading == 0 && !inputs.is_closing {
            self.choose_victims(cx, space.newest(), inputs, to_free);
        }
        let collection = Collection {
            is_running: self.has_victims() || !self.surveys.is_empty(),
            is_cold: space.cools_early(),
            missing: to_free,
            dead: cx.map.table.own_deaths() * u64::from(cx.block_size()),
            copied: cx.map.written.copied,
        };
        space.pace.update(collection, space.newest(), Instant::now());
        if self.victims.is_empty() {
            return;
        }
        let is_pressing =
            self.is_behind || space.pace.is_slowed() || to_free > space.newest().wanted / 2;
        let is_unhindered = is_pressing || cx.is_quiet_for(IDLE);
        let most = if is_unhindered { VICTIMS_WHEN_IDLE } else { VICTIMS_WHEN_BUSY };
        let can_wait = !is_pressing && to_free == 0 && !inputs.is_closing && !inputs.is_flattening;
        if can_wait && self.rests > 0 {
            return;
        }
        while self.reading + self.read.len() < most
            && self.has_room_for_victim(cx, space, inputs)
            && let Some((number, block)) = self.victims.pop_front()
        {
            self.read_victim(cx, space, inputs, number, block);
        }
    }

    fn has_room_for_victim(&self, cx: &Context, space: &FreeSpace, inputs: Inputs) -> bool {
        let open = (self.reading + self.read.len()) as u64 * u64::from(cx.block_size());
        if inputs.is_closing {
            true
        } else if space.cools_early() {
            dead_bytes(cx, inputs.pending_blocks) + open < space.for_cold_victims(Instant::now())
        } else {
            // While dead blocks are about to be freed, the last free space is for the writes that go on meanwhile.
            inputs.undeleted_blocks == 0 || space.newest().free > space.pace.allowance() + open
        }
    }

    /// Whether there is more garbage than is allowed on full peers. Copying frees only whole blocks.
    pub(super) fn has_garbage(&self, cx: &Context) -> bool {
        let (stored, live) = stored_and_live(cx);
        let block_size = u64::from(cx.block_size());
        has_excess_garbage(live, stored.saturating_sub(live) / block_size * block_size)
    }

    /// The short blocks that can be merged. Those that a snapshot needs too are freed only when it is
    /// deleted, so they are left alone while space is missing, or if peers compact them.
    fn short_blocks(&self, cx: &Context, inputs: Inputs, to_free: u64) -> Vec<(u32, BlockRef)> {
        let pinned = inputs.pinned.filter(|_| to_free > 0 || self.leaves_pinned);
        let skipped = &self.skipped;
        let is_free = |block: &BlockRef| {
            !skipped.contains(block) && !pinned.is_some_and(|it| it.follows(*block))
        };
        cx.map.table.short_blocks().filter(|(_, block)| is_free(block)).collect()
    }

    fn choose_victims(&mut self, cx: &mut Context, space: Space, inputs: Inputs, to_free: u64) {
        let has_foreign = cx.map.table.totals().foreign_pages > 0;
        if inputs.is_flattening && has_foreign {
            if !inputs.awaits_adoption && cx.map.request_table() {
                let table = &cx.map.table;
                let foreign = table.iter().filter(|(_, entry)| !table.is_own(entry));
                let blocks = foreign.map(|(number, entry)| (number, entry.block));
                self.victims = blocks.filter(|(_, block)| !self.skipped.contains(block)).collect();
            }
            return;
        }
        if inputs.keeps_log {
            return self.surveys.clear();
        }
        if !self.surveys.is_empty() {
            return self.continue_survey(cx);
        }
        if !std::mem::replace(&mut self.has_counted_short, true) {
            let short = self.short_blocks(cx, inputs, to_free);
            if short.len() >= MERGED_AT_ONCE {
                self.victims = short.into();
                return;
            }
        }
        let (stored, live) = stored_and_live(cx);
        let written = cx.log.written();
        // Half a window of garbage is always allowed.
        let least = cx.cluster.window_blocks * u64::from(cx.block_size()) / 2;
        let pause = (least / 2).max(stored / 1024);
        let is_paused = self.found_nothing_at.is_some_and(|at| written < at + pause)
            || (to_free == 0 && inputs.is_ordering);
        let mut limit = GarbageLimit { least, to_free, spare: spare_garbage(live, space) };
        let garbage = stored.saturating_sub(live);
        let tolerated = limit.allowed(live, garbage) + limit.allowed(live, u64::MAX) / 8;
        self.is_behind = garbage > tolerated;
        if cx.is_quiet_for(IDLE) {
            limit.spare = 0;
        }
        if garbage <= limit.allowed(live, garbage) || is_paused || !cx.map.request_table() {
            return;
        }
        let end =
            (cx.cluster.identity.inode, cx.log.end().map_or_else(Default::default, |end| end.0));
        let block_size = cx.block_size();
        // With a schedule there is always a new snapshot, so old blocks would never be collected. Their copies
        // take space until the snapshots are replaced, so half of them may be garbage.
        let lasting = self.lasting.filter(|_| to_free == 0);
        let of_rotated = lasting.map(|lasting| {
            Survey::new(block_size, lasting, end, GarbageLimit { spare: live * 2 / 3, ..limit })
        });
        let of_head = Survey::new(block_size, inputs.pinned, end, limit);
        let cold = cx.cluster.immovable_before();
        let surveys = of_rotated.into_iter().chain([of_head]);
        self.surveys.extend(surveys.map(|it| it.without_cold(cold)));
        self.continue_survey(cx);
    }

    /// Takes one step of a survey. If that ends it without victims, the next survey follows at once.
    fn continue_survey(&mut self, cx: &mut Context) {
        while let Some(mut survey) = self.surveys.pop() {
            if !survey.step(&cx.map.table) {
                self.surveys.push(survey);
                return cx.operations.wake_soon(Event::SurveyDue);
            }
            let blocks = survey
                .victims()
                .into_iter()
                .filter_map(|number| Some((number, cx.map.table.get(number)?.block)));
            self.victims = blocks.filter(|(_, block)| !self.skipped.contains(block)).collect();
            if !self.victims.is_empty() {
                self.surveys.clear();
            }
        }
        self.found_nothing_at = self.victims.is_empty().then_some(cx.log.written());
    }

    /// Whether the block is left to the peers, although it may have been chosen before the newest snapshot.
    fn is_left(&self, cx: &Context, inputs: Inputs, block: BlockRef) -> bool {
        let is_pinned = inputs.pinned.is_some_and(|it| it.follows(block));
        let is_left = (self.leaves_pinned && is_pinned) || inputs.keeps_log;
        is_left && block.volume == cx.volume()
    }

    fn read_victim(
        &mut self,
        cx: &Context,
        space: &mut FreeSpace,
        inputs: Inputs,
        number: u32,
        block: BlockRef,
    ) {
        let entry = cx.map.table.get(number);
        let entry = entry.filter(|entry| entry.block == block && entry.live > 0);
        let Some(seal) = entry.and_then(|entry| entry.seal) else {
            return;
        };
        if cx.log.is_open_block(block) || self.is_left(cx, inputs, block) {
            return;
        }
        self.reading += 1;
        if space.cools_early() {
            space.invest();
        }
        let cluster = cx.cluster.clone();
        let began = Instant::now();
        // The originals of another volume's pages may be compacted or deleted before the copies are sealed.
        let may_gather = cx.may_gather() && block.volume == cx.volume();
        let read = async move {
            if may_gather && let Some((headers, holder)) = read_outline(&cluster, block, seal).await
            {
                return Some((headers, Pages::With(holder)));
            }
            let (headers, bytes) = read_whole(&cluster, block, seal.length).await?;
            Some((headers, Pages::Here(bytes)))
        };
        cx.operations.start(read, move |content| {
            Event::VictimRead(Victim { number, block, content, frames: None }, began.elapsed())
        });
    }

    /// A victim `took` so long to read.
    pub(super) fn victim_read(&mut self, cx: &Context, victim: Victim, took: Duration) {
        if took > SLOW_READ {
            self.rests += 1;
            cx.operations.start(tokio::time::sleep((REST_FACTOR * took).min(REST_MAX)), |()| {
                Event::RestOver
            });
        }
        self.victim_ready(victim);
    }

    /// A victim was read or compressed.
    pub(super) fn victim_ready(&mut self, victim: Victim) {
        self.reading -= 1;
        if victim.content.is_some() {
            self.read.push_back(victim);
        } else {
            self.skipped.insert(victim.block);
        }
    }

    pub(super) fn rest_over(&mut self) {
        self.rests -= 1;
    }

    /// Copies the next victim that was read, if the log has room. Returns whether it is done with that one.
    pub(super) fn copy_next(&mut self, cx: &mut Context, paging: &Paging, inputs: Inputs) -> bool {
        let has_room = match self.read.front() {
            Some(Victim { content: Some((_, Pages::With(_))), .. }) => cx.has_room_to_gather(),
            _ => cx.has_room_in_flight(),
        };
        let has_room = has_room && cx.log.next_block().is_some();
        let Some(victim) = has_room.then(|| self.read.pop_front()).flatten() else { return false };
        let Some(waiting) = self.copy(cx, paging, inputs, victim) else { return true };
        self.read.push_back(waiting);
        false
    }

    /// Copies the live pages of a victim. Returns the victim if parts of the map must be loaded
    /// first.
    fn copy(
        &mut self,
        cx: &mut Context,
        paging: &Paging,
        inputs: Inputs,
        mut victim: Victim,
    ) -> Option<Victim> {
        let Some((headers, pages)) = &victim.content else { return None };
        let entry = cx.map.table.get(victim.number);
        if entry.is_none_or(|entry| entry.block != victim.block)
            || self.is_left(cx, inputs, victim.block)
        {
            // The block died, or a snapshot was taken, while it was read.
            return None;
        }
        let mut is_ready = true;
        for extent in headers.iter().flat_map(|header| &header.extents) {
            if paging.error(extent.page, extent.count).is_some() {
                self.skipped.insert(victim.block);
                return None;
            }
            is_ready &= extent.kind == ExtentKind::Zero || cx.map.ready(extent.page, extent.count);
        }
        if !is_ready {
            return Some(victim);
        }
        let originals = live_pages(cx, headers);
        let runs = || originals.iter().map(|(run, _)| *run);
        let is_copied = match pages {
            Pages::With(holder) if cx.may_gather() => gather_copies(cx, &originals, *holder),
            Pages::With(_) => {
                self.victims.push_front((victim.number, victim.block));
                return None;
            }
            Pages::Here(_)
                if victim.frames.is_none()
                    && Frames::are_needed(
                        originals.iter().map(|it| &it.0),
                        cx.status.compressor(),
                    ) =>
            {
                self.reading += 1;
                let compressed = victim.compress(runs().collect(), cx.status.clone());
                cx.operations.start(compressed, Event::VictimCompressed);
                return None;
            }
            Pages::Here(bytes) => {
                let pages = runs().map(|it| Some((it, it.in_block(headers, bytes)?)));
                let Some(pages) = pages.collect::<Option<Vec<_>>>() else {
                    tracing::warn!(block = %victim.block, "a record cannot be decompressed");
                    self.skipped.insert(victim.block);
                    return None;
                };
                append_copies(cx, &pages, victim.frames.take().unwrap_or_default())
            }
        };
        let left = cx.map.table.get(victim.number).map_or(0, |entry| entry.live);
        if is_copied && cx.map.has_patches() {
            cx.map.table.retire(victim.number);
        } else if is_copied && left > 0 {
            tracing::warn!(
                volume = %cx.volume(),
                number = victim.number,
                left,
                "a block has fewer pages than the map refers to"
            );
            self.skipped.insert(victim.block);
        }
        None
    }
}

/// The pages of these records that the map still names, in the order of the volume, each with its CRC.
fn live_pages(cx: &Context, headers: &[Header]) -> Vec<Sourced> {
    // A record may have older versions of a page too.
    let mut pages = BTreeMap::new();
    for header in headers {
        let with_crc =
            |it: StoredRun| Some((it.page, (it, *header.page_crcs.get(it.index_in(header)?)?)));
        for extent in header.extents.iter().filter(|extent| extent.kind == ExtentKind::Data) {
            let live = cx.map.runs_in(header, extent).into_iter().flat_map(StoredRun::pages);
            pages.extend(live.filter_map(with_crc));
        }
    }
    pages.into_values().collect()
}

/// Bytes to free until the cluster is no longer nearly full.
fn missing_space(cx: &Context, space: Space, inputs: Inputs) -> u64 {
    space.wanted.saturating_sub(space.free.saturating_add(dead_bytes(cx, inputs.undeleted_blocks)))
}

/// Bytes of the dead blocks in the table, and of so many `dropped` ones.
fn dead_bytes(cx: &Context, dropped: u64) -> u64 {
    (cx.map.table.own_dead() + dropped) * u64::from(cx.block_size())
}

/// Bytes that the volume's own blocks take, without dead ones, and how many of them the mapped pages take.
fn stored_and_live(cx: &Context) -> (u64, u64) {
    let totals = cx.map.table.totals();
    let blocks = totals.own_blocks.saturating_sub(cx.map.table.own_dead());
    (blocks * u64::from(cx.block_size()), totals.live_bytes())
}

impl Victim {
    /// Makes the frames for the copies of these pages.
    async fn compress(mut self, pages: Vec<StoredRun>, status: Status) -> Self {
        if let Some((headers, Pages::Here(bytes))) = &self.content {
            let pages = pages.into_iter().filter_map(|it| Some((it, it.in_block(headers, bytes)?)));
            self.frames = Some(Frames::of(pages, status.compressor()).await);
        }
        self
    }
}
