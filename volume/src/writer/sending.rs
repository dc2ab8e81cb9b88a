//! The way of the log to its peers. Most appends go to each of them. Those of streams and of garbage collection are
//! [delegated](Delegate), and sent in the usual way after any error or delay.

use std::future::ready;

use bytes::Bytes;
use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use torus_blockstore::{
    Append, BlockIndex, DELEGATION_TIMEOUT, Delegate, Delegated, Gather, Payload, PeerId,
};

use super::context::Context;
use super::event::{Event, Sent};
use super::lanes::Kind;
use super::outgoing::Outgoing;
use super::seals::HELD_FOR;
use crate::log::PoolOp;
use crate::read::read_parts;

/// The times of smaller appends say little about the link.
const MEASURED_BYTES_MIN: usize = 32 << 10;
/// The most blocks that the peers gather at once. A flush waits for them.
const GATHERED_BLOCKS_MAX: usize = 4;
/// Flushes wait for the source of a gathered append, so that must survive the loss of a host even if it lacks a copy.
const GATHERED_COPIES_MIN: usize = 3;

impl Context {
    /// Sends an append, or holds a seal back.
    pub(super) fn send(&mut self, op: PoolOp) {
        match op {
            PoolOp::Seal { peers, block, seal } => self.outgoing.seals.hold(peers, block, seal),
            PoolOp::Append { ref append, .. } if append.sync => {
                // They go first, so that they share its sync.
                self.send_seals();
                self.send_in_order(op);
            }
            _ => self.send_in_order(op),
        }
    }

    /// Like [`send`](Self::send), if more blocks follow. An append that fills most of a new block is relayed.
    pub(super) fn send_streamed(&mut self, op: PoolOp) {
        let is_large = 2 * op.bytes() >= self.block_size() as usize;
        let is_first =
            matches!(&op, PoolOp::Append { append, .. } if append.offset == 0 && !append.sync);
        if is_large && is_first && self.may_delegate(Kind::Relay) {
            self.delegate(op)
        } else {
            self.send(op)
        }
    }

    /// Whether a relayed block would wait behind three copies of others, and so look late.
    pub(super) fn delays_relay(&self) -> bool {
        2 * self.in_flight() >= self.block_size() as usize && self.may_delegate(Kind::Relay)
    }

    /// Whether the peers should copy the pages of the next victims.
    pub(super) fn may_gather(&self) -> bool {
        self.log.takes_gathered()
            && !self.status.compressor().is_on()
            && self.cluster.pool.replication(self.volume()) as usize >= GATHERED_COPIES_MIN
            && self.may_delegate(Kind::Gather)
            && !self.awaits_adoption()
    }

    fn may_delegate(&self, kind: Kind) -> bool {
        self.delegate_for(kind).is_some()
    }

    fn delegate_for(&self, kind: Kind) -> Option<&dyn Delegate> {
        let is_paused = self.outgoing.lanes.is_paused(kind, Instant::now());
        if is_paused { None } else { self.cluster.pool.delegate() }
    }

    fn send_in_order(&mut self, op: PoolOp) {
        match self.outgoing.lanes.hold(op) {
            Some(PoolOp::Append { peers, append, end }) => self.append(peers, append, end),
            Some(PoolOp::Seal { peers, block, seal }) => {
                let sealed = self.cluster.pool.seal(peers, block, self.epoch(), seal);
                self.operations.start(sealed, move |result| Event::Sealed(block.index, result));
            }
            Some(op @ PoolOp::Gather { .. }) => self.delegate(op),
            None => {}
        }
    }

    fn append(&self, peers: Vec<PeerId>, append: Append, end: u32) {
        let (index, sync, bytes) = (append.block.index, append.sync, append.data.length());
        let sent = Sent { index, end, sync, bytes, at: Instant::now() };
        let appended = self.cluster.pool.append(peers, append);
        self.operations.start(appended, |result| Event::Appended(sent, result));
    }

    /// All peers have acknowledged an append.
    pub(super) fn appended(&mut self, sent: &Sent) {
        if !sent.sync && sent.bytes >= MEASURED_BYTES_MIN {
            let in_flight = self.in_flight();
            self.outgoing.flight.acknowledged(sent.bytes, sent.at.elapsed(), in_flight);
        }
        self.log.acknowledged(sent.index, sent.end, sent.sync);
    }

    fn delegate(&mut self, op: PoolOp) {
        let (ended, last) = oneshot::channel();
        let before = self.outgoing.last_delegated.replace(last);
        let is_queued = self.outgoing.lanes.delegated() > 0;
        // On a slow link, appends wait for each other. After a miss, the following ones would only miss too.
        let give_up = async move {
            let has_missed = match before.filter(|_| is_queued) {
                Some(before) => before.await == Ok(false),
                None => false,
            };
            if !has_missed {
                sleep(DELEGATION_TIMEOUT).await;
            }
        };
        let (index, peers) = (op.block().index, op.peers().to_vec());
        // One that has waited in its lane may find its kind paused.
        let outcome = match (self.delegate_for(Kind::of(&op)), &op) {
            (Some(pool), PoolOp::Append { append, .. }) => {
                pool.relay(peers, append.clone(), give_up.boxed())
            }
            (Some(pool), PoolOp::Gather { gather, .. }) => {
                pool.gather(peers, gather.clone(), give_up.boxed())
            }
            _ => ready(Delegated { lacking: peers, ..Delegated::default() }).boxed(),
        };
        self.outgoing.lanes.begin(op);
        self.operations.start(outcome, move |outcome| {
            _ = ended.send(outcome.lacking.is_empty());
            Event::Delegated(index, outcome)
        });
    }

