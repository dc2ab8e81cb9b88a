//! Crash tests: a history of calls is interrupted after every operation, with several subsets of
//! the unsynced sectors, and the store that is found afterwards is compared with a model.
//!
//! A block may have its content at the last sync, or any that it had since. A second history then
//! runs on the recovered store and crashes too.
//!
//! Earlier blocks fill the first slots, so that the test uses map entries that cross a sector.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::{Strategy, prop, prop_oneof, proptest};

use super::*;
use crate::{MfileOptions, Piece};

const SMALL: u32 = 1024;
const EARLIER: u64 = 18;
const SLOTS: u64 = 27;
/// Indexes from here on stand for pieces.
const PIECE: u64 = 1000;

/// Every fourth piece takes half a slot, and the others a quarter.
fn block(index: u64) -> BlockRef {
    let piece = if index.is_multiple_of(4) { Piece::all().next() } else { Piece::all().last() };
    piece
        .filter(|_| index >= PIECE)
        .map_or(super::block(index), |piece| piece.of(super::block(index)))
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Append(u64, usize),
    Seal(u64),
    Put(u64, usize),
    PutPiece(u64),
    Delete(u64),
    Pack,
    Sync,
    StartLog,
    RecordLengths,
    WriteBack,
}

/// The state of a block in the model.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    Absent,
    /// The content, and the number of its bytes that are durable.
    Open(Vec<u8>, usize),
    Sealed(Vec<u8>),
}

#[derive(Default)]
struct Model {
    now: BTreeMap<u64, Content>,
    allowed: BTreeMap<u64, BTreeSet<Content>>,
    writes: u64,
    records_lengths: bool,
    /// For open blocks whose synced lengths are recorded: the last one, and the least that a crash may leave.
    lengths: BTreeMap<u64, (usize, usize)>,
}

impl Model {
    /// The model of a store that was just opened.
    fn of(store: &Mfile) -> Self {
        let mut model = Self::default();
        for (held, state) in store.list(None, usize::MAX) {
            let content = match state {
                BlockState::Sealed(seal) => {
                    Content::Sealed(read(store, held, seal.length as usize))
                }
                _ => {
                    let synced = store.synced_length(held).unwrap_or(0) as usize;
                    Content::Open(read(store, held, synced), 0)
                }
            };
            model.now.insert(held.index.0, content);
        }
        model.synced();
        model
    }

    fn now(&self, index: u64) -> Content {
        self.now.get(&index).cloned().unwrap_or(Content::Absent)
    }

    fn set(&mut self, index: u64, content: Content) {
        let before = self.now(index);
        self.allowed.entry(index).or_insert_with(|| [before].into()).insert(content.clone());
        self.now.insert(index, content);
    }

    fn synced(&mut self) {
        for content in self.now.values_mut() {
            if let Content::Open(bytes, durable) = content {
                *durable = bytes.len();
            }
        }
        self.allowed = self.now.iter().map(|(&index, now)| (index, [now.clone()].into())).collect();
    }

    /// A sync that has had work to do makes the lengths durable that the one before has recorded.
    fn record_lengths(&mut self) {
        let now = |index: &u64| match self.now.get(index) {
            Some(Content::Open(bytes, _)) => Some(bytes.len()),
            _ => None,
        };
        self.lengths.retain(|index, _| now(index).is_some());
        if self.lengths.iter().any(|(index, (last, _))| now(index) != Some(*last)) {
            for (index, (last, least)) in &mut self.lengths {
                *least = std::mem::replace(last, now(index).unwrap());
            }
        }
    }

    /// Applies a step to the store and the model. Returns `false` if it failed.
    fn run(&mut self, store: &Mfile, step: Step) -> bool {
        self.writes += 1;
        match step {
            Step::Append(index, length) => {
                let (mut bytes, durable) = match self.now(index) {
                    Content::Absent => {
                        self.lengths.extend(self.records_lengths.then_some((index, (0, 0))));
                        (Vec::new(), 0)
                    }
                    Content::Open(bytes, durable) => (bytes, durable),
                    Content::Sealed(_) => return true,
                };
                if store.state(block(index)) == Some(BlockState::Unsettled) {
                    return self.run(store, Step::Put(index, length));
                }
                let more = content(self.writes, length.min(SMALL as usize - bytes.len()));
                let offset = u32::try_from(bytes.len()).unwrap();
                bytes.extend(&more);
                self.set(index, Content::Open(bytes, durable));
                store.append(block(index), offset, &more).is_ok()
            }
            Step::Seal(index) => {
                let Content::Open(bytes, _) = self.now(index) else {
                    return true;
                };
                let seal = Seal::of(&bytes);
                self.set(index, Content::Sealed(bytes));
                store.seal(block(index), seal).is_ok()
            }
            Step::Put(index, length) => {
                let bytes = content(self.writes, length);
                self.set(index, Content::Sealed(bytes.clone()));
                store.put(block(index), &bytes).is_ok()
            }
            Step::PutPiece(index) => {
                let size =
                    block(index).piece().unwrap().code().piece_size(store.geometry().block_size);
                let bytes = content(self.writes, size as usize);
                self.set(index, Content::Sealed(bytes.clone()));
                store.put_piece(block(index), Seal::of(&bytes), &bytes).is_ok()
            }
            Step::Delete(index) => {
                self.set(index, Content::Absent);
                self.lengths.remove(&index);
                store.delete(block(index)).is_ok()
            }
            Step::Pack => store.pack(usize::MAX).is_ok(),
            Step::StartLog => store.start_intent_log().is_ok(),
            Step::RecordLengths => {
                self.records_lengths = store.record_synced_lengths().is_ok();
                self.records_lengths
            }
            Step::WriteBack => {
                let is_done = self.run(store, Step::Sync) && store.write_back().is_ok();
                if is_done {
                    self.lengths.values_mut().for_each(|(last, least)| *least = *last);
                }
                is_done
            }
            Step::Sync => {
                let synced = store.sync().is_ok();
                if synced {
                    self.record_lengths();
                    self.synced();
                }
                synced
            }
        }
    }

