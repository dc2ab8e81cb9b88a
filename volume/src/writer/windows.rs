//! The windows of the log, and how the log goes on without a lost peer.
//!
//! The next window is committed when half of the last one is used. If a peer fails an append or a
//! seal, the log moves to a new window:
//!
//! 1. [`leave`](Windows::leave) closes all unsealed blocks. From now on no records are
//!    written. If a window is being committed already, its commit comes first, as windows are
//!    committed in order. It may contain the lost peer, so it is not used.
//! 2. [`move_log`] stores the closed blocks on other peers, so that each has its
//!    full number of copies again. Then it commits a window without the lost peer. This window also
//!    says where the log before it ends.
//! 3. The blocks count as sealed, so flushes of their records are answered, and records are written
//!    to the new window.
//! 4. A checkpoint follows, as a recovery needs the lost peer until the head has passed the windows
//!    that name it.
//!
//! An idle writer sends nothing that could fail. So every five seconds it [checks](Windows::check)
//! whether its window is still right, and the log moves in the same way
//!
//! - when the ring has changed: a peer that has left it would get blocks, and could not be removed,
//! - when peers have returned: otherwise new blocks would be misplaced, and the loss of the others could make the end
//!   of the log unreadable, although a healthy peer is there ([`RejoinBackoff`] limits how often),
//! - when a peer of the open block is down, or was restarted and may have lost the end of the block.
//!
//! Without an open block, it checks that the peers still have its last checkpoint.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use tokio::time::Instant;
use torus_blockstore::{BlockIndex, PeerId};
use torus_metadata_core::{Head, LogPosition};

use super::context::Context;
use super::event::{Event, EventKind};
use crate::cluster::WindowPlan;
use crate::log::{BlockContent, WindowBlocks};
use crate::reach::{Reach, RejoinBackoff};
use crate::request::Reply;

/// The closed blocks of the log, and the window in which it continues.
#[derive(Debug)]
struct Move {
    blocks: Vec<BlockContent>,
    /// Set if it covers the whole log. It moves past all windows first, because no block is left that
    /// could say where the log ends.
    head: Option<Head>,
    plan: WindowPlan,
}

/// Decides which window is committed next.
#[derive(Debug)]
pub(super) struct Windows {
    end: BlockIndex,
    /// The reach that all windows since the last move have in common.
    reach: Reach,
    rejoins: RejoinBackoff,
    next: Next,
    /// A check waits until the log can move, not for the next tick, as each one may begin a checkpoint.
    is_check_due: bool,
}

/// The window that is being committed.
#[derive(Debug)]
enum Next {
    None,
    /// The one after the current window, in advance.
    Extension,
    /// The same, but the log must move to the one after it.
    ExtensionThen(Box<Move>),
    /// The one that the log moves to.
    Destination,
}

impl Windows {
    pub(super) fn new(first: &WindowBlocks) -> Self {
        Self {
            end: first.end(),
            reach: first.reach.clone(),
            rejoins: RejoinBackoff::default(),
            next: Next::None,
            is_check_due: false,
        }
    }

    /// The index after all committed windows.
    pub(super) fn end(&self) -> BlockIndex {
        self.end
    }

    pub(super) fn tick(&mut self) {
        self.check_later();
    }

    /// Asks for a [check](Self::check) as soon as the log may move.
    pub(super) fn check_later(&mut self) {
        self.is_check_due = true;
    }

    pub(super) fn is_check_due(&self) -> bool {
        self.is_check_due
    }

    /// Whether no window is being committed.
    pub(super) fn are_committed(&self) -> bool {
        matches!(self.next, Next::None)
    }

    /// Whether the log is moving to a new window. No records can be written then.
    pub(super) fn is_moving(&self) -> bool {
        matches!(self.next, Next::ExtensionThen(_) | Next::Destination)
    }

    /// Returns the next window to commit if at most half a window, of `size` blocks, is `unused`.
    fn extend(&mut self, unused: u64, size: u64) -> Option<WindowPlan> {
        if !self.are_committed() || unused > size / 2 {
            return None;
        }
        self.next = Next::Extension;
        Some(WindowPlan { first: self.end, after: None, avoid: BTreeSet::new() })
    }

    /// The log must leave its window. Returns the move if it can begin now.
    fn queue(&mut self, mut next: Move) -> Option<Move> {
        next.plan.first = self.end;
        if self.are_committed() {
            self.next = Next::Destination;
            return Some(next);
        }
        self.next = Next::ExtensionThen(Box::new(next));
        None
    }

