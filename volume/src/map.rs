//! The volume's map: where in the log each page is stored. It is a tree whose leaves exist only for
//! mapped pages, and only some of them are in memory.
//!
//! Pure: [`take_loads`](Map::take_loads) returns the objects to read, and
//! [`finish_load`](Map::finish_load) takes their bytes. A change of a leaf that is not in memory is
//! queued until the leaf is loaded, so writes never wait for the map. A lookup is possible when
//! [`ready`](Map::ready) returns true.
//!
//! A page counts as live in its new block as soon as it is mapped. It stops counting in its old block when its leaf is
//! loaded, or its [patch](patching) is merged. So live counts are never too low. [`Map::check`] asserts that.

mod check;
mod eviction;
mod loading;
mod patch;
mod patching;
mod preparation;
mod shared;
mod unchanged;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use torus_blockstore::{BlockSpec, INodeRef, VolumeId};

pub(crate) use self::patching::Budget;
pub(crate) use self::shared::SharedMap;
use crate::checkpoint::{BRANCH_LEAVES, Index, LeafPlace, ObjectRef, Objects, Root, Written};
use crate::extent::{LEAF_MEMORY_MAX, LEAF_PAGES, Leaf, Location, Run, StoredRun};
use crate::position::Position;
use crate::record::{Header, RecordExtent};
use crate::table::{BlockTable, PART_NUMBERS};

const BRANCH_PAGES: u64 = BRANCH_LEAVES * LEAF_PAGES;

/// A change of a run of pages.
#[derive(Clone, Copy, Debug)]
struct Change {
    page: u64,
    count: u32,
    location: Option<Location>,
}

impl Change {
    fn end(&self) -> u64 {
        self.page + u64::from(self.count)
    }
}

/// An object that was read, and cannot be used until parts of the table are loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Waiter {
    Leaf(u64),
    Patch(u64, usize),
}

/// A leaf that is in memory, or is being loaded.
#[derive(Debug)]
enum Slot {
    Loaded {
        /// Copy-on-write, as a checkpoint in progress may still need the old version.
        leaf: Arc<Leaf>,
        /// Whether it was used since the clock hand passed it last.
        is_touched: bool,
    },
    Loading {
        /// Set when it was read and only parts of the table are missing.
        leaf: Option<Leaf>,
        /// Changes to apply when it is loaded.
        changes: Vec<Change>,
        /// Whether the next checkpoint must store it, changed or not.
        must_rewrite: bool,
    },
}

/// Identifies an object of the checkpoint to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ObjectName {
    Branch(u64),
    Leaf(u64),
    Part(u32),
    Tally(u32),
    /// The number of a branch, and the index of its patch, counted from the oldest.
    Patch(u64, usize),
}

/// The map of a volume and the table of the blocks that it refers to.
#[derive(Debug)]
pub(crate) struct Map {
    leaves: BTreeMap<u64, Slot>,
    /// Branches that are being read, each with the changes of its pages.
    loading_branches: BTreeMap<u64, Vec<Change>>,
    /// Parts that are being read, each with the bytes of the part or of its tally, whichever arrived first.
    loading_parts: BTreeMap<u32, Option<Vec<u8>>>,
    to_load: VecDeque<(ObjectName, ObjectRef)>,
    /// Number of objects that are being read.
    loads_in_flight: usize,
    dirty: BTreeSet<u64>,
    dirty_branches: BTreeSet<u64>,
    /// The checkpoint that is being encoded.
    preparation: Option<preparation::Preparation>,
    index: Index,
    /// Leaves being loaded that have queued changes or must be rewritten.
    pending_leaves: BTreeSet<u64>,
    /// The waiting objects, each with the parts that it still lacks.
    waiting_for_parts: BTreeMap<Waiter, BTreeSet<u32>>,
    patches: patching::Patches,
    /// Memory use of the leaves in bytes.
    memory: usize,
    /// Where the next search for leaves to evict starts (CLOCK algorithm).
    clock_hand: u64,
    pub(crate) table: BlockTable,
    pub(crate) written: Written,
}

impl Map {
    /// An empty map.
    pub(crate) fn new(volume: VolumeId, spec: BlockSpec) -> Self {
        Self::with(Index::default(), BlockTable::new(volume, spec), Written::default())
    }

