//! Keeps scattered changes out of the leaves until it pays to rewrite these.
//!
//! A branch can have a stack of [patches](Patch), which hide what is below them. A change goes to the top one and loads
//! nothing. A checkpoint stores that patch and begins another. A deep stack is *folded* into one patch. It is *merged*
//! into the leaves when storing them costs an eighth of the data that it maps.
//!
//! A page counts in the block table for as long as a leaf or a patch has it, hidden or not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use torus_blockstore::INodeRef;

use super::patch::{CHANGE_LEN, Patch};
use super::{BRANCH_PAGES, Change, Map, ObjectName, Waiter, clip};
use crate::checkpoint::{BRANCH_LEAVES, ObjectRef, PatchRef, Root, Stream};
use crate::extent::{LEAF_MEMORY_MAX, LEAF_PAGES, Run};
use crate::planted::{InjectedBug, is_planted};
use crate::record::PAGE;
use crate::table::BlockTable;

/// The depth at which a stack is folded. A read may need all patches of its branch.
const DEPTH_MAX: usize = 16;
/// Stacks that are loaded for folding at the same time.
const FOLDS: usize = 32;

/// What a map may spend on its leaves, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    /// Memory for changed leaves.
    pub(crate) memory: usize,
    /// Bytes of leaves that each checkpoint may store even if merging is not worth it. So small maps have no patches.
    pub(crate) credit: u64,
    pub(crate) data_per_leaf_byte: u64,
}

#[derive(Debug, Default)]
pub(super) struct Patches {
    /// `None` if the volume has the old format.
    budget: Option<Budget>,
    credit_used: u64,
    stacks: BTreeMap<u64, Stack>,
    /// The pending fold or merge of each stack that is being loaded.
    due: BTreeMap<u64, Due>,
    /// The branches whose stacks differ from those of the last checkpoint.
    dirty: BTreeSet<u64>,
    /// Memory use of the loaded layers, in bytes.
    memory: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Fold,
    Merge,
}

#[derive(Debug, Default)]
struct Stack {
    /// Oldest first.
    layers: Vec<Layer>,
    top: Patch,
    is_touched: bool,
}

/// A patch that no longer changes.
#[derive(Clone, Debug)]
pub(super) struct Layer {
    /// Where the patch is stored. `None` until a checkpoint has stored it.
    place: Option<ObjectRef>,
    changes: u64,
    pages: u64,
    patch: Option<Arc<Patch>>,
    /// Whether it is being read, or waits for parts of the table.
    is_loading: bool,
}

impl Layer {
    fn loaded(&self) -> Option<&Patch> {
        self.patch.as_deref().filter(|_| !self.is_loading)
    }
}

impl Patches {
    pub(super) fn of(root: &Root) -> Self {
        let layer = |&PatchRef { place, pages }: &PatchRef| {
            let changes = u64::from(place.length) / CHANGE_LEN as u64;
            Layer { place: Some(place), changes, pages, patch: None, is_loading: false }
        };
        let stack = |patches: &[PatchRef]| Stack {
            layers: patches.iter().map(layer).collect(),
            ..Stack::default()
        };
        Self {
            stacks: root.patches.iter().map(|(branch, all)| (*branch, stack(all))).collect(),
            ..Self::default()
        }
    }

    pub(super) fn are_allowed(&self) -> bool {
        self.budget.is_some()
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.dirty.is_empty()
    }

    pub(super) fn are_settled(&self) -> bool {
        self.due.is_empty()
    }

    pub(super) fn next_branch(&self, first: u64) -> Option<u64> {
        self.stacks.range(first..).next().map(|(branch, _)| *branch)
    }

    /// Whether a patch changes the leaf. The patches of its branch must be loaded.
    pub(super) fn touch(&self, leaf: u64) -> bool {
        let page = leaf % BRANCH_LEAVES * LEAF_PAGES;
        let patches =
            self.stacks.get(&(leaf / BRANCH_LEAVES)).map(Stack::patches).unwrap_or_default();
        patches.iter().any(|patch| patch.within(page, LEAF_PAGES as u32).next().is_some())
    }

