//! Decides when garbage collection runs and which blocks it copies.
//!
//! Pure. Garbage collection copies the live pages of a block to the end of the log. The block is
//! dead then, and deleted after the next checkpoint. Victims are chosen by the cost-benefit policy
//! of the log-structured file system of Rosenblum and Ousterhout (SOSP '91), with the logarithm of
//! the age. At 75 % utilisation and uniform overwrites it copies 1.2 pages per page written. It
//! skips recently written blocks, as most of their pages will be overwritten soon.
//!
//! On a peer, every block takes the space of a full one. So its unused end counts as garbage. Each
//! checkpoint closes a block, however short it is. Short blocks are merged as soon as there are a
//! few, because that costs little and frees much.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use torus_blockstore::{BlockIndex, INodeIndex, Space};
use torus_metadata_core::Mark;

use crate::record::PAGE;
use crate::snapshot_position::SnapshotPosition;
use crate::table::{BlockTable, Entry};

/// A survey finds `MIN_VICTIMS` victims, or one per `BLOCKS_PER_VICTIM` blocks if that is more. So its cost per victim
/// is the same at any size.
const MIN_VICTIMS: usize = 64;
const BLOCKS_PER_VICTIM: usize = 1024;
/// Parts of the table that one step scans, which takes about 0.2 ms.
const PARTS_PER_STEP: u32 = 8;
/// Live bytes per allowed byte of garbage while peers have room (25 % garbage), and on full peers
/// (10 %).
const LIVE_PER_GARBAGE: u64 = 3;
const LIVE_PER_GARBAGE_WHEN_FULL: u64 = 9;

/// How much garbage is allowed: a quarter of the stored bytes, or up to half of them while clients
/// are busy and the peers have much room. In a nearly full cluster it is reduced by the missing
/// space, down to a tenth. Collecting no more than necessary keeps copying cheap: with half the
/// garbage, a victim has twice as much to copy per byte freed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GarbageLimit {
    /// Bytes of garbage that are always allowed while there is room.
    pub(crate) least: u64,
    /// Bytes to free until the cluster is no longer nearly full.
    pub(crate) to_free: u64,
    /// Bytes of garbage that are allowed in addition.
    pub(crate) spare: u64,
}

/// The additional garbage that busy clients may leave beside `live` bytes: up to half of the stored
/// bytes in all. Several volumes together leave a quarter of the space free, which is five times what
/// is wanted.
pub(crate) fn spare_garbage(live: u64, space: Space) -> u64 {
    let room = space.free.saturating_sub(space.wanted.saturating_mul(5));
    (live - live / LIVE_PER_GARBAGE).min(room / 4)
}

impl GarbageLimit {
    /// How many of `garbage` bytes are allowed beside `live` bytes.
    pub(crate) fn allowed(&self, live: u64, garbage: u64) -> u64 {
        let when_full = live / LIVE_PER_GARBAGE_WHEN_FULL;
        let most = (live / LIVE_PER_GARBAGE + self.spare).max(self.least);
        garbage.saturating_sub(self.to_free).clamp(when_full, most)
    }
}

/// Whether there is more garbage than is allowed on full peers.
pub(crate) fn has_excess_garbage(live: u64, garbage: u64) -> bool {
    garbage > live / LIVE_PER_GARBAGE_WHEN_FULL
}

/// A scan of the block table for victims, in short steps. The table may change between them.
#[derive(Debug)]
pub(crate) struct Survey {
    block_size: u32,
    pinned: Option<SnapshotPosition>,
    cold: Option<Mark>,
    end: (INodeIndex, BlockIndex),
    limit: GarbageLimit,
    next_part: u32,
    /// The size of the sealed blocks that no snapshot needs, and their live bytes.
    stored: u64,
    live: u64,
    /// Score, number and gain of the best blocks so far.
    best: BinaryHeap<Reverse<(u64, u32, u64)>>,
}

impl Survey {
    /// Blocks before `pinned` belong to a snapshot, so copying them would free nothing. `end` is the end of the log, from
    /// which ages are counted.
    pub(crate) fn new(
        block_size: u32,
        pinned: Option<SnapshotPosition>,
        end: (INodeIndex, BlockIndex),
        limit: GarbageLimit,
    ) -> Self {
        Self {
            block_size,
            pinned,
            cold: None,
            end,
            limit,
            next_part: 0,
            stored: 0,
            live: 0,
            best: BinaryHeap::new(),
        }
    }

