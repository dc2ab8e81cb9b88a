//! Writes stored pages again at the end of the log, for garbage collection and scans.
//!
//! Compressing them takes too long for one step of the writer. So that is done ahead, in short steps, and a frame is used
//! only if no client has replaced any of its pages since.

use bytes::Bytes;
use torus_blockstore::PeerId;

use super::context::Context;
use crate::compression::{Frames, Original};
use crate::extent::StoredRun;
use crate::log::Sourced;
use crate::overlay::{Overlay, Untried};
use crate::planted::{InjectedBug, is_planted};
use crate::record::{FRAME_PAGES, Frame, PAGE};

/// The most outdated frames that one step makes again. The pages of further ones are stored plain.
const REPEATED_MAX: usize = 16;

/// Writes pages again, which are in the order of the volume. Returns whether the log had room for all.
pub(super) fn append_copies(cx: &mut Context, pages: &[Original], frames: Frames) -> bool {
    if torus_base::is_checking!() {
        pages.iter().for_each(|(original, _)| check_is_current(cx, original));
    }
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
        let is_trusted = is_planted(InjectedBug::StaleFrame) && first + runs.len() <= pages.len();
        if now.iter().map(|(it, _)| it).eq(&runs) || is_trusted {
            copies.add_frame(first as u64, frame);
        } else if (1..=FRAME_PAGES).contains(&now.len()) && repeated < REPEATED_MAX {
            repeated += 1;
            let parts: Vec<_> = now.iter().map(|(_, content)| content.clone()).collect();
            Frame::of(&parts).into_iter().for_each(|it| copies.add_frame(first as u64, it));
        }
    }
    // Pages that clients use stay in the cache, and no others enter it.
    let ops = cx.log.append(&mut copies, &mut cx.map, u64::MAX, Untried::Send, |run, _| {
        run.pages().for_each(|copy| cx.cluster.cache.moved(pages[index(copy.page)].0, copy));
    });
    ops.into_iter().for_each(|op| cx.send(op));
    cx.map.written.copied += (pages.len() as u64 - copies.pages()) * u64::from(PAGE);
    copies.is_empty()
}

/// Like [`append_copies`], but the peers fetch the pages themselves. They are plain pages of one block, which `holder` has.
pub(super) fn gather_copies(cx: &mut Context, pages: &[Sourced], holder: PeerId) -> bool {
    if torus_base::is_checking!() {
        pages.iter().for_each(|(original, _)| check_is_current(cx, original));
    }
    let mut left = pages;
    let moved = |original, copy| cx.cluster.cache.moved(original, copy);
    let ops = cx.log.append_gathered(&mut left, holder, &mut cx.map, moved);
    ops.into_iter().for_each(|op| cx.send(op));
    cx.map.written.copied += (pages.len() - left.len()) as u64 * u64::from(PAGE);
    left.is_empty()
}

/// A copy must never replace newer data of a client.
fn check_is_current(cx: &Context, original: &StoredRun) {
    let mut current = None;
    cx.map.lookup(original.page, 1, |run| current = cx.map.resolve(run));
    assert_eq!(current.as_ref(), Some(original), "a page is copied after it was overwritten");
}