    /// The stacks for a checkpoint that begins now.
    pub(super) fn take_dirty(&mut self) -> BTreeMap<u64, Vec<Layer>> {
        self.credit_used = 0;
        let mut taken = BTreeMap::new();
        for branch in std::mem::take(&mut self.dirty) {
            let layers = self.stacks.get_mut(&branch).map(|stack| {
                let top = std::mem::take(&mut stack.top);
                self.memory += stack.push(top);
                stack.layers.clone()
            });
            taken.insert(branch, layers.unwrap_or_default());
        }
        taken
    }

    /// Writes the new layers of a stack from [`take_dirty`](Self::take_dirty) to the stream.
    pub(super) fn store(
        &mut self,
        branch: u64,
        layers: Vec<Layer>,
        stream: &mut Stream,
    ) -> Vec<PatchRef> {
        let stored = |Layer { place, pages, patch, .. }| {
            let place = place.or_else(|| {
                let patch = patch?;
                let place = stream.append(|out| patch.encode(out));
                let mut now =
                    self.stacks.get_mut(&branch).into_iter().flat_map(|it| &mut it.layers);
                if let Some(layer) =
                    now.find(|it| it.patch.as_ref().is_some_and(|it| Arc::ptr_eq(it, &patch)))
                {
                    layer.place = Some(place);
                }
                Some(place)
            });
            PatchRef {
                place: place.unwrap_or_else(|| unreachable!("a new patch is in memory")),
                pages,
            }
        };
        layers.into_iter().map(stored).collect()
    }
}

impl Stack {
    /// The loaded patches, oldest first.
    fn patches(&self) -> Vec<&Patch> {
        self.layers.iter().filter_map(Layer::loaded).chain([&self.top]).collect()
    }

    /// Adds a layer that is not stored yet. Returns its memory.
    fn push(&mut self, mut patch: Patch) -> usize {
        patch.shrink();
        let changes = patch.len();
        let pages = patch.pages();
        let layer = Layer {
            place: None,
            changes: changes as u64,
            pages,
            patch: Some(Arc::new(patch)),
            is_loading: false,
        };
        self.layers.extend((changes > 0).then_some(layer));
        changes * CHANGE_LEN
    }

    fn memory(&self) -> usize {
        self.layers.iter().filter_map(|it| it.patch.as_ref()).map(|it| it.len() * CHANGE_LEN).sum()
    }
}

impl Map {
    /// Enables patches. The volume must have the new format.
    pub(crate) fn allow_patches(&mut self, budget: Budget) {
        self.patches.budget = Some(budget);
    }

    /// Whether there are patches. Then the live counts may include hidden pages.
    pub(crate) fn has_patches(&self) -> bool {
        !self.patches.stacks.is_empty()
    }

    pub(crate) fn patch_memory(&self) -> usize {
        self.patches.memory
    }

    /// Applies a change to the leaves, or adds it to patches.
    pub(super) fn change_or_patch(&mut self, change: Change) {
        // Large trims should free their space at once.
        let is_urgent = !self.patches.are_allowed()
            || u64::from(change.count) >= LEAF_PAGES && change.location.is_none();
        if is_urgent && !self.has_patches() {
            return self.change(change);
        }
        for branch in change.page / BRANCH_PAGES..change.end().div_ceil(BRANCH_PAGES) {
            let Some(part) = clip(change, branch * BRANCH_PAGES, BRANCH_PAGES) else { continue };
            let is_dirty = |(leaf, ..): (u64, u16, u16)| {
                self.dirty.contains(&leaf) || self.pending_leaves.contains(&leaf)
            };
            let is_free = is_urgent || super::leaves_of(part.page, part.count).all(is_dirty);
            if is_free && !self.patches.stacks.contains_key(&branch) {
                self.change(part);
                continue;
            }
            let top = &mut self.patches.stacks.entry(branch).or_default().top;
            top.set(Change { page: part.page % BRANCH_PAGES, ..part }, |hidden| {
                discount(&mut self.table, hidden)
            });
            self.patches.dirty.insert(branch);
            if is_urgent || self.pays_to_merge(branch) {
                self.make_due(branch, Due::Merge);
            }
        }
    }

