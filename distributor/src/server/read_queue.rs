//! Decides which reads go to the disk, and how many at once. Pure.
//!
//! A sync waits behind all reads that the disk has. So the disk gets only as many as it serves without slowing down: a
//! few if it is a hard disk, and many if it works in parallel. The others wait here, where volumes take turns.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use torus_blockstore::VolumeId;

const DEPTH_MIN: u32 = 3;
const DEPTH_MAX: u32 = 256;
/// Reads that take less than this never reduce the queue depth.
const QUICK: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct ReadQueue<T> {
    waiting: BTreeMap<VolumeId, VecDeque<T>>,
    last_turn: Option<VolumeId>,
    running: u32,
    depth: u32,
    /// The average latency of a read that starts on an idle disk.
    alone: Option<Duration>,
}

/// The right to use the disk for one read.
#[derive(Debug)]
pub(super) struct Turn {
    is_alone: bool,
}

impl<T> ReadQueue<T> {
    pub(super) fn new() -> Self {
        Self {
            waiting: BTreeMap::new(),
            last_turn: None,
            running: 0,
            depth: DEPTH_MIN,
            alone: None,
        }
    }

    pub(super) fn push(&mut self, volume: VolumeId, read: T) {
        self.waiting.entry(volume).or_default().push_back(read);
    }

    /// The next read, if the disk can take it now.
    pub(super) fn pop(&mut self) -> Option<(T, Turn)> {
        if self.running >= self.depth {
            return None;
        }
        let later = self.waiting.range((self.last_turn.map_or(Unbounded, Excluded), Unbounded));
        let volume = *later.chain(&self.waiting).next()?.0;
        let reads = self.waiting.get_mut(&volume)?;
        let read = reads.pop_front()?;
        if reads.is_empty() {
            self.waiting.remove(&volume);
        }
        self.last_turn = Some(volume);
        self.running += 1;
        Some((read, Turn { is_alone: self.running == 1 }))
    }

    pub(super) fn done(&mut self, Turn { is_alone }: Turn, took: Duration) {
        self.running -= 1;
        if is_alone {
            self.alone = Some(self.alone.map_or(took, |usual| (usual * 7 + took) / 8));
        }
        if took > QUICK.max(2 * self.alone.unwrap_or_default()) {
            self.depth = (self.depth * 7 / 8).max(DEPTH_MIN);
        } else if !self.waiting.is_empty() {
            self.depth = (self.depth + 1).min(DEPTH_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::volume;

    /// How many reads a disk has in the end, if one takes `millis` with so many in the disk.
    fn depth(millis: fn(u64) -> u64) -> usize {
        let (mut queue, mut running) = (ReadQueue::new(), VecDeque::new());
        (0..2000).for_each(|_| queue.push(volume(1), ()));
        for _ in 0..1000 {
            if let Some((turn, took)) = running.pop_front() {
                queue.done(turn, took);
            }
            while let Some(((), turn)) = queue.pop() {
                running.push_back((turn, Duration::from_millis(millis(running.len() as u64 + 1))));
            }
        }
        running.len()
    }

    #[test]
    fn a_disk_gets_as_many_reads_as_it_serves_in_parallel() {
        assert_eq!(depth(|reads| 8 * reads), 3, "a hard disk");
        assert_eq!(depth(|reads| reads / 32), 256, "an SSD");
        assert_eq!(depth(|_| 30), 256, "a distant array");
    }

    #[test]
    fn volumes_take_turns() {
        let mut queue = ReadQueue::new();
        [2, 2, 2, 2, 1, 3, 1].into_iter().for_each(|id| queue.push(volume(id), id));
        let next = || {
            let (id, turn) = queue.pop()?;
            queue.done(turn, Duration::ZERO);
            Some(id)
        };
        assert_eq!(Vec::from_iter(std::iter::from_fn(next)), [1, 2, 3, 1, 2, 2, 2]);
    }
}