    /// Skips the blocks before a mark. Copying them would free space on one class and use it on another.
    pub(crate) fn without_cold(self, cold: Option<Mark>) -> Self {
        Self { cold, ..self }
    }

    /// Scans the next parts. Returns whether the whole table has been scanned.
    pub(crate) fn step(&mut self, table: &BlockTable) -> bool {
        let most = MIN_VICTIMS.max(table.count() as usize / BLOCKS_PER_VICTIM);
        for (number, entry) in (self.next_part..self.next_part + PARTS_PER_STEP)
            .flat_map(|part| table.entries_of(part))
        {
            let is_pinned = self.pinned.is_some_and(|it| it.follows(entry.block))
                || self.cold.is_some_and(|mark| mark.covers(&entry.block));
            // Dead blocks are deleted after the next checkpoint without copying.
            if !table.is_own(&entry) || is_pinned || entry.seal.is_none() || entry.live == 0 {
                continue;
            }
            self.stored += u64::from(self.block_size);
            self.live += entry.live_bytes();
            let scored = (
                score(&entry, self.block_size, age(&entry, self.end)),
                number,
                gain(&entry, self.block_size),
            );
            let is_better =
                self.best.len() < most || self.best.peek().is_some_and(|worst| worst.0 < scored);
            // Less than a page is not worth copying.
            if is_better && scored.2 >= u64::from(PAGE) {
                self.best.push(Reverse(scored));
                if self.best.len() > most {
                    self.best.pop();
                }
            }
        }
        self.next_part += PARTS_PER_STEP;
        self.next_part >= table.part_count()
    }

    /// The blocks to copy, best first; none while the garbage is within the limit.
    pub(crate) fn victims(self) -> Vec<u32> {
        let garbage = self.stored.saturating_sub(self.live);
        // The copies take a block too, so a lower gain would free nothing.
        let gain: u64 = self.best.iter().map(|Reverse((.., gain))| gain).sum();
        if garbage <= self.limit.allowed(self.live, garbage) || gain < u64::from(self.block_size) {
            return Vec::new();
        }
        self.best.into_sorted_vec().into_iter().map(|Reverse((_, number, _))| number).collect()
    }
}

/// The age of a block: how many blocks the log has grown since it was written. Older generations count as old.
fn age(entry: &Entry, end: (INodeIndex, BlockIndex)) -> u64 {
    match entry.block.inode == end.0 {
        true => end.1.0.saturating_sub(entry.block.index.0).max(1),
        false => end.1.0 + 4096,
    }
}

/// Bytes that copying the block frees. A record's header takes up to an eighth of a page if the record
/// has only one page.
fn gain(entry: &Entry, block_size: u32) -> u64 {
    let live = entry.live_bytes();
    u64::from(block_size).saturating_sub(live + live / 8)
}