    fn check(&self, store: &Mfile, case: &str) {
        for (&index, allowed) in &self.allowed {
            assert!(
                allowed.iter().any(|content| matches_model(store, index, content)),
                "{case}: block {index} is {:?}, allowed is {:?}",
                store.state(block(index)),
                allowed.iter().map(describe).collect::<Vec<_>>()
            );
        }
        for (&index, &(_, least)) in &self.lengths {
            let is_new = self.allowed[&index].contains(&Content::Absent);
            if !is_new && store.state(block(index)) == Some(BlockState::Unsettled) {
                let found = store.synced_length(block(index)).map(|length| length as usize);
                assert!(found >= Some(least), "{case}: block {index} has {found:?} of {least}");
            }
        }
        for (held, _) in store.list(None, usize::MAX) {
            let known = self.allowed.contains_key(&held.index.0) && held == block(held.index.0);
            assert!(known, "{case}: {held} was never written");
        }
    }
}

fn matches_model(store: &Mfile, index: u64, content: &Content) -> bool {
    match (store.state(block(index)), content) {
        (None, Content::Absent) => true,
        (Some(BlockState::Unsettled), Content::Open(bytes, durable)) => {
            // No crash tears what is said to be synced.
            let intact =
                store.synced_length(block(index)).map_or(0, |it| it as usize).max(*durable);
            bytes.get(..intact) == Some(&read(store, block(index), intact))
        }
        (Some(BlockState::Sealed(seal)), Content::Sealed(bytes)) => {
            seal == Seal::of(bytes)
                && store.content_seal(block(index)) == Some(seal)
                && read(store, block(index), bytes.len()) == *bytes
        }
        _ => false,
    }
}

fn describe(content: &Content) -> String {
    match content {
        Content::Absent => "absent".to_owned(),
        Content::Open(bytes, durable) => format!("open, {durable} of {} bytes", bytes.len()),
        Content::Sealed(bytes) => format!("sealed, {} bytes", bytes.len()),
    }
}

fn open_small(disk: &SimDisk) -> Mfile {
    open_with(disk, SMALL)
}

/// `block_size` applies to a new store.
pub(super) fn open_with(disk: &SimDisk, block_size: u32) -> Mfile {
    try_open(disk, block_size).unwrap()
}

fn try_open(disk: &SimDisk, block_size: u32) -> Result<Mfile, Error> {
    let identity = PeerIdentity::open(disk.shared(), Path::new(DIR), PEER)?;
    let block_size = Mfile::block_size_of(&identity)?.unwrap_or(block_size);
    let options = MfileOptions { block_size, capacity_bytes: SLOTS * u64::from(block_size) };
    Mfile::open(Arc::new(identity), options)
}

/// Its slots are large enough for seven cells.
fn disk_with_cells() -> SimDisk {
    let disk = SimDisk::new(1, 2 << 20);
    open_with(&disk, 32 << 10);
    disk
}

fn disk_with_earlier_blocks() -> SimDisk {
    let disk = SimDisk::new(1, 2 << 20);
    let store = open_small(&disk);
    for index in 0..EARLIER {
        store.put(block(100 + index), &content(index, 300)).unwrap();
    }
    store.sync().unwrap();
    disk
}

/// Runs `steps` and crashes after `operations` operations. Returns `true` if all steps succeeded.
fn run(disk: &SimDisk, steps: &[Step], operations: u64) -> (Model, bool) {
    let store = open_small(disk);
    let mut model = Model::of(&store);
    disk.crash_after(operations);
    let on = steps.iter().all(|&step| model.run(&store, step));
    (model, on)
}