    /// The map of a stored checkpoint, with nothing loaded. The first checkpoint of a clone was
    /// written by another volume, `writer`, whose blocks count as foreign.
    pub(crate) fn stored(volume: VolumeId, spec: BlockSpec, writer: VolumeId, root: &Root) -> Self {
        let mut totals = root.totals;
        let mut written = root.written;
        if writer != volume {
            totals.foreign_blocks += std::mem::take(&mut totals.own_blocks);
            totals.foreign_pages += std::mem::take(&mut totals.own_pages);
            totals.foreign_saved += std::mem::take(&mut totals.own_saved);
            totals.own_bytes = 0;
            written = Written::default();
        }
        let table = BlockTable::stored(volume, spec, root.numbers, totals);
        let mut map = Self::with(Index::of(root), table, written);
        map.patches = patching::Patches::of(root);
        if let Some(last) = root.numbers.checked_sub(1) {
            // New blocks are added to the last part.
            map.request_part(last / PART_NUMBERS);
        }
        map
    }

    fn with(index: Index, table: BlockTable, written: Written) -> Self {
        let (leaves, loading_branches, loading_parts, to_load) = Default::default();
        let (dirty, dirty_branches) = Default::default();
        Self {
            leaves,
            loading_branches,
            loading_parts,
            to_load,
            loads_in_flight: 0,
            dirty,
            dirty_branches,
            preparation: None,
            index,
            pending_leaves: BTreeSet::new(),
            waiting_for_parts: BTreeMap::new(),
            patches: patching::Patches::default(),
            memory: 0,
            clock_hand: 0,
            table,
            written,
        }
    }

    /// Maps pages `page..page + count` to consecutive locations from `location` on, or unmaps them,
    /// and updates the live counts of the table.
    pub(crate) fn set(&mut self, page: u64, count: u32, location: Option<Location>) {
        if let Some(location) = location {
            self.table.add_live(location.block, count, location.position.saved(count));
        }
        self.change_or_patch(Change { page, count, location });
    }

    /// Applies a record in block number `block`, whose first page is at `first`.
    pub(crate) fn set_record(&mut self, block: u32, first: Position, extents: &[RecordExtent]) {
        for (RecordExtent { page, count, .. }, position) in first.of_extents(extents) {
            self.set(page, count, position.map(|position| Location { block, position }));
        }
    }

    fn change(&mut self, change: Change) {
        if change.location.is_some() {
            for (leaf, _, _) in leaves_of(change.page, change.count) {
                self.change_leaf(leaf, change);
            }
            return;
        }
        let Some(last_page) = (change.page + u64::from(change.count)).checked_sub(1) else {
            return;
        };
        let first = change.page / LEAF_PAGES;
        let last = last_page / LEAF_PAGES;
        for (branch, place) in
            self.index.unloaded_branches(first / BRANCH_LEAVES, last / BRANCH_LEAVES)
        {
            self.request_branch(branch, place).push(change);
        }
        let loaded = self.leaves.range(first..=last).map(|(leaf, _)| *leaf);
        let stored = self.index.leaves(first, last).map(|(leaf, _)| leaf);
        let affected: BTreeSet<u64> = loaded.chain(stored).collect();
        for leaf in affected {
            self.change_leaf(leaf, change);
        }
    }

    /// Applies a change to one leaf, now or when the leaf is loaded.
    fn change_leaf(&mut self, leaf: u64, change: Change) {
        match self.leaves.get_mut(&leaf) {
            Some(Slot::Loaded { leaf: content, is_touched }) => {
                *is_touched = true;
                self.dirty.insert(leaf);
                self.memory -= content.memory();
                apply(leaf, Arc::make_mut(content), change, &mut self.table);
                self.memory += content.memory();
            }
            Some(Slot::Loading { changes, .. }) => {
                changes.push(change);
                self.pending_leaves.insert(leaf);
            }
            None => match self.index.leaf(leaf) {
                LeafPlace::InBranch(place) => {
                    let changes = self.request_branch(leaf / BRANCH_LEAVES, place);
                    changes.push(clipped(change, leaf));
                }
                LeafPlace::At(place) => self.request_leaf(leaf, place, vec![change], false),
                LeafPlace::Nothing if change.location.is_none() => {}
                LeafPlace::Nothing => {
                    let mut content = Leaf::default();
                    apply(leaf, &mut content, change, &mut self.table);
                    self.memory += content.memory();
                    self.dirty.insert(leaf);
                    let content = Arc::new(content);
                    self.leaves.insert(leaf, Slot::Loaded { leaf: content, is_touched: true });
                }
            },
        }
    }

