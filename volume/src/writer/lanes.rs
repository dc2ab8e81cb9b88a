//! Keeps the requests for a block in order while the peers carry out a [delegated](torus_blockstore::Delegate) append, and
//! decides how much may be delegated. Pure.
//!
//! Such an append takes another way than later requests, so these wait in the *lane* of their block. Other blocks go on.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use torus_base::Backoff;
use torus_blockstore::{BlockIndex, Delegated, PeerId};

use super::flight::Flight;
use crate::log::PoolOp;

/// Relayed bytes cross the client's link once, not three times, and take three hops. So no limit falls below this.
const RELAYED_LEAST: usize = 3 << 20;
/// After this long without a confirmed relay, one block goes first. The peers may have to connect, or to open their TCP windows
/// again (RFC 5681, 4.1), which takes too long behind a full queue.
const WARM_FOR: Duration = Duration::from_secs(1);
/// After a miss, the client sends the bytes itself for a while. A single miss is common while TCP finds the speed of a link.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// A miss that comes this long after the last pause gets the shortest one.
const FORGIVEN_AFTER: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Relay,
    Gather,
}

pub(super) struct Lanes {
    lanes: BTreeMap<BlockIndex, Lane>,
    /// The limits for relayed bytes: for all, by the waits on the link; and for each peer, by those at the disks.
    link: Flight,
    disks: Flight,
    last_confirmed: Option<Instant>,
    /// For each kind, the next pause and the end of the last one.
    pauses: [(Backoff, Option<Instant>); 2],
}

struct Lane {
    running: PoolOp,
    waiting: VecDeque<PoolOp>,
}

impl Lanes {
    pub(super) fn new(relayed_max: usize) -> Self {
        let [link, disks] = [(); 2].map(|()| Flight::new(RELAYED_LEAST, relayed_max));
        Self {
            lanes: BTreeMap::new(),
            link,
            disks,
            last_confirmed: None,
            pauses: [(PAUSE, None); 2],
        }
    }

    pub(super) fn is_paused(&self, kind: Kind, now: Instant) -> bool {
        self.pauses[kind as usize].1.is_some_and(|end| now < end)
    }

    /// The delegated append of a block, if it has one.
    pub(super) fn running(&self, block: BlockIndex) -> Option<&PoolOp> {
        self.lanes.get(&block).map(|lane| &lane.running)
    }

    /// Keeps an operation in the lane of its block, or returns it if it need not wait.
    pub(super) fn hold(&mut self, op: PoolOp) -> Option<PoolOp> {
        let Some(lane) = self.lanes.get_mut(&op.block().index) else { return Some(op) };
        lane.waiting.push_back(op);
        None
    }

    pub(super) fn begin(&mut self, running: PoolOp) {
        let block = running.block();
        let former = self.lanes.insert(block.index, Lane { running, waiting: VecDeque::new() });
        assert!(former.is_none(), "two appends to {block} are delegated at once");
    }

    /// Learns from the outcome of a block's delegated append. Returns the pause that this begins, if any.
    pub(super) fn record(
        &mut self,
        block: BlockIndex,
        outcome: &Delegated,
        now: Instant,
    ) -> Option<Duration> {
        let op = self.running(block)?;
        let (kind, bytes, relayed) = (Kind::of(op), op.bytes(), self.relayed(|_| true));
        if outcome.lacking.is_empty() && kind == Kind::Relay {
            self.link.acknowledged(bytes, outcome.transit, relayed);
            self.disks.acknowledged(bytes, outcome.disk, relayed);
            self.last_confirmed = Some(now);
        }
        (!outcome.lacking.is_empty() && !self.is_paused(kind, now)).then(|| self.pause(kind, now))
    }

    fn pause(&mut self, kind: Kind, now: Instant) -> Duration {
        let (backoff, end) = &mut self.pauses[kind as usize];
        if end.is_some_and(|end| now >= end + FORGIVEN_AFTER) {
            backoff.reset();
        }
        let pause = backoff.pause();
        *end = Some(now + pause);
        pause
    }

    /// All peers have the block's delegated append, or will get it before anything else. Returns what has waited for that.
    pub(super) fn end(&mut self, block: BlockIndex) -> VecDeque<PoolOp> {
        self.lanes.remove(&block).map(|lane| lane.waiting).unwrap_or_default()
    }

    /// For a log that moves, as that stores its blocks, or that has failed.
    pub(super) fn clear(&mut self) {
        self.lanes.clear();
    }

    pub(super) fn tick(&mut self) {
        self.link.restart();
        self.disks.restart();
    }

    /// Whether another block may be relayed to these peers.
    pub(super) fn has_room_for(&self, peers: &[PeerId], now: Instant) -> bool {
        if self.last_confirmed.is_none_or(|last| now >= last + WARM_FOR) {
            return self.relayed(|_| true) == 0;
        }
        let is_free = |peer| self.relayed(|peers| peers.contains(peer)) < self.disks.limit();
        self.relayed(|_| true) < self.link.limit() && peers.iter().all(is_free)
    }

