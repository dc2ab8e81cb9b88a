//! Writes stored pages again at the end of the log, for garbage collection and scans.
//!
//! Compressing them takes too long for one step of the writer. So that is done ahead, in short steps, and a frame is used
//! only if no client has replaced any of its pages since.

use bytes::Bytes;

use super::Writer;
use crate::compression::{Compressor, frames_of};
use crate::extent::StoredRun;
use crate::overlay::{Overlay, Untried};
use crate::planted::{InjectedBug, is_planted};
use crate::record::{FRAME_PAGES, Frame, PAGE};

/// The most outdated frames that one step makes again. The pages of further ones are stored plain.
const REPEATED_MAX: usize = 16;

/// A single page with its content.
pub(super) type Original = (StoredRun, Bytes);

/// Frames, each with the pages that it was made of.
#[derive(Default)]
pub(super) struct Frames(Vec<(Vec<StoredRun>, Frame)>);

impl Frames {
    pub(super) fn are_needed<'a>(
        mut runs: impl Iterator<Item = &'a StoredRun>,
        compressor: &Compressor,
    ) -> bool {
        compressor.is_on() || runs.any(StoredRun::is_compressed)
    }

    /// The pages are in the order of the volume. Those that were compressed are always tried, even if the volume no longer
    /// compresses: their copies must not take more space than they free.
    pub(super) async fn of(pages: impl Iterator<Item = Original>, compressor: &Compressor) -> Self {
        let compress = |runs: &[StoredRun], parts: &[Bytes]| {
            if runs.iter().any(StoredRun::is_compressed) {
                Frame::of(parts)
            } else {
                compressor.attempt(parts)
            }
        };
        Self(frames_of(pages, compress).await)
    }
}

impl Writer {
    /// Writes pages again, which are in the order of the volume. Returns whether the log had room for all.
    pub(super) fn append_copies(&mut self, pages: &[Original], frames: Frames) -> bool {
        let mut copies = Overlay::default();
        for run in pages.chunk_by(|a, b| a.0.page + 1 == b.0.page) {
            // Slices would keep whole blocks in memory.
            let content = run.iter().map(|(_, content)| &content[..]).collect::<Vec<_>>().concat();
            copies.write(run[0].0.page, Bytes::from(content));
        }
        let index = |page: u64| pages.partition_point(|(it, _)| it.page < page);
        let mut repeated = 0;
        for (runs, frame) in frames.0 {
            let first = index(runs[0].page);
            let now = &pages[first..index(runs[runs.len() - 1].page + 1)];
            let is_trusted =
                is_planted(InjectedBug::StaleFrame) && first + runs.len() <= pages.len();
            if now.iter().map(|(it, _)| it).eq(&runs) || is_trusted {
                copies.add_frame(first as u64, frame);
            } else if (1..=FRAME_PAGES).contains(&now.len()) && repeated < REPEATED_MAX {
                repeated += 1;
                let parts: Vec<_> = now.iter().map(|(_, content)| content.clone()).collect();
                Frame::of(&parts).into_iter().for_each(|it| copies.add_frame(first as u64, it));
            }
        }
        // Pages that clients use stay in the cache, and no others enter it.
        let ops = self.log.append(&mut copies, &mut self.map, u64::MAX, Untried::Send, |run, _| {
            run.pages().for_each(|copy| self.cluster.cache.moved(pages[index(copy.page)].0, copy));
        });
        ops.into_iter().for_each(|op| self.send(op));
        self.map.written.copied += (pages.len() as u64 - copies.pages()) * u64::from(PAGE);
        copies.is_empty()
    }
}