    /// Whether a lookup of these pages is possible now. If not, starts loading what is missing.
    pub(crate) fn ready(&mut self, page: u64, count: u32) -> bool {
        let mut ready = self.patches_ready(page, count);
        for (leaf, _, _) in leaves_of(page, count) {
            match self.leaves.get_mut(&leaf) {
                Some(Slot::Loaded { is_touched, .. }) => *is_touched = true,
                Some(Slot::Loading { .. }) => ready = false,
                None => match self.index.leaf(leaf) {
                    LeafPlace::Nothing => {}
                    LeafPlace::InBranch(place) => {
                        self.request_branch(leaf / BRANCH_LEAVES, place);
                        ready = false;
                    }
                    LeafPlace::At(place) => {
                        self.request_leaf(leaf, place, Vec::new(), false);
                        ready = false;
                    }
                },
            }
        }
        ready
    }

    /// Calls `found` for each run of `count` pages from `page` on, in order. The pages must be
    /// [`ready`](Self::ready).
    pub(crate) fn lookup(&self, page: u64, count: u32, mut found: impl FnMut(Run)) {
        match self.has_patches() {
            true => self.lookup_patched(page, count, &mut found),
            false => self.lookup_leaves(page, count, found),
        }
    }

    fn lookup_leaves(&self, page: u64, count: u32, mut found: impl FnMut(Run)) {
        for (leaf, start, part) in leaves_of(page, count) {
            let base = leaf * LEAF_PAGES;
            match self.leaves.get(&leaf) {
                Some(Slot::Loaded { leaf, .. }) => {
                    leaf.lookup(start, part, |run| found(Run { page: base + run.page, ..run }))
                }
                Some(Slot::Loading { .. }) => unreachable!("leaf {leaf} is looked up too early"),
                None => found(Run {
                    page: base + u64::from(start),
                    count: u32::from(part),
                    location: None,
                }),
            }
        }
    }

    /// Where a run is stored; `None` if it is unmapped and reads as zeros.
    pub(crate) fn resolve(&self, Run { page, count, location }: Run) -> Option<StoredRun> {
        let Location { block, position } = location?;
        let Some(block) = self.table.block(block) else {
            unreachable!("the map points at block {block}, which is not in the table")
        };
        Some(StoredRun { page, count, block, position })
    }

    /// The runs of an extent that are still mapped to its record. The pages must be [`ready`](Self::ready).
    pub(crate) fn runs_in(&self, record: &Header, extent: &RecordExtent) -> Vec<StoredRun> {
        let mut runs = Vec::new();
        self.lookup(extent.page, extent.count, |run| runs.extend(self.resolve(run)));
        runs.retain(|run| run.record() == (record.place.block, record.place.offset));
        runs
    }

    /// The first page from `from` on that may be mapped. For a leaf that is not in memory, this is
    /// the leaf's first page. `Err` if branches must be loaded first; they are requested.
    pub(crate) fn first_mapped(&mut self, from: u64) -> Result<Option<u64>, ()> {
        let leaf = from / LEAF_PAGES;
        if !self.merge_from(leaf / BRANCH_LEAVES) {
            return Err(());
        }
        let missing = self.index.unloaded_branches(leaf / BRANCH_LEAVES, u64::MAX);
        let in_first = (from..(leaf + 1) * LEAF_PAGES).end - from;
        if !missing.is_empty() || !self.ready(from, in_first as u32) {
            for (branch, place) in missing {
                self.request_branch(branch, place);
            }
            return Err(());
        }
        let mut first = None;
        self.lookup(from, in_first as u32, |run| {
            first = first.or(run.location.map(|_| run.page));
        });
        if first.is_some() {
            return Ok(first);
        }
        let is_mapped = |(leaf, slot): (&u64, &Slot)| match slot {
            Slot::Loaded { leaf: content, .. } => (!content.is_empty()).then_some(*leaf),
            Slot::Loading { .. } => Some(*leaf),
        };
        let loaded = self.leaves.range(leaf + 1..).find_map(is_mapped);
        let stored = self.index.leaves(leaf + 1, u64::MAX).map(|(leaf, _)| leaf);
        let stored = stored.filter(|leaf| !self.leaves.contains_key(leaf)).min();
        Ok(loaded.into_iter().chain(stored).min().map(|leaf| leaf * LEAF_PAGES))
    }