    /// Merges the stacks that could not be merged earlier for lack of memory, and folds deep ones.
    pub(crate) fn tidy_patches(&mut self) {
        let mut deep = Vec::<(usize, u64)>::new();
        for branch in self.patches.stacks.keys().copied().collect::<Vec<_>>() {
            match self.patches.stacks[&branch].layers.len() {
                _ if self.pays_to_merge(branch) => self.make_due(branch, Due::Merge),
                depth @ DEPTH_MAX.. => deep.push((depth, branch)),
                _ => {}
            }
        }
        deep.sort_unstable();
        let count = FOLDS.max(self.patches.stacks.len() / DEPTH_MAX);
        self.fold(deep.into_iter().rev().take(count).map(|(_, branch)| branch));
    }

    /// Makes the next checkpoint store these stacks again.
    pub(super) fn fold(&mut self, branches: impl Iterator<Item = u64>) {
        branches.for_each(|branch| self.make_due(branch, Due::Fold));
    }

    /// Merges all stacks from this branch on. Returns whether that is done.
    pub(super) fn merge_from(&mut self, first: u64) -> bool {
        let branches: Vec<_> =
            self.patches.stacks.range(first..).map(|(branch, _)| *branch).collect();
        branches.into_iter().for_each(|branch| self.make_due(branch, Due::Merge));
        self.patches.next_branch(first).is_none()
    }

    /// Whether the patches of these pages are loaded. If not, starts loading them.
    pub(super) fn patches_ready(&mut self, page: u64, count: u32) -> bool {
        let branches = page / BRANCH_PAGES..(page + u64::from(count)).div_ceil(BRANCH_PAGES);
        let mut is_ready = true;
        for (branch, stack) in self.patches.stacks.range_mut(branches) {
            stack.is_touched = true;
            for (number, layer) in stack.layers.iter_mut().enumerate() {
                if let (Some(place), None, false) = (layer.place, &layer.patch, layer.is_loading) {
                    layer.is_loading = true;
                    self.to_load.push_back((ObjectName::Patch(*branch, number), place));
                }
                is_ready &= !layer.is_loading;
            }
        }
        is_ready
    }

    pub(super) fn lookup_patched(&self, page: u64, count: u32, found: &mut dyn FnMut(Run)) {
        let whole = Change { page, count, location: None };
        for branch in page / BRANCH_PAGES..whole.end().div_ceil(BRANCH_PAGES) {
            let first = branch * BRANCH_PAGES;
            let Some(part) = clip(whole, first, BRANCH_PAGES) else { continue };
            let mut patches =
                self.patches.stacks.get(&branch).map(Stack::patches).unwrap_or_default();
            if is_planted(InjectedBug::Patches) {
                patches.reverse();
            }
            self.lookup_through(&patches, first, part.page - first..part.end() - first, found);
        }
    }

    /// `pages` count from `first`, the start of their branch.
    fn lookup_through(
        &self,
        patches: &[&Patch],
        first: u64,
        pages: std::ops::Range<u64>,
        found: &mut dyn FnMut(Run),
    ) {
        let mut at = pages.start;
        let count = (pages.end - pages.start) as u32;
        if count == 0 {
            return;
        }
        let Some((top, below)) = patches.split_last() else {
            return self.lookup_leaves(first + at, count, found);
        };
        for change @ Change { page, count, location } in top.within(at, count) {
            self.lookup_through(below, first, at..page, found);
            found(Run { page: first + page, count, location });
            at = change.end();
        }
        self.lookup_through(below, first, at..pages.end, found);
    }

    /// Takes the bytes of a layer. `None` if they are not valid.
    pub(super) fn load_patch(&mut self, branch: u64, number: usize, bytes: &[u8]) -> Option<()> {
        let patch = Arc::new(Patch::decode(bytes)?);
        self.patches.stacks.get_mut(&branch)?.layers.get_mut(number)?.patch =
            Some(Arc::clone(&patch));
        self.patches.memory += patch.len() * CHANGE_LEN;
        self.await_parts(
            Waiter::Patch(branch, number),
            patch.changes().filter_map(|it| it.location),
        );
        Some(())
    }

    /// Ends the load of a layer: the parts of the table that it needs are loaded, or it cannot be read.
    pub(super) fn end_patch_load(&mut self, branch: u64, number: usize) {
        let Some(layer) =
            self.patches.stacks.get_mut(&branch).and_then(|it| it.layers.get_mut(number))
        else {
            return;
        };
        layer.is_loading = false;
        match layer.patch {
            Some(_) => self.continue_stack(branch),
            None => self.give_up_stack(branch),
        }
    }

