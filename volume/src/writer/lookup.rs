//! Answers reads and other questions about pages: from the buffer of writes, from recent blocks of
//! the log, or from peers.

use super::Writer;
use crate::Error;
use crate::overlay::Page;
use crate::read::{Located, Piece};
use crate::request::Request;

impl Writer {
    /// Answers a question when its part of the map is loaded.
    pub(super) fn look_up(&mut self, request: Request) {
        let (page, count) = request.pages();
        let error = match &self.stopped {
            // The new writer may have changed the pages since.
            Some(error @ (Error::TakenOver { .. } | Error::WentBack)) => Some(error.clone()),
            _ => self.paging.error(page, count),
        };
        if let Some(error) = error {
            return request.refuse(error);
        }
        let is_ready = match request {
            Request::Leaves { .. } => self.map.stored_leaves_ready(page, count),
            _ => self.map.ready(page, count),
        };
        match (is_ready, &self.stopped) {
            (true, _) => {
                let is_read = matches!(request, Request::Read { .. });
                self.answer_lookup(request);
                if is_read {
                    self.note_read(page, count);
                }
            }
            (false, None | Some(Error::ReadOnly)) => self.paging.parked.push(request),
            // A failed volume serves only what is loaded.
            (false, Some(_)) => {}
        }
    }

    pub(super) fn skip_holes(&self, page: u64) -> Result<Option<u64>, Error> {
        match &self.stopped {
            Some(error @ (Error::TakenOver { .. } | Error::WentBack)) => Err(error.clone()),
            _ => Ok(self
                .buffer
                .writes
                .first_from(page)
                .into_iter()
                .chain(self.map.skip_holes(page))
                .min()),
        }
    }

    fn answer_lookup(&self, request: Request) {
        let (page, count) = request.pages();
        // The requester may be gone.
        match request {
            Request::Read { reply, .. } => _ = reply.send(Ok(self.locate(page, count))),
            Request::Mapped { reply, .. } => _ = reply.send(Ok(self.mapped_runs(page, count))),
            Request::Places { reply, .. } => {
                let mut runs = Vec::new();
                self.map.lookup(page, count, |run| runs.push((run.count, self.map.resolve(run))));
                let _ = reply.send(Ok(runs));
            }
            Request::Leaves { reply, .. } => {
                let _ = reply.send(Ok(self.map.stored_leaves(page, count)));
            }
            _ => {}
        }
    }

    fn locate(&self, page: u64, count: u32) -> Located {
        let pieces = self.pieces(page, count);
        if !pieces.iter().all(Piece::is_loaded) {
            return Located::Stored(pieces, self.cluster.clone(), self.reclaimer.reader());
        }
        self.metering.iter().for_each(|it| it.count_cache_hit());
        Located::Loaded(pieces.into_iter().map(Piece::into_content).collect())
    }

    /// The content of pages: the parts in memory, and the places of the rest.
    pub(super) fn pieces(&self, page: u64, count: u32) -> Vec<Piece> {
        let mut pieces = Vec::new();
        let (mut from, end) = (page, page + u64::from(count));
        let buffered = if self.buffer.writes.is_empty() { end..end } else { page..end };
        for page in buffered {
            if let Some(content) = self.buffer.writes.page(page) {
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
        self.map.lookup(from, (end - from) as u32, |run| {
            let Some(stored) = self.map.resolve(run) else {
                return pieces.push(Piece::hole(run.count));
            };
            // The log has such pages too, but only compressed.
            if stored.is_compressed()
                && self.log.is_open_block(stored.block)
                && let Some(pages) = self.cluster.cache.get(stored)
            {
                return pieces.push(Piece::data(pages));
            }
            match stored.in_log(&self.log, self.cluster.cipher.as_ref()) {
                Some(here) => pieces.extend(here),
                None => pieces.push(stored.in_cache(&self.cluster.cache)),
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
        self.map.lookup(page, count, |run| {
            if self.buffer.writes.is_empty() {
                add(run.count, run.location.is_some());
                return;
            }
            for page in run.page..run.page + u64::from(run.count) {
                let pending = self.buffer.writes.page(page).map(|content| content != Page::Zero);
                add(1, pending.unwrap_or(run.location.is_some()));
            }
        });
        runs
    }
}