    /// Mapped pages of the whole volume.
    pub(crate) fn mapped_pages(&self) -> u64 {
        let totals = self.table.totals();
        totals.own_pages + totals.foreign_pages
    }

    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    /// Memory use of leaves, patches and table, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.memory + self.patch_memory() + self.table.memory()
    }

    /// Memory use of the leaves, in bytes.
    pub(crate) fn leaf_memory(&self) -> usize {
        self.memory
    }

    /// The most memory that the leaves can take when those with queued changes are loaded, in bytes.
    pub(crate) fn memory_after_loads(&self) -> usize {
        self.memory + self.pending_leaves.len() * LEAF_MEMORY_MAX
    }

    /// Estimated size of the leaves that the next checkpoint stores, in bytes.
    pub(crate) fn dirty_bytes(&self) -> u64 {
        (self.memory / self.leaves.len().max(1) * self.dirty.len()) as u64
    }

    /// Makes the next checkpoint rewrite the objects that are stored in these INodes, up to about `most` bytes. Returns
    /// `false` if branches must be loaded first; they are requested.
    pub(crate) fn rewrite_inodes(&mut self, inodes: &BTreeSet<INodeRef>, most: u64) -> bool {
        let Objects { leaves, branches, parts, patched } = self.index.objects_in(inodes, most);
        let are_loaded = if self.index.has_leaves_in(inodes) {
            self.request_branches()
        } else {
            // This requests all that is missing at once.
            branches.iter().filter(|it| !self.branches_ready(*it * BRANCH_PAGES, 1)).count() == 0
        };
        if !are_loaded {
            return false;
        }
        self.fold(patched.into_iter());
        for leaf in leaves {
            match self.leaves.get_mut(&leaf) {
                Some(Slot::Loaded { .. }) => {
                    self.dirty.insert(leaf);
                }
                Some(Slot::Loading { must_rewrite, .. }) => {
                    *must_rewrite = true;
                    self.pending_leaves.insert(leaf);
                }
                None => {
                    if let LeafPlace::At(place) = self.index.leaf(leaf) {
                        self.request_leaf(leaf, place, Vec::new(), true);
                    }
                }
            }
        }
        self.dirty_branches.extend(branches);
        for part in parts {
            self.table.mark_dirty(part);
            self.request_part(part);
        }
        true
    }

    /// Whether there is anything to store in a checkpoint.
    pub(crate) fn has_changes(&self) -> bool {
        let has_leaves = !self.dirty.is_empty() || !self.dirty_branches.is_empty();
        has_leaves || self.table.has_changes() || self.patches.has_changes()
    }

    /// Whether a checkpoint can be prepared: no queued change waits for a leaf, and everything to
    /// be rewritten is loaded.
    pub(crate) fn can_checkpoint(&self) -> bool {
        self.loading_branches.values().all(Vec::is_empty)
            && self.pending_leaves.is_empty()
            && self.patches.are_settled()
            && self.table.is_dirty_loaded()
    }
}

/// Applies a change to one leaf and updates the live counts of the displaced blocks.
fn apply(number: u64, leaf: &mut Leaf, change: Change, table: &mut BlockTable) {
    let Change { page, count, location } = clipped(change, number);
    let start = (page - number * LEAF_PAGES) as u16;
    leaf.set(start, count as u16, location, |run| discount(table, run.location, run.pages));
    if location.is_none() && u64::from(count) == LEAF_PAGES {
        // The leaf is empty, so free its memory.
        *leaf = Leaf::default();
    }
}

/// Subtracts pages of one record that are no longer mapped from the live count of their block.
fn discount(table: &mut BlockTable, Location { block, position }: Location, pages: u32) {
    table.remove_live(block, pages, position.saved(pages));
}

/// The part of a change that affects one leaf. They must overlap.
fn clipped(change: Change, leaf: u64) -> Change {
    clip(change, leaf * LEAF_PAGES, LEAF_PAGES).unwrap_or(Change { count: 0, ..change })
}

fn clip(change: Change, first: u64, pages: u64) -> Option<Change> {
    let start = change.page.max(first);
    let end = (change.page + u64::from(change.count)).min(first + pages);
    let count = u32::try_from(end.checked_sub(start)?).ok()?;
    let skipped = (start - change.page) as u16;
    let location = change.location.map(|location| location.advanced(skipped));
    Some(Change { page: start, count, location })
}

/// Splits a run of pages by leaf: leaf number, first page in the leaf, page count.
fn leaves_of(page: u64, count: u32) -> impl Iterator<Item = (u64, u16, u16)> {
    let Range { start, end } = page..page + u64::from(count);
    (start / LEAF_PAGES..end.div_ceil(LEAF_PAGES)).map(move |leaf| {
        let base = leaf * LEAF_PAGES;
        let from = start.max(base);
        let to = end.min(base + LEAF_PAGES);
        ((leaf), (from - base) as u16, (to - from) as u16)
    })
}

#[cfg(test)]
mod tests;