/// Opens the store after a crash, checks it, and checks that a second crash changes nothing.
/// Returns the disk to continue with.
fn check_after(disk: &SimDisk, model: &Model, seed: u64, case: &str) -> SimDisk {
    let mut disk = disk.after_crash(seed);
    if seed % 3 == 2 {
        // The recovery is interrupted too.
        disk.crash_after(model.writes.wrapping_mul(seed) % 24);
        drop(try_open(&disk, SMALL));
        disk = disk.after_crash(seed);
    }
    let store = open_small(&disk);
    model.check(&store, case);
    let again = disk.after_crash(0);
    let found = open_small(&again);
    let list = store.list(None, usize::MAX);
    assert_eq!(found.list(None, usize::MAX), list, "{case}: the second recovery differs");
    model.check(&found, case);
    assert!(!found.may_hide_blocks(), "{case}: an entry is damaged");
    assert!(found.used_blocks() <= found.stored_blocks(), "{case}: a slot is lost");
    disk.after_crash(1)
}

/// Explores the histories as they are, and with an intent log that every second sync writes back, without and
/// with synced lengths.
fn explore(base: &SimDisk, first: &[Step], second: &[Step], seeds: u64) {
    crash_everywhere(base, first, second, seeds);
    let mut syncs = [Step::Sync, Step::WriteBack].into_iter().cycle();
    let steps =
        first.iter().map(|it| if let Step::Sync = it { syncs.next().unwrap() } else { *it });
    let steps: Vec<_> = steps.collect();
    for start in [Step::StartLog, Step::RecordLengths] {
        crash_everywhere(base, &[&[start], &steps[..]].concat(), second, seeds);
    }
}

/// Crashes after every operation of `first`, and after each of these crashes also during `second`.
fn crash_everywhere(base: &SimDisk, first: &[Step], second: &[Step], seeds: u64) {
    for operations in 0.. {
        let mut stayed_on = false;
        for seed in 0..seeds {
            let disk = base.after_crash(1);
            let (model, on) = run(&disk, first, operations);
            stayed_on = on;
            let case = format!("{operations} operations, seed {seed}");
            let disk = check_after(&disk, &model, seed, &case);
            let (model, _) = run(&disk, second, (operations * 7 + seed * 3) % 40);
            check_after(&disk, &model, operations + seed, &format!("{case}, second crash"));
        }
        if stayed_on {
            return;
        }
    }
}

#[test]
fn all_operations() {
    use Step::{Append, Delete, Put, Seal, Sync};
    let first = [
        Append(1, 600),
        Append(2, 100),
        Sync,
        Append(1, 424),
        Sync,
        Seal(1),
        Append(3, 700),
        Sync,
        Put(2, 900),
        Sync,
        Delete(1),
        Append(4, 10),
        Sync,
        Append(1, 5),
        Sync,
        Put(3, 512),
        Put(3, 100),
        Delete(4),
        Sync,
    ];
    let second = [
        Put(1, 300),
        Append(5, 1000),
        Sync,
        Delete(2),
        Delete(3),
        Sync,
        Append(2, 700),
        Seal(2),
        Append(3, 1),
        Sync,
        Put(4, 1024),
        Sync,
    ];
    explore(&disk_with_earlier_blocks(), &first, &second, 12);
}

#[test]
fn a_block_is_rewritten_after_a_delete_without_a_sync() {
    use Step::{Append, Delete, Put, Seal, Sync};
    let first = [
        Put(1, 600),
        Sync,
        Delete(1),
        Append(1, 600),
        Seal(1),
        Delete(1),
        Put(1, 700),
        Sync,
        Delete(1),
        Put(1, 800),
        Put(1, 900),
        Sync,
        Delete(1),
        Sync,
        Append(1, 100),
        Sync,
        Seal(1),
        Delete(1),
        Sync,
    ];
    let second = [Append(1, 50), Sync, Seal(1), Sync, Put(1, 60), Delete(1), Sync, Put(1, 9), Sync];
    explore(&disk_with_earlier_blocks(), &first, &second, 12);
}

#[test]
fn slots_are_reused() {
    use Step::{Append, Delete, Put, Sync};
    // Nine slots are free. The store must sync by itself to free more.
    let mut first = Vec::new();
    for round in 0..4 {
        for index in 0..7 {
            first.push(Append(index, 512 + 64 * round));
        }
        first.push(Put(3, 1024));
        for index in 0..7 {
            first.push(Delete(index));
        }
    }
    let second = [Append(1, 1024), Append(2, 1024), Sync, Append(3, 1024), Sync];
    explore(&disk_with_earlier_blocks(), &first, &second, 6);
}

