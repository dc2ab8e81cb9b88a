//! Answers reads and other questions about pages: from the buffer of writes, from recent blocks of
//! the log, or from peers.

use super::context::Context;
use super::metering::Metering;
use super::reclaim::Reclaimer;
use crate::cluster::Cluster;
use crate::overlay::{Overlay, Page};
use crate::read::{Located, Piece};
use crate::request::Request;

/// The present content of the volume. The map must be ready for the pages that are looked up.
pub(super) struct Lookup<'a> {
    cx: &'a Context,
    writes: &'a Overlay,
}

impl<'a> Lookup<'a> {
    pub(super) fn new(cx: &'a Context, writes: &'a Overlay) -> Self {
        Self { cx, writes }
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cx.cluster
    }

    /// The first page from this one on that may have data.
    pub(super) fn skip_holes(&self, page: u64) -> Option<u64> {
        self.writes.first_from(page).into_iter().chain(self.cx.map.skip_holes(page)).min()
    }

    pub(super) fn answer(&self, request: Request, reclaimer: &Reclaimer, meter: Option<&Metering>) {
        let (page, count) = request.pages();
        // The requester may be gone.
        match request {
            Request::Read { reply, .. } => {
                let pieces = self.pieces(page, count);
                let located = if pieces.iter().all(Piece::is_loaded) {
                    meter.iter().for_each(|meter| meter.count_cache_hit());
                    Located::Loaded(pieces.into_iter().map(Piece::into_content).collect())
                } else {
                    Located::Stored(pieces, self.cx.cluster.clone(), reclaimer.reader())
                };
                let _ = reply.send(Ok(located));
            }
            Request::Mapped { reply, .. } => _ = reply.send(Ok(self.mapped_runs(page, count))),
            Request::Places { reply, .. } => {
                let mut runs = Vec::new();
                self.cx
                    .map
                    .lookup(page, count, |run| runs.push((run.count, self.cx.map.resolve(run))));
                let _ = reply.send(Ok(runs));
            }
            Request::Leaves { reply, .. } => {
                let _ = reply.send(Ok(self.cx.map.stored_leaves(page, count)));
            }
            _ => unreachable!("only questions about pages are looked up"),
        }
    }

    /// The content of pages: the parts in memory, and the places of the rest.
    pub(super) fn pieces(&self, page: u64, count: u32) -> Vec<Piece> {
        let mut pieces = Vec::new();
        let mut from = page;
        let end = page + u64::from(count);
        let buffered = if self.writes.is_empty() { end..end } else { page..end };
        for page in buffered {
            if let Some(content) = self.writes.page(page) {
                self.stored_pieces(from, page, &mut pieces);
                pieces.push(match content {
                    Page::Data(data) => Piece::data(data),
                    Page::Zero => Piece::hole(1),
                });
                from = page + 1;
            }
        }
        self.stored_pieces(from, end, &mut pieces);
        pieces
    }

    fn stored_pieces(&self, from: u64, end: u64, pieces: &mut Vec<Piece>) {
        if from == end {
            return;
        }
        self.cx.map.lookup(from, (end - from) as u32, |run| {
            let Some(stored) = self.cx.map.resolve(run) else {
                return pieces.push(Piece::hole(run.count));
            };
            // The log has such pages too, but only compressed.
            if stored.is_compressed()
                && self.cx.log.is_open_block(stored.block)
                && let Some(pages) = self.cx.cluster.cache.get(stored)
            {
                return pieces.push(Piece::data(pages));
            }
            match stored.in_log(&self.cx.log, self.cx.cluster.cipher.as_ref()) {
                Some(here) => pieces.extend(here),
                None => pieces.push(stored.in_cache(&self.cx.cluster.cache)),
            }
        });
    }

    /// Which runs of pages are mapped, including buffered writes.
    fn mapped_runs(&self, page: u64, count: u32) -> Vec<(u32, bool)> {
        let mut runs: Vec<(u32, bool)> = Vec::new();
        let mut add = |count: u32, mapped: bool| match runs.last_mut() {
            Some((pages, last)) if *last == mapped => *pages += count,
            _ => runs.push((count, mapped)),
        };
        self.cx.map.lookup(page, count, |run| {
            if self.writes.is_empty() {
                add(run.count, run.location.is_some());
                return;
            }
            for page in run.page..run.page + u64::from(run.count) {
                let pending = self.writes.page(page).map(|content| content != Page::Zero);
                add(1, pending.unwrap_or(run.location.is_some()));
            }
        });
        runs
    }
}