    /// A window was committed. Returns the move that waited for it: then the window is not used.
    fn committed(&mut self, window: &WindowBlocks) -> Option<Move> {
        self.end = window.end();
        match std::mem::replace(&mut self.next, Next::None) {
            Next::ExtensionThen(mut next) => {
                next.plan.first = self.end;
                self.next = Next::Destination;
                return Some(*next);
            }
            Next::Destination => self.reach = window.reach.clone(),
            Next::Extension | Next::None => self.reach.narrow(&window.reach),
        }
        None
    }

    /// Requests the next window when half of the last one is used.
    pub(super) fn extend_if_due(&mut self, cx: &Context) {
        if let Some(plan) = self.extend(cx.log.blocks_left() as u64, cx.cluster.window_blocks) {
            cx.operations.start(cx.cluster.clone().open_window(plan), Event::WindowCommitted);
        }
    }

    /// Takes a committed window.
    pub(super) fn add(&mut self, cx: &mut Context, window: WindowBlocks) {
        match self.committed(&window) {
            Some(next) => move_log(cx, next),
            None => cx.log.add_window(window),
        }
    }

    /// Leaves the window if the ring has changed, and otherwise asks the peers whether it is still right.
    pub(super) fn check(&mut self, cx: &mut Context, head: &Head) {
        self.is_check_due = false;
        let ring = cx.cluster.pool.ring();
        if ring != self.reach.ring {
            tracing::info!(volume = %cx.volume(), ring, "following a new ring");
            return self.leave(cx, head, BTreeSet::new());
        }
        if !self.reach.has_all_peers() {
            let wider = cx.cluster.clone().wider_reach(self.reach.clone());
            cx.operations.start(wider, Event::PeersCounted);
        }
        if let Some(probe) = cx.log.probe() {
            cx.send(probe);
        } else if cx.log.open_blocks() == 0 && !cx.operations.is_running(EventKind::PastChecked) {
            let cluster = cx.cluster.clone();
            let sealed = cx.log.last_sealed();
            let checked = async move { cluster.check_past(sealed.as_ref()).await };
            cx.operations.start_exclusive(EventKind::PastChecked, checked, Event::PastChecked);
        }
    }

    /// Peers have returned. Leaves the window for one with them, unless the log has just moved for them.
    pub(super) fn widen(&mut self, cx: &mut Context, head: &Head, wider: &Reach) {
        if self.rejoins.admit(&self.reach, wider, Instant::now()) {
            tracing::info!(volume = %cx.volume(), "peers have returned; using them again");
            self.leave(cx, head, BTreeSet::new());
        }
    }

    /// Closes all unsealed blocks, and moves the log to a window without these peers.
    pub(super) fn leave(&mut self, cx: &mut Context, head: &Head, avoid: BTreeSet<PeerId>) {
        assert!(!self.is_moving(), "the log moves twice at once");
        let blocks = cx.log.close_all_blocks(&mut cx.map);
        cx.outgoing.drop_held();
        let is_covered = cx.log.ends_before(head);
        let after = cx.log.end().filter(|_| !is_covered);
        let plan = WindowPlan { first: self.end, after, avoid };
        let head = is_covered.then(|| head.clone());
        if let Some(next) = self.queue(Move { blocks, head, plan }) {
            move_log(cx, next);
        }
    }
}

fn move_log(cx: &Context, Move { blocks, head, plan }: Move) {
    let closed: Vec<BlockIndex> = blocks.iter().map(|block| block.block.index).collect();
    let block = plan.first;
    let head = head.map(|head| Head { position: LogPosition { block, ..head.position }, ..head });
    let moved = cx.cluster.clone().move_log(cx.log.last_sealed(), blocks, head.clone(), plan);
    cx.operations.start(moved, |window| Event::LogMoved(closed, head, window));
}

/// Asks all peers of an unused block for their epoch. The next opener fences one of them before it serves anything.
pub(super) fn read_fences(cx: &Context, reply: Reply<bool>) {
    let fence = |peer: &PeerId| cx.cluster.pool.fence(*peer, cx.volume(), cx.epoch());
    let asked = try_join_all(cx.log.next_peers().iter().map(fence));
    let event =
        |epochs: Result<Vec<_>, _>| Event::FencesRead(epochs.into_iter().flatten().max(), reply);
    cx.operations.start(asked, event);
}

#[cfg(test)]
mod tests;