#[test]
fn blocks_are_packed_replaced_and_deleted() {
    use Step::{Append, Delete, Pack, Put, Seal, Sync};
    // The first shared slot has held a block before, and holds one afterwards.
    let mut first: Vec<_> = (0..10).map(|index| Put(index, 900)).collect();
    first.extend([Sync, Delete(0), Sync, Pack, Sync, Put(1, 700), Delete(2), Sync]);
    first.extend([Append(2, 600), Seal(2), Pack, Delete(1), Sync]);
    first.extend((2..9).map(Delete));
    first.extend([Sync, Sync, Append(0, 1000), Sync]);
    let second = [Pack, Put(3, 50), Pack, Sync, Delete(9), Delete(3), Sync, Put(4, 9), Pack, Sync];
    explore(&disk_with_cells(), &first, &second, 12);
}

#[test]
fn pieces_are_stored_moved_together_and_deleted() {
    use Step::{Delete, Pack, Put, PutPiece, Sync};
    let mut first: Vec<_> = (PIECE..PIECE + 9).map(PutPiece).collect();
    first.extend([
        Sync,
        PutPiece(PIECE + 1),
        Delete(PIECE),
        Delete(PIECE + 2),
        Delete(PIECE + 3),
        Sync,
    ]);
    // The slots that become free then hold a block, and pieces of the other size.
    first.extend([Pack, Sync, Sync, Put(1, 1024), PutPiece(PIECE + 9), Sync]);
    let second = [
        PutPiece(PIECE + 12),
        Delete(PIECE + 5),
        Sync,
        Pack,
        Put(2, 1024),
        PutPiece(PIECE + 2),
        Sync,
    ];
    explore(&disk_with_earlier_blocks(), &first, &second, 8);
}

#[test]
fn the_intent_log_fills_up_and_wraps_around() {
    use Step::{Append, Delete, Put, Seal, StartLog, Sync};
    let mut first = vec![StartLog];
    // Pieces share slots, so the log is full before the store.
    first.extend((PIECE..PIECE + 60).flat_map(|index| [Step::PutPiece(index), Sync]));
    for index in 0..12 {
        first.extend([Append(index, 600), Sync, Seal(index), Sync, Delete(index), Sync]);
    }
    crash_everywhere(&disk_with_cells(), &first, &[Put(1, 9), Sync, Put(1, 900), Sync], 3);
}

#[test]
fn synced_lengths_lag_by_one_sync_at_most() {
    use Step::{Append, RecordLengths, Seal, Sync};
    // They fill the log, so that a sync also stores them in the tables itself.
    let mut first = vec![RecordLengths];
    first.extend((0..50).flat_map(|_| [Append(1, 15), Append(2, 9), Append(3, 20), Sync]));
    first.extend([Append(1, 200), Seal(1), Append(4, 600), Sync]);
    crash_everywhere(&disk_with_earlier_blocks(), &first, &[Seal(2), Sync], 4);
}

fn step() -> impl Strategy<Value = Step> {
    let index = 0..5_u64;
    prop_oneof![
        3 => (index.clone(), 0..600_usize).prop_map(|(index, length)| Step::Append(index, length)),
        2 => index.clone().prop_map(Step::Seal),
        2 => (index.clone(), 0..1024_usize).prop_map(|(index, length)| Step::Put(index, length)),
        2 => index.prop_map(Step::Delete),
        1 => (PIECE..PIECE + 3).prop_map(Step::PutPiece),
        1 => (PIECE..PIECE + 3).prop_map(Step::Delete),
        2 => prop::strategy::Just(Step::Pack),
        3 => prop::strategy::Just(Step::Sync),
        2 => prop::strategy::Just(Step::StartLog),
        1 => prop::strategy::Just(Step::RecordLengths),
        1 => prop::strategy::Just(Step::WriteBack),
    ]
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(24))]

    #[test]
    fn any_history(
        first in prop::collection::vec(step(), 1..14),
        second in prop::collection::vec(step(), 1..10),
    ) {
        explore(&disk_with_earlier_blocks(), &first, &second, 5);
        explore(&disk_with_cells(), &first, &second, 5);
    }

    /// Each operation fails once. Acknowledged data must survive.
    #[test]
    fn any_fault(steps in prop::collection::vec(step(), 1..14), has_cells: bool) {
        let base = if has_cells { disk_with_cells() } else { disk_with_earlier_blocks() };
        for nth in 1.. {
            let disk = base.after_crash(1);
            let store = open_small(&disk);
            let mut model = Model::of(&store);
            let begin = disk.operations();
            disk.fail(nth, Fault::Io);
            // Stop at the first error, because the model does not cover what follows.
            let succeeded = steps.iter().all(|&step| model.run(&store, step));
            if succeeded && disk.operations() - begin < nth {
                break;
            }
            drop(store);
            for seed in 0..3 {
                check_after(&disk, &model, seed, &format!("fault at {nth}, seed {seed}"));
            }
        }
    }
}
