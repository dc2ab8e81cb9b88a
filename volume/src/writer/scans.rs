//! Helps clients that read in sequence: reads ahead of small requests, and puts what they have read in order while they are
//! quiet. Like garbage collection, that leaves the pages of snapshots to the peers.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::copies::{Frames, Original};
use super::{Event, Writer};
use crate::extent::StoredRun;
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
    pub(super) is_reading_ahead: bool,
    scanned: BTreeSet<u64>,
    is_reading_chunk: bool,
}

impl Writer {
    pub(super) fn note_read(&mut self, page: u64, count: u32) {
        let (scans, end) = (&mut self.scans, page + u64::from(count));
        if page != scans.sequence.end {
            (scans.sequence.start, scans.ahead) = (page, 0);
        }
        scans.sequence.end = end;
        if end - scans.sequence.start < SCAN_PAGES {
            return;
        }
        if scans.scanned.len() < SCANNED_MAX && self.stopped.is_none() {
            scans.scanned.extend(page / u64::from(CHUNK)..end.div_ceil(CHUNK.into()));
        }
        let from = scans.ahead.max(end);
        let is_due = count < SMALL
            && !scans.is_reading_ahead
            && from < end + u64::from(CHUNK)
            && self.cluster.cache.has_memory();
        if is_due && self.map.ready(from, CHUNK) {
            (self.scans.is_reading_ahead, self.scans.ahead) = (true, from + u64::from(CHUNK));
            let runs: Vec<_> = self.pieces(from, CHUNK).iter().filter_map(Piece::stored).collect();
            let (cluster, reader) = (self.cluster.clone(), self.reclaimer.reader());
            let read = async move {
                // The client gets an error when it reads that itself.
                for (run, content) in read_runs(&cluster, &runs).await.unwrap_or_default() {
                    run.pages()
                        .zip(content.chunks(PAGE as usize))
                        .for_each(|(page, it)| cluster.cache.put(page, it));
                }
                drop(reader);
            };
            self.start(read, |()| Event::ReadAhead);
        }
    }

    pub(super) fn is_ordering(&self) -> bool {
        !self.scans.scanned.is_empty() && self.collector.is_quiet_for(self.options.aging.quiet_time)
    }

    /// Reads the next chunk that is scattered.
    pub(super) fn continue_ordering(&mut self) {
        if self.scans.is_reading_chunk || !self.is_ordering() || !self.can_copy() {
            return;
        }
        let space = self.space();
        let Some(&chunk) = self.scans.scanned.first() else { return };
        let page = chunk * u64::from(CHUNK);
        let is_useless = space.free <= space.wanted || self.history.keeps_log();
        if is_useless || self.paging.error(page, CHUNK).is_some() {
            return self.scans.scanned.clear();
        }
        if !self.map.ready(page, CHUNK) {
            return;
        }
        let mut runs = self.movable_runs(page);
        let pages: u32 = runs.iter().map(|run| run.count).sum();
        let blocks: BTreeSet<_> = runs.iter().map(|run| run.block).collect();
        if blocks.len()
            <= self.options.aging.scatter
                * (2 + pages * PAGE / self.cluster.identity.block_size) as usize
        {
            runs.clear();
        }
        let (cluster, reader) = (self.cluster.clone(), self.reclaimer.reader());
        let status = self.status.clone();
        self.scans.is_reading_chunk = true;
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
        self.start(read, move |(frames, pages)| Event::ChunkRead(chunk, pages, frames));
    }

    /// Writes the pages of a chunk again that are still where they were read.
    pub(super) fn chunk_read(&mut self, chunk: u64, mut pages: Vec<Original>, frames: Frames) {
        self.scans.is_reading_chunk = false;
        let page = chunk * u64::from(CHUNK);
        if !pages.is_empty()
            && self.stopped.is_none()
            && self.can_copy()
            && self.map.ready(page, CHUNK)
        {
            let now: Vec<_> =
                self.movable_runs(page).into_iter().flat_map(StoredRun::pages).collect();
            let is_there = |page: &StoredRun| {
                now.binary_search_by_key(&page.page, |it| it.page).is_ok_and(|at| now[at] == *page)
                    || is_planted(InjectedBug::Reordered)
            };
            pages.retain(|(page, _)| is_there(page));
            self.append_copies(&pages, frames);
        } else if !pages.is_empty() {
            return;
        }
        self.scans.scanned.remove(&chunk);
    }

    fn can_copy(&self) -> bool {
        self.can_tidy() && self.log.next_block().is_some()
    }

    /// The runs of a chunk in sealed blocks that no snapshot needs.
    fn movable_runs(&self, page: u64) -> Vec<StoredRun> {
        let (pinned, mut runs) = (self.reclaimer.pinned(), Vec::new());
        self.map.lookup(page, CHUNK, |run| runs.extend(self.map.resolve(run)));
        let is_own = |run: &StoredRun| run.block.volume == self.cluster.identity.volume;
        runs.retain(|run| {
            is_own(run)
                && !pinned.is_some_and(|it| it.follows(run.block))
                && !self.log.is_open_block(run.block)
        });
        runs
    }
}

fn single_pages((run, mut content): (StoredRun, Bytes)) -> impl Iterator<Item = Original> {
    run.pages().map(move |page| (page, content.split_to(PAGE as usize)))
}