    /// The bytes that are being gathered, or wait for that.
    pub(super) fn gathered(&self) -> usize {
        let all = self.lanes.values().flat_map(|it| it.waiting.iter().chain([&it.running]));
        all.filter(|op| Kind::of(op) == Kind::Gather).map(PoolOp::bytes).sum()
    }

    /// The bytes that are being relayed, or gathered.
    pub(super) fn delegated(&self) -> usize {
        self.relayed(|_| true) + self.gathered()
    }

    /// The delegated bytes that take no room in the write buffer. The limit for unsealed blocks covers their memory.
    pub(super) fn unbuffered(&self) -> usize {
        self.relayed(|_| true).min(RELAYED_LEAST) + self.gathered()
    }

    fn relayed(&self, goes_to: impl Fn(&[PeerId]) -> bool) -> usize {
        let running = self.lanes.values().map(|lane| &lane.running);
        running
            .filter(|op| Kind::of(op) == Kind::Relay && goes_to(op.peers()))
            .map(PoolOp::bytes)
            .sum()
    }
}

impl Kind {
    pub(super) fn of(op: &PoolOp) -> Self {
        if let PoolOp::Gather { .. } = op { Self::Gather } else { Self::Relay }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use torus_blockstore::{Append, BlockKind, BlockRef, Epoch, INodeIndex, VolumeId};

    use super::*;

    fn peers(numbers: [u8; 3]) -> Vec<PeerId> {
        numbers.map(|number| PeerId::decode([number; 16])).to_vec()
    }

    /// An append of 1 MiB.
    fn append(index: u64, offset: u32, to: [u8; 3]) -> PoolOp {
        let (volume, kind) = (VolumeId::new(1).unwrap(), BlockKind::Data);
        let block = BlockRef { volume, kind, inode: INodeIndex(1), index: BlockIndex(index) };
        let data = Bytes::from(vec![0; 1 << 20]).into();
        let append =
            Append { block, epoch: Epoch(1), offset, data, sync: false, past_cache: false };
        PoolOp::Append { peers: peers(to), append, end: offset + (1 << 20) }
    }

    #[test]
    fn only_the_requests_for_the_same_block_wait_and_they_keep_their_order() {
        let mut lanes = Lanes::new(8 << 20);
        lanes.begin(append(1, 0, [1, 2, 3]));
        let held = [(1, 10), (2, 0), (1, 20)]
            .map(|(index, offset)| lanes.hold(append(index, offset, [1, 2, 3])).is_none());
        assert_eq!(held, [true, false, true]);
        let offset = |op| if let PoolOp::Append { append, .. } = op { append.offset } else { 0 };
        assert_eq!(Vec::from_iter(lanes.end(BlockIndex(1)).into_iter().map(offset)), [10, 20]);
        assert_eq!(lanes.delegated(), 0);
    }

    #[test]
    fn a_stream_waits_for_a_busy_disk_but_not_for_that_of_another_block() {
        let (mut lanes, now) = (Lanes::new(8 << 20), Instant::now());
        (0..3).for_each(|index| lanes.begin(append(index, 0, [1, 2, 3])));
        lanes.last_confirmed = Some(now);
        assert!(!lanes.has_room_for(&peers([4, 5, 6]), now), "the link may be full");
        for disk_ms in [10, 30, 30, 30, 30, 30] {
            let disk = Duration::from_millis(disk_ms);
            lanes.record(BlockIndex(0), &Delegated { disk, ..Delegated::default() }, now);
        }
        assert_eq!(
            [[4, 5, 6], [3, 4, 5]].map(|it| lanes.has_room_for(&peers(it), now)),
            [true, false]
        );
    }

    #[test]
    fn a_stream_begins_with_one_block() {
        let (mut lanes, now, to) = (Lanes::new(8 << 20), Instant::now(), peers([1, 2, 3]));
        assert!(lanes.has_room_for(&to, now));
        lanes.begin(append(0, 0, [1, 2, 3]));
        assert!(!lanes.has_room_for(&to, now));
        lanes.record(BlockIndex(0), &Delegated::default(), now);
        assert_eq!([now, now + WARM_FOR].map(|at| lanes.has_room_for(&to, at)), [true, false]);
    }

    #[test]
    fn misses_pause_their_kind_for_longer_and_longer() {
        let (mut lanes, start) = (Lanes::new(0), Instant::now());
        lanes.begin(append(0, 0, [1, 2, 3]));
        let missed = Delegated { lacking: peers([1, 2, 3]), ..Delegated::default() };
        let at = |second| start + Duration::from_secs(second);
        let ends = [0, 0, 2, 4, 100].map(|second| {
            lanes.record(BlockIndex(0), &missed, at(second));
            assert!(!lanes.is_paused(Kind::Gather, at(second)));
            (second..).find(|second| !lanes.is_paused(Kind::Relay, at(*second))).unwrap()
        });
        assert_eq!(ends, [1, 1, 4, 8, 101]);
    }
}
