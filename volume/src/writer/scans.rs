//! Helps clients that read in sequence: reads ahead of small requests, and puts what they have read in order while they are
//! quiet. Like garbage collection, that leaves the pages of snapshots to the peers.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::context::Context;
use super::copies::append_copies;
use super::event::{Event, EventKind};
use super::lookup::Lookup;
use super::paging::Paging;
use super::reclaim::Reclaimer;
use crate::compression::{Frames, Original};
use crate::extent::StoredRun;
use crate::overlay::Overlay;
use crate::planted::{InjectedBug, is_planted};
use crate::read::{Piece, read_runs};
use crate::record::PAGE;

/// Pages that are read ahead, or put in order, at once.
const CHUNK: u32 = 256;
/// Reads are a scan when this many pages follow each other.
const SCAN_PAGES: u64 = 64;
/// Larger requests get no read-ahead: they are not cached.
const SMALL: u32 = 16;
/// Chunks that are remembered: 64 GiB.
const SCANNED_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct Scans {
    /// The pages that were last read in sequence, and the end of what was read ahead of them.
    sequence: std::ops::Range<u64>,
    ahead: u64,
    /// The chunks that were read in sequence, and may be worth putting in order.
    scanned: BTreeSet<u64>,
}

impl Scans {
    /// Takes note of a read. Returns whether it is a part of a scan.
    pub(super) fn note_read(&mut self, page: u64, count: u32) -> bool {
        let end = page + u64::from(count);
        if page != self.sequence.end {
            self.sequence.start = page;
            self.ahead = 0;
        }
        self.sequence.end = end;
        let is_scan = end - self.sequence.start >= SCAN_PAGES;
        if is_scan && self.scanned.len() < SCANNED_MAX {
            self.scanned.extend(page / u64::from(CHUNK)..end.div_ceil(CHUNK.into()));
        }
        is_scan
    }

    /// Reads the chunk after a scan into the cache, if its last request had only a few pages (`count`).
    pub(super) fn read_ahead(
        &mut self,
        cx: &mut Context,
        writes: &Overlay,
        reclaimer: &Reclaimer,
        count: u32,
    ) {
        let from = self.ahead.max(self.sequence.end);
        let is_due = count < SMALL
            && !cx.operations.is_running(EventKind::ReadAhead)
            && from < self.sequence.end + u64::from(CHUNK)
            && cx.cluster.cache.has_memory();
        if is_due && cx.map.ready(from, CHUNK) {
            self.ahead = from + u64::from(CHUNK);
            let pieces = Lookup::new(cx, writes).pieces(from, CHUNK);
            let runs: Vec<_> = pieces.iter().filter_map(Piece::stored).collect();
            let cluster = cx.cluster.clone();
            let reader = reclaimer.reader();
            let read = async move {
                // The client gets an error when it reads that itself.
                for (run, content) in read_runs(&cluster, &runs).await.unwrap_or_default() {
                    run.pages()
                        .zip(content.chunks(PAGE as usize))
                        .for_each(|(page, it)| cluster.cache.put(page, it));
                }
                drop(reader);
            };
            cx.operations.start_exclusive(EventKind::ReadAhead, read, |()| Event::ReadAhead);
        }
    }

    pub(super) fn is_ordering(&self, cx: &Context) -> bool {
        !self.scanned.is_empty() && cx.is_quiet_for(cx.options.aging.quiet_time)
    }

    /// Whether it is time to [read a chunk](Self::read_chunk).
    pub(super) fn wants_chunk(&self, cx: &Context) -> bool {
        !cx.operations.is_running(EventKind::ChunkRead) && self.is_ordering(cx)
    }

    pub(super) fn give_up_ordering(&mut self) {
        self.scanned.clear();
    }

    /// Reads the next chunk if it is scattered.
    pub(super) fn read_chunk(&mut self, cx: &mut Context, paging: &Paging, reclaimer: &Reclaimer) {
        let Some(&chunk) = self.scanned.first() else { return };
        let page = chunk * u64::from(CHUNK);
        if paging.error(page, CHUNK).is_some() {
            return self.give_up_ordering();
        }
        if !cx.map.ready(page, CHUNK) {
            return;
        }
        let mut runs = movable_runs(cx, reclaimer, page);
        let pages: u32 = runs.iter().map(|run| run.count).sum();
        let blocks: BTreeSet<_> = runs.iter().map(|run| run.block).collect();
        if blocks.len() <= cx.options.aging.scatter * (2 + pages * PAGE / cx.block_size()) as usize
        {
            runs.clear();
        }
        let cluster = cx.cluster.clone();
        let reader = reclaimer.reader();
        let status = cx.status.clone();
        let read = async move {
            let _until_read = reader;
            tokio::task::yield_now().await;
            let parts = read_runs(&cluster, &runs).await.unwrap_or_default();
            let pages: Vec<_> = parts.into_iter().flat_map(single_pages).collect();
            match Frames::are_needed(runs.iter(), status.compressor()) {
                true => (Frames::of(pages.clone().into_iter(), status.compressor()).await, pages),
                false => (Frames::default(), pages),
            }
        };
        let event = move |(frames, pages)| Event::ChunkRead(chunk, pages, frames);
        cx.operations.start_exclusive(EventKind::ChunkRead, read, event);
    }

    /// Writes the pages of a chunk again that are still where they were read.
    pub(super) fn reorder(
        &mut self,
        cx: &mut Context,
        reclaimer: &Reclaimer,
        chunk: u64,
        mut pages: Vec<Original>,
        frames: Frames,
    ) {
        let page = chunk * u64::from(CHUNK);
        if !pages.is_empty() {
            if !cx.map.ready(page, CHUNK) {
                return;
            }
            let runs = movable_runs(cx, reclaimer, page);
            let now: Vec<_> = runs.into_iter().flat_map(StoredRun::pages).collect();
            let is_there = |page: &StoredRun| {
                now.binary_search_by_key(&page.page, |it| it.page).is_ok_and(|at| now[at] == *page)
                    || is_planted(InjectedBug::Reordered)
            };
            pages.retain(|(page, _)| is_there(page));
            append_copies(cx, &pages, frames);
        }
        self.scanned.remove(&chunk);
    }
}

/// The runs of a chunk in sealed blocks that no snapshot needs.
fn movable_runs(cx: &Context, reclaimer: &Reclaimer, page: u64) -> Vec<StoredRun> {
    let pinned = reclaimer.pinned();
    let mut runs = Vec::new();
    cx.map.lookup(page, CHUNK, |run| runs.extend(cx.map.resolve(run)));
    let is_own = |run: &StoredRun| run.block.volume == cx.volume();
    runs.retain(|run| {
        is_own(run)
            && !pinned.is_some_and(|it| it.follows(run.block))
            && !cx.log.is_open_block(run.block)
    });
    runs
}

fn single_pages((run, mut content): (StoredRun, Bytes)) -> impl Iterator<Item = Original> {
    run.pages().map(move |page| (page, content.split_to(PAGE as usize)))
}
