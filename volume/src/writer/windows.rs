//! The windows of the log, and how the log goes on without a lost peer.
//!
//! The next window is committed when half of the last one is used. If a peer fails an append or a
//! seal, the log moves to a new window:
//!
//! 1. [`peers_lost`](Writer::peers_lost) closes all unsealed blocks. From now on no records are
//!    written. If a window is being committed already, its commit comes first, as windows are
//!    committed in order. It may contain the lost peer, so it is not used.
//! 2. [`move_log`](Writer::move_log) stores the closed blocks on other peers, so that each has its
//!    full number of copies again. Then it commits a window without the lost peer. This window also
//!    says where the log before it ends.
//! 3. The blocks count as sealed, so flushes of their records are answered, and records are written
//!    to the new window.
//! 4. A checkpoint follows, as a recovery needs the lost peer until the head has passed the windows
//!    that name it.
//!
//! An idle writer sends nothing that could fail. So every five seconds it [checks](Writer::check_window)
//! whether its window is still right, and the log moves in the same way
//!
//! - when the ring has changed: a peer that has left it would get blocks, and could not be removed,
//! - when peers have returned: otherwise new blocks would be misplaced, and the loss of the others could make the end
//!   of the log unreadable, although a healthy peer is there ([`Returns`] limits how often),
//! - when a peer of the open block is down, or was restarted and may have lost the end of the block.
//!
//! Without an open block, it checks that the peers still have its last checkpoint.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use tokio::time::Instant;
use torus_blockstore::{BlockIndex, Epoch, PeerId, ReplicationError};
use torus_metadata_core::{Head, LogPosition};

use super::{Event, Writer};
use crate::Error;
use crate::cluster::WindowPlan;
use crate::log::{BlockContent, Identity, WindowBlocks};
use crate::planted::{InjectedBug, is_planted};
use crate::reach::{Reach, Returns};
use crate::request::Reply;

/// The closed blocks of the log, and the window in which it continues.
#[derive(Debug)]
pub(super) struct Move {
    blocks: Vec<BlockContent>,
    /// Set if it covers the whole log. It moves past all windows first, because no block is left that
    /// could say where the log ends.
    head: Option<Head>,
    plan: WindowPlan,
}

/// Decides which window is committed next.
#[derive(Debug)]
pub(super) struct Windows {
    /// The index after all committed windows.
    pub(super) end: BlockIndex,
    /// What all windows reach since the log last moved.
    reach: Reach,
    returns: Returns,
    next: Next,
    pub(super) is_checking_past: bool,
    /// A check waits until the log can move, not for the next tick, as each one may begin a checkpoint.
    pub(super) is_check_due: bool,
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
            returns: Returns::default(),
            next: Next::None,
            is_checking_past: false,
            is_check_due: false,
        }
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
    fn leave(&mut self, mut next: Move) -> Option<Move> {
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
}

impl Writer {
    /// Requests the next window when half of the last one is used.
    pub(super) fn extend_windows(&mut self) {
        let unused = self.log.blocks_left() as u64;
        if let Some(plan) = self.windows.extend(unused, self.cluster.window_blocks) {
            self.start(self.cluster.clone().open_window(plan), Event::WindowCommitted);
        }
    }

    /// Peers of a block failed an append or a seal.
    pub(super) fn peers_lost(&mut self, index: BlockIndex, error: ReplicationError) {
        let lost = match error {
            ReplicationError::Fenced { newest } => return self.fail(Error::TakenOver { newest }),
            ReplicationError::Lost { failed } => failed,
        };
        if self.windows.is_moving() || self.stopped.is_some() || !self.log.is_open(index) {
            // A late error of a block that is stored on other peers already.
            return;
        }
        let volume = self.cluster.identity.volume;
        tracing::warn!(%volume, ?lost, "peers failed; continuing without them");
        self.reclaimer.peers_failed(&lost);
        self.leave_window(lost.into_iter().collect());
    }