/// Benefit divided by cost.
fn score(entry: &Entry, block_size: u32, age: u64) -> u64 {
    let size = u64::from(block_size);
    let live = entry.live_bytes();
    let logarithm = u64::from(u64::BITS - age.leading_zeros());
    size.saturating_sub(live) * 1024 / (size + live) * (1 + logarithm)
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockSpec, Seal, VolumeId};
    use torus_metadata_core::{LogPosition, SnapshotId};

    use super::*;

    const INODE: INodeIndex = INodeIndex(1);
    const END: (INodeIndex, BlockIndex) = (INODE, BlockIndex(1000));

    const ROOM: GarbageLimit = GarbageLimit { least: 8 << 20, to_free: 0, spare: 0 };
    const NO_ROOM: GarbageLimit = GarbageLimit { least: 8 << 20, to_free: u64::MAX, spare: 0 };

    /// A table of blocks with 128 pages each, of which `live` are live.
    fn table(live: &[u32]) -> BlockTable {
        let mut table = BlockTable::new(VolumeId::new(1).unwrap(), BlockSpec::default());
        for (index, live) in live.iter().enumerate() {
            let number = table.add(INODE, BlockIndex(index as u64));
            table.add_live(number, *live, 0);
            table.sealed(number, Seal { length: 128 * PAGE, crc: 0 });
        }
        table
    }

    struct Found {
        stored: u64,
        victims: Vec<u32>,
    }

    fn survey_of(
        table: &BlockTable,
        pinned: Option<LogPosition>,
        end: (INodeIndex, BlockIndex),
        limit: GarbageLimit,
    ) -> Found {
        let pinned = pinned.map(|position| SnapshotPosition {
            id: SnapshotId(1),
            position,
            inode: INODE,
            lineage: 0,
        });
        let mut survey = Survey::new(128 * PAGE, pinned, end, limit);
        while !survey.step(table) {}
        Found { stored: survey.stored, victims: survey.victims() }
    }

    #[test]
    fn a_large_table_takes_many_steps_and_has_more_victims() {
        let mut blocks = vec![60; 100 * BLOCKS_PER_VICTIM];
        blocks[99_000] = 1;
        let (table, end) = (table(&blocks), (INODE, BlockIndex(1 << 20)));
        assert!(!Survey::new(128 * PAGE, None, end, ROOM).step(&table));
        let victims = survey_of(&table, None, end, NO_ROOM).victims;
        assert_eq!((victims[0], victims.len()), (99_000, 100));
    }

    #[test]
    fn the_emptiest_blocks_are_copied_first() {
        let mut blocks = vec![100; 300];
        (blocks[7], blocks[9]) = (3, 1);
        let survey = survey_of(&table(&blocks), None, END, NO_ROOM);
        assert_eq!(survey.victims[..2], [9, 7]);
        assert_eq!(survey.victims.len(), MIN_VICTIMS);
        assert_eq!(survey.stored, 300 * 128 * 4096);
    }

    #[test]
    fn nothing_is_copied_while_garbage_is_within_the_limit() {
        assert_eq!(survey_of(&table(&[97; 300]), None, END, ROOM).victims, [0_u32; 0]);
        assert_ne!(survey_of(&table(&[88; 300]), None, END, ROOM).victims, [0_u32; 0]);
        assert_eq!(survey_of(&table(&[1; 10]), None, END, ROOM).victims, [0_u32; 0], "too little");
    }

    #[test]
    fn only_the_missing_space_is_collected() {
        let allowed =
            |garbage, to_free| GarbageLimit { least: 0, to_free, spare: 0 }.allowed(900, garbage);
        assert_eq!([allowed(250, 0), allowed(350, 0)], [250, 300]);
        assert_eq!([allowed(250, 30), allowed(350, 30)], [220, 300]);
        assert_eq!([allowed(250, 200), allowed(250, u64::MAX), allowed(90, 0)], [100; 3]);
    }

    #[test]
    fn busy_clients_leave_more_garbage_while_there_is_much_room() {
        let allowed = |free| {
            let spare = spare_garbage(900, Space { free, wanted: 100, for_log: free });
            GarbageLimit { least: 0, to_free: 0, spare }.allowed(900, u64::MAX)
        };
        assert_eq!([0, 500, 900, 2900, u64::MAX].map(allowed), [300, 300, 400, 900, 900]);
    }

    #[test]
    fn of_two_equally_empty_blocks_the_older_is_copied_first() {
        let survey = survey_of(&table(&[50; 990]), None, END, ROOM);
        assert_eq!(survey.victims.first().map(|number| *number < 500), Some(true));
    }

    #[test]
    fn blocks_of_a_snapshot_are_not_copied() {
        let pinned = LogPosition { inode: INODE, block: BlockIndex(300), offset: 0 };
        let blocks: Vec<u32> = (0..600).map(|index| if index < 300 { 1 } else { 60 }).collect();
        let survey = survey_of(&table(&blocks), Some(pinned), END, ROOM);
        assert!(survey.victims.iter().all(|number| *number >= 300), "{:?}", survey.victims);
        assert!(!survey.victims.is_empty());
    }

    #[test]
    fn the_unused_ends_of_blocks_are_garbage() {
        let mut table = table(&[]);
        for index in 0..300 {
            let number = table.add(INODE, BlockIndex(index));
            table.add_live(number, 10, 0);
            table.sealed(number, Seal { length: 11 * PAGE, crc: 0 });
        }
        let survey = survey_of(&table, None, END, ROOM);
        assert_eq!((survey.stored, survey.victims.len()), (300 * 128 * 4096, MIN_VICTIMS));
    }

    #[test]
    fn copies_that_would_free_no_block_are_not_made() {
        let victims = |live: &[u32]| survey_of(&table(live), None, END, NO_ROOM).victims.len();
        assert_eq!([victims(&[3]), victims(&[3, 128, 128]), victims(&[3, 3])], [0, 0, 2]);
    }

    #[test]
    fn full_and_dead_blocks_are_not_copied() {
        let mut blocks = vec![128; 100];
        blocks.extend(vec![0; 100]);
        assert_eq!(survey_of(&table(&blocks), None, END, NO_ROOM).victims, [0_u32; 0]);
    }
}