    /// A delegated append has ended. Nothing is left to do if the log has begun to move since.
    pub(super) fn delegated(&mut self, index: BlockIndex, outcome: Delegated) {
        let pause = self.outgoing.lanes.record(index, &outcome, Instant::now());
        let Delegated { lacking, .. } = outcome;
        if let Some(pause) = pause {
            let volume = self.volume();
            tracing::info!(%volume, ?lacking, ?pause, "peers are late; sending each copy from here");
        }
        match self.outgoing.lanes.running(index) {
            None | Some(PoolOp::Seal { .. }) => return,
            Some(PoolOp::Append { end, .. } | PoolOp::Gather { end, .. }) if lacking.is_empty() => {
                self.log.acknowledged(index, *end, false);
            }
            Some(PoolOp::Append { append, end, .. }) => self.append(lacking, append.clone(), *end),
            Some(PoolOp::Gather { gather, end, .. }) => {
                let (cluster, parts) =
                    (self.cluster.clone(), self.log.parts(index, gather.offset..*end));
                let read = async move { read_parts(&cluster, &parts).await };
                return self
                    .operations
                    .start(read, move |it| Event::CopiesRead(index, lacking, it));
            }
        }
        self.end_lane(index);
    }

    /// Sends the bytes of a gathered append to the peers that lack it.
    pub(super) fn copies_read(&mut self, index: BlockIndex, lacking: Vec<PeerId>, bytes: Bytes) {
        if let Some(PoolOp::Gather { gather, end, .. }) = self.outgoing.lanes.running(index) {
            let Gather { block, epoch, offset, crc, past_cache, .. } = *gather;
            let data = Payload::from(bytes);
            assert_eq!(data.crc(), crc, "the originals of copies in {block} have changed");
            self.append(
                lacking,
                Append { block, epoch, offset, data, sync: false, past_cache },
                *end,
            );
            self.end_lane(index);
        }
    }

    /// Whether a gathered append of this block still waits for the peers, or for its bytes.
    pub(super) fn is_delegating(&self, index: BlockIndex) -> bool {
        self.outgoing.lanes.running(index).is_some()
    }

    fn end_lane(&mut self, index: BlockIndex) {
        self.outgoing.lanes.end(index).into_iter().for_each(|op| self.send_in_order(op));
    }

    /// The bytes that this client sends to each of their peers, and that these have not acknowledged.
    pub(super) fn in_flight(&self) -> usize {
        self.log.unacknowledged().saturating_sub(self.outgoing.lanes.delegated())
    }

    /// Whether more bytes may be on their way to the peers.
    pub(super) fn has_room_in_flight(&self) -> bool {
        self.in_flight() < self.outgoing.flight.limit()
            && self.outgoing.lanes.has_room_for(self.log.next_peers(), Instant::now())
    }

    pub(super) fn has_room_to_gather(&self) -> bool {
        self.outgoing.lanes.gathered() < GATHERED_BLOCKS_MAX * self.block_size() as usize
    }

    /// The bytes of the log that count towards the write buffer: those that peers have not acknowledged, or that a flush has
    /// sent beyond the limit of unsealed blocks.
    pub(super) fn buffered(&self) -> usize {
        let unacknowledged = self.log.unacknowledged();
        unacknowledged.saturating_sub(self.outgoing.lanes.unbuffered()).max(self.unsealed_excess())
    }

    /// By how many bytes the unsealed blocks exceed their limit.
    pub(super) fn unsealed_excess(&self) -> usize {
        self.outgoing.seals.excess(&self.log) * self.block_size() as usize
    }

    /// Sends the seals that are held back if there are enough, and otherwise starts their timer.
    pub(super) fn continue_seals(&mut self) {
        if self.outgoing.seals.are_due(&self.log, |index| !self.is_delegating(index)) {
            self.send_ready_seals();
        }
        if !self.outgoing.seals.is_empty() {
            self.operations.wake_after(HELD_FOR, Event::SealsDue);
        }
    }

    /// Sends the seals that need not wait in a lane. The others would each need a sync of their own.
    pub(super) fn send_ready_seals(&mut self) {
        let Outgoing { seals, lanes, .. } = &mut self.outgoing;
        let ready = seals.take(|index| lanes.running(index).is_none());
        ready.into_iter().for_each(|op| self.send_in_order(op));
    }

    /// Sends all seals as soon as possible.
    pub(super) fn send_seals(&mut self) {
        self.outgoing.seals.take(|_| true).into_iter().for_each(|op| self.send_in_order(op));
    }
}