    /// Leaves the window if a check is due, and finds that it is not right any more.
    pub(super) fn check_window(&mut self) {
        if !self.windows.is_check_due || !self.can_leave_window() {
            return;
        }
        self.windows.is_check_due = false;
        let ring = self.cluster.pool.ring();
        if ring != self.windows.reach.ring {
            tracing::info!(volume = %self.cluster.identity.volume, ring, "following a new ring");
            return self.leave_window(BTreeSet::new());
        }
        if !self.windows.reach.has_all_peers() {
            let wider = self.cluster.clone().wider_reach(self.windows.reach.clone());
            self.start(wider, Event::PeersCounted);
        }
        if let Some(probe) = self.log.probe() {
            self.send(probe);
        } else if self.log.open_blocks() == 0 && !self.windows.is_checking_past {
            self.windows.is_checking_past = true;
            let (cluster, sealed) = (self.cluster.clone(), self.log.last_sealed());
            self.start(
                async move { cluster.check_past(sealed.as_ref()).await },
                Event::PastChecked,
            );
        }
    }

    /// Asks all peers of an unused block for their epoch. The next opener fences one of them before it serves anything.
    pub(super) fn check_fences(&self, reply: Reply<bool>) {
        let Identity { volume, epoch, .. } = self.cluster.identity;
        let peers = self.log.next_peers().iter();
        let asked = try_join_all(peers.map(|peer| self.cluster.pool.fence(*peer, volume, epoch)));
        self.start(asked, |epochs| Event::FencesRead(epochs.into_iter().flatten().max(), reply));
    }

    pub(super) fn fences_read(&mut self, newest: Option<Epoch>, reply: Reply<bool>) {
        match newest {
            Some(newest) if newest > self.cluster.identity.epoch => {
                self.fail(Error::TakenOver { newest })
            }
            _ => _ = reply.send(Ok(newest.is_some())),
        }
    }

    pub(super) fn peers_counted(&mut self, wider: Option<Reach>) {
        let Some(wider) = wider.filter(|_| !is_planted(InjectedBug::ReturnedPeer)) else { return };
        if !self.can_leave_window() {
            self.windows.is_check_due = true;
        } else if self.windows.returns.admit(&self.windows.reach, &wider, Instant::now()) {
            tracing::info!(volume = %self.cluster.identity.volume, "peers have returned; using them again");
            self.leave_window(BTreeSet::new());
        }
    }

    /// Whether the log can move without need. Not before the first checkpoint after a recovery is the
    /// head: until then, the former log counts.
    fn can_leave_window(&self) -> bool {
        let is_busy =
            self.windows.is_moving() || self.checkpoints.is_running() || self.closing.is_some();
        let is_recovered = !self.checkpoints.is_map_ahead || !self.is_covered();
        !is_busy && self.stopped.is_none() && is_recovered
    }

    /// Whether no record follows the head.
    fn is_covered(&self) -> bool {
        let from = self.checkpoints.head.position.block;
        self.log.end().is_none_or(|(last, _)| last < from)
    }

    fn leave_window(&mut self, avoid: BTreeSet<PeerId>) {
        let blocks = self.log.close_all_blocks(&mut self.map);
        self.seals.clear();
        let is_covered = self.is_covered();
        let head = is_covered.then(|| self.checkpoints.head.clone());
        let after = self.log.end().filter(|_| !is_covered);
        let plan = WindowPlan { first: self.windows.end, after, avoid };
        if let Some(next) = self.windows.leave(Move { blocks, head, plan }) {
            self.move_log(next);
        }
    }

    fn move_log(&self, Move { blocks, head, plan }: Move) {
        let closed: Vec<BlockIndex> = blocks.iter().map(|block| block.block.index).collect();
        let first = plan.first;
        let head = head
            .map(|head| Head { position: LogPosition { block: first, ..head.position }, ..head });
        let moved =
            self.cluster.clone().move_log(self.log.last_sealed(), blocks, head.clone(), plan);
        self.start(moved, |window| Event::LogMoved(closed, head, window));
    }

    pub(super) fn log_moved(
        &mut self,
        closed: Vec<BlockIndex>,
        head: Option<Head>,
        window: WindowBlocks,
    ) {
        closed.into_iter().for_each(|index| self.log.sealed(index));
        match head {
            Some(head) => {
                self.checkpoints.head = head;
                self.log.skip_to(window.first);
            }
            None => self.checkpoints.is_due = true,
        }
        self.window_committed(window);
    }

    pub(super) fn window_committed(&mut self, window: WindowBlocks) {
        match self.windows.committed(&window) {
            Some(next) => self.move_log(next),
            None => self.log.add_window(window),
        }
    }
}

#[cfg(test)]
mod tests;