    /// Cancels the fold or merge of a stack that cannot be loaded. The stack still accepts writes.
    pub(super) fn give_up_stack(&mut self, branch: u64) {
        self.patches.due.remove(&branch);
    }

    /// Drops the layers of stacks that were not used since the last call, until the rest takes at most `limit` bytes.
    /// Those in INode `not_in` are kept, as it is not written yet.
    pub(crate) fn evict_patches(&mut self, limit: usize, not_in: Option<INodeRef>) {
        let Patches { stacks, due, memory, .. } = &mut self.patches;
        for (branch, stack) in stacks {
            if *memory <= limit || std::mem::take(&mut stack.is_touched) || due.contains_key(branch)
            {
                continue;
            }
            *memory -= stack.memory();
            let is_stored = |layer: &&mut Layer| {
                !layer.is_loading && layer.place.is_some_and(|it| Some(it.inode) != not_in)
            };
            stack.layers.iter_mut().filter(is_stored).for_each(|layer| layer.patch = None);
            *memory += stack.memory();
        }
    }

    fn pays_to_merge(&mut self, branch: u64) -> bool {
        let Patches { budget: Some(budget), stacks, due, credit_used, .. } = &self.patches else {
            return false;
        };
        let changed = self.dirty_bytes() as usize + self.pending_leaves.len() * LEAF_MEMORY_MAX;
        // Each merge that is under way can take the memory of a whole branch.
        let Some(stack) = stacks
            .get(&branch)
            .filter(|_| changed <= budget.memory && !due.values().any(|it| *it == Due::Merge))
        else {
            return false;
        };
        let changes =
            stack.layers.iter().map(|it| it.changes).sum::<u64>() + stack.top.len() as u64;
        let pages = stack.layers.iter().map(|it| it.pages).sum::<u64>() + stack.top.pages();
        let (branch_bytes, leaf_bytes) = self.index.rewrite_bytes(branch, changes);
        let is_rewritten =
            self.dirty.range(branch * BRANCH_LEAVES..(branch + 1) * BRANCH_LEAVES).next().is_some();
        let cost = leaf_bytes + if is_rewritten { 0 } else { branch_bytes };
        let used =
            credit_used + cost.saturating_sub(pages * u64::from(PAGE) / budget.data_per_leaf_byte);
        let pays = used <= budget.credit;
        if pays {
            self.patches.credit_used = used;
        }
        pays
    }

    fn make_due(&mut self, branch: u64, what: Due) {
        if self.patches.stacks.contains_key(&branch) {
            let due = self.patches.due.entry(branch).or_insert(what);
            *due = what.max(*due);
            self.continue_stack(branch);
        }
    }

    /// Folds or merges a stack if that is due, or starts loading what it needs.
    pub(super) fn continue_stack(&mut self, branch: u64) {
        let Some(&due) = self.patches.due.get(&branch) else { return };
        let first = branch * BRANCH_PAGES;
        if !self.patches_ready(first, 1) || (due == Due::Merge && !self.branches_ready(first, 1)) {
            return;
        }
        self.patches.due.remove(&branch);
        self.patches.dirty.insert(branch);
        let Some(mut stack) = self.patches.stacks.remove(&branch) else { return };
        self.patches.memory -= stack.memory();
        let mut folded =
            if due == Due::Merge { std::mem::take(&mut stack.top) } else { Patch::default() };
        for layer in std::mem::take(&mut stack.layers).iter().rev().filter_map(Layer::loaded) {
            folded.underlay(layer, |hidden| discount(&mut self.table, hidden));
        }
        match due {
            Due::Merge => {
                folded.changes().for_each(|it| self.change(Change { page: first + it.page, ..it }))
            }
            Due::Fold => {
                self.patches.memory += stack.push(folded);
                self.patches.stacks.insert(branch, stack);
            }
        }
    }
}

fn discount(table: &mut BlockTable, hidden: Change) {
    if let Some(location) = hidden.location {
        super::discount(table, location, hidden.count);
    }
}
