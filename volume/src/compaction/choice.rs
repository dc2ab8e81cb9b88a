//! Chooses the sources of a compaction. Pure.

use torus_blockstore::{BlockRef, Space};

use crate::block_bits::BlockBits;
use crate::forwarding::Manifest;
use crate::record::PAGE;

/// A compaction begins when the fraction `BEGIN` of the blocks is garbage, and leaves at most `END`.
/// `docs/decisions/aging.md` compares other choices.
const BEGIN: (u64, u64) = (1, 5);
const END: (u64, u64) = (1, 8);
/// The thresholds in a cluster that is nearly full.
const BEGIN_WHEN_FULL: (u64, u64) = (1, 10);
const END_WHEN_FULL: (u64, u64) = (1, 16);

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) block_size: u32,
    pub(super) blocks_min: u64,
    /// The size of the map, which is read and later rewritten. A compaction must free twice as much.
    pub(super) map_bytes: u64,
    pub(super) space: Space,
    /// How many peers may be compacting at the same time.
    pub(super) peers: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Sources(BlockBits),
    TooLittleGarbage,
    TooLittleSpace,
}

impl Limits {
    /// The pages of a full block.
    pub(super) fn capacity(&self) -> u32 {
        self.block_size / PAGE - 1
    }

    pub(super) fn is_nearly_full(&self) -> bool {
        self.space.free < self.space.wanted
    }

    /// The most bytes to copy. The sources are freed only at the end, and writers need space meanwhile. In a full
    /// cluster, half of the reserve may be used, as deleting snapshots might otherwise free nothing.
    pub(super) fn room(&self) -> u64 {
        (self.space.free / 2).max(self.space.wanted / 2 / self.peers.max(1))
    }

    /// The fewest pages that are worth freeing.
    pub(super) fn gain_min(&self) -> u64 {
        (self.blocks_min * u64::from(self.capacity())).max(2 * self.map_bytes / u64::from(PAGE))
    }
}

/// `blocks` returns each block with the number of its needed pages. The emptiest ones are chosen.
pub(super) fn choose<I: Iterator<Item = (BlockRef, u32)>>(
    blocks: impl Fn() -> I,
    limits: Limits,
) -> Choice {
    let capacity = u64::from(limits.capacity());
    let mut counts = vec![0_u64; capacity as usize + 1];
    blocks().for_each(|(_, pages)| counts[u64::from(pages).min(capacity) as usize] += 1);
    let stored = counts.iter().sum::<u64>() * capacity;
    let garbage: u64 =
        counts.iter().zip(0..).map(|(count, pages)| count * (capacity - pages)).sum();
    let (begin, end) =
        if limits.is_nearly_full() { (BEGIN_WHEN_FULL, END_WHEN_FULL) } else { (BEGIN, END) };
    if garbage * begin.1 <= stored * begin.0 || garbage < limits.gain_min() {
        return Choice::TooLittleGarbage;
    }
    let mut room = limits.room() / u64::from(PAGE);
    let mut gain = 0;
    let wanted = ((garbage * end.1 - stored * end.0) / (end.1 - end.0)).max(limits.gain_min());
    for (count, pages) in counts.iter_mut().zip(0..) {
        let enough = if pages < capacity {
            wanted.saturating_sub(gain).div_ceil(capacity - pages)
        } else {
            0
        };
        *count = (*count).min(enough).min(room / pages.max(1));
        room -= *count * pages;
        gain += *count * (capacity - pages);
    }
    if gain < limits.gain_min() {
        return Choice::TooLittleSpace;
    }
    let mut sources = BlockBits::default();
    let most = Manifest::groups_max(limits.block_size);
    for (block, pages) in blocks() {
        let left = &mut counts[u64::from(pages).min(capacity) as usize];
        if *left > 0 && sources.groups().len() < most {
            *left -= 1;
            sources.insert(block);
        }
    }
    Choice::Sources(sources)
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockKind, INodeIndex, VolumeId};

    use super::*;

    const ROOM: Space = Space { free: u64::MAX, wanted: 0, for_log: u64::MAX };

    /// There are this many blocks with these pages of 127. Returns how many of each are chosen.
    fn chosen(blocks: &[(usize, u32)], map_bytes: u64, space: Space) -> Result<Vec<usize>, Choice> {
        let pages: Vec<u32> =
            blocks.iter().flat_map(|(count, pages)| vec![*pages; *count]).collect();
        let block = |index| BlockRef {
            volume: VolumeId::new(1).unwrap(),
            kind: BlockKind::Data,
            inode: INodeIndex(1),
            index: BlockIndex(index),
        };
        let all = || (0..).map(block).zip(pages.iter().copied());
        match choose(
            all,
            Limits { block_size: 128 * PAGE, blocks_min: 8, map_bytes, space, peers: 3 },
        ) {
            Choice::Sources(sources) => {
                let count = |of: u32| {
                    all().filter(|(block, pages)| *pages == of && sources.contains(*block)).count()
                };
                Ok(blocks.iter().map(|(_, pages)| count(*pages)).collect())
            }
            other => Err(other),
        }
    }

    #[test]
    fn the_emptiest_blocks_are_chosen_until_an_eighth_is_garbage() {
        assert_eq!(chosen(&[(700, 120), (200, 64), (100, 1)], 0, ROOM), Ok(vec![0, 59, 100]));
        assert_eq!(chosen(&[(1000, 102)], 0, ROOM), Err(Choice::TooLittleGarbage));
    }

    #[test]
    fn the_gain_must_pay_for_the_forwarding_and_the_map() {
        assert_eq!(chosen(&[(8, 1)], 0, ROOM), Err(Choice::TooLittleGarbage));
        assert_eq!(chosen(&[(20, 1)], 0, ROOM), Ok(vec![20]));
        assert_eq!(chosen(&[(20, 1)], 6 << 20, ROOM), Err(Choice::TooLittleGarbage));
    }

    #[test]
    fn a_nearly_full_cluster_begins_earlier_and_copies_what_fits() {
        let space =
            |free: u64, reserve: u64| Space { free: free << 19, wanted: reserve << 19, ..ROOM };
        assert_eq!(chosen(&[(1000, 110)], 0, space(200, 300)), Ok(vec![116]));
        assert_eq!(chosen(&[(1000, 110)], 0, space(0, 600)), Ok(vec![116]));
        assert_eq!(chosen(&[(1000, 110)], 0, space(20, 30)), Err(Choice::TooLittleSpace));
    }
}
