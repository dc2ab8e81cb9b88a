//! Checkpoints: the volume's map, stored as an INode.
//!
//! An INode is a stream of bytes in blocks of kind INode: a header, then *objects*. Objects are the
//! leaves of the map, the parts of the block table and their tallies, the *branches* (the places of 512 leaves each) and
//! their patches, and the *root* (the places of all but the leaves). The place of an object is the INode that
//! contains it, its offset there, its length and its CRC. So a checkpoint writes only what changed,
//! and its root refers to older INodes for the rest.
//!
//! The [`Index`] has the place of the newest version of every object. It counts the live bytes of
//! each INode. An INode without live bytes is deleted after the next checkpoint. If an INode has
//! few, its live objects are rewritten ([`Index::sparse_inodes`]), so that old INodes do not
//! accumulate. On the peers, an INode takes whole blocks, however short it is.

mod blocks;
mod format;
mod inode_store;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(crate) use blocks::blocks_of_inode;
pub(crate) use format::{ObjectRef, PatchRef, Root};
pub use inode_store::LoadError;
pub(crate) use inode_store::{INodeStore, inode_block};
use torus_blockstore::{BlockRef, INodeRef, VolumeId};

use crate::extent::LEAF_LENGTH_MAX;
use crate::table::{MERGED_AT_ONCE, short_length};

/// Leaves per branch.
pub(crate) const BRANCH_LEAVES: u64 = 512;

/// Bytes of garbage in the blocks of INodes that are allowed on top of the live bytes, before sparse
/// INodes are rewritten.
const FREE_GARBAGE: u64 = 8 << 20;

/// The most bytes of old objects that are rewritten for one checkpoint.
pub(crate) const MAX_REWRITE: u64 = 4 << 20;

/// An INode of a checkpoint. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Inode {
    /// Length of its stream.
    pub(crate) length: u64,
    /// Size of its live objects, without header and root.
    pub(crate) live: u64,
}

/// Totals of all bytes ever written to a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Written {
    /// Bytes that clients have written.
    pub(crate) client: u64,
    /// Bytes of records, including those of garbage collection.
    pub(crate) log: u64,
    /// Part of `log`: pages copied by garbage collection.
    pub(crate) copied: u64,
    /// Bytes of INodes.
    pub(crate) inodes: u64,
}

/// A branch of the index.
#[derive(Clone, Debug)]
enum Branch {
    /// Stored and not in memory.
    Unloaded(ObjectRef),
    /// `place` is `None` until the branch is stored for the first time. `bytes` is the size of all leaves.
    Loaded { place: Option<ObjectRef>, leaves: BTreeMap<u64, ObjectRef>, bytes: u64 },
}

impl Branch {
    fn place(&self) -> Option<ObjectRef> {
        match *self {
            Self::Unloaded(place) => Some(place),
            Self::Loaded { place, .. } => place,
        }
    }
}

/// Objects of a checkpoint by their numbers.
pub(crate) struct Objects {
    pub(crate) leaves: Vec<u64>,
    pub(crate) branches: Vec<u64>,
    pub(crate) parts: Vec<u32>,
    /// The branches whose patches are included.
    pub(crate) patched: Vec<u64>,
}

/// Where a leaf is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeafPlace {
    /// It does not exist: none of its pages are mapped.
    Nothing,
    At(ObjectRef),
    /// Unknown until its branch, which is stored here, is loaded.
    InBranch(ObjectRef),
}

/// Where the newest version of every object is stored.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    branches: BTreeMap<u64, Branch>,
    /// The branches in memory, in the order in which they are unloaded.
    loaded: VecDeque<u64>,
    parts: BTreeMap<u32, ObjectRef>,
    tallies: BTreeMap<u32, ObjectRef>,
    patches: BTreeMap<u64, Vec<PatchRef>>,
    inodes: BTreeMap<INodeRef, Inode>,
}

/// A checkpoint that is ready to be stored.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) inode: INodeRef,
    /// The INode's bytes.
    pub(crate) stream: Vec<u8>,
    /// What can be deleted when this checkpoint is the head.
    pub(crate) dead: Dead,
}

/// Blocks and INodes that a volume's head no longer needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Dead {
    pub(crate) blocks: Vec<BlockRef>,
    /// The dead INodes, each with the length of its stream in bytes.
    pub(crate) inodes: Vec<(INodeRef, u64)>,
}

/// The stream of an INode that is being built.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) inode: INodeRef,
    bytes: Vec<u8>,
}

impl Stream {
    pub(crate) fn new(inode: INodeRef) -> Self {
        Self { inode, bytes: vec![0; format::HEADER_LEN] }
    }

    /// Its length so far, in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Adds an object, which `encode` appends.
    pub(crate) fn append(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> ObjectRef {
        let start = self.bytes.len();
        encode(&mut self.bytes);
        let bytes = &self.bytes[start..];
        ObjectRef {
            inode: self.inode,
            offset: start as u64,
            length: u32::try_from(bytes.len()).unwrap_or(u32::MAX),
            crc: crc32fast::hash(bytes),
        }
    }
}

impl Index {
    /// The index of a stored checkpoint, with no branch loaded.
    pub(crate) fn of(root: &Root) -> Self {
        let branches = root
            .branches
            .iter()
            .map(|(branch, place)| (*branch, Branch::Unloaded(*place)))
            .collect();
        Self {
            branches,
            loaded: VecDeque::new(),
            parts: root.parts.clone(),
            tallies: root.tallies.clone(),
            patches: root.patches.clone(),
            inodes: root.inodes.clone(),
        }
    }

    pub(crate) fn leaf(&self, leaf: u64) -> LeafPlace {
        match self.branches.get(&(leaf / BRANCH_LEAVES)) {
            None => LeafPlace::Nothing,
            Some(Branch::Unloaded(place)) => LeafPlace::InBranch(*place),
            Some(Branch::Loaded { leaves, .. }) => {
                leaves.get(&leaf).map_or(LeafPlace::Nothing, |place| LeafPlace::At(*place))
            }
        }
    }

    /// Where a part of the block table is stored.
    pub(crate) fn part(&self, part: u32) -> Option<ObjectRef> {
        self.parts.get(&part).copied()
    }

    pub(crate) fn tally(&self, part: u32) -> Option<ObjectRef> {
        self.tallies.get(&part).copied()
    }

    /// Bytes of all objects in use.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.inodes.values().map(|inode| inode.live).sum()
    }

    /// Estimates the bytes needed to rewrite a branch, and to rewrite `changed` of its leaves. The leaves of an
    /// unloaded branch are assumed to have the maximum size.
    pub(crate) fn rewrite_bytes(&self, branch: u64, changed: u64) -> (u64, u64) {
        let (count, leaf_bytes) = match self.branches.get(&branch) {
            None => (0, 0),
            Some(Branch::Unloaded(place)) => {
                (u64::from(place.length) / format::ENTRY_LEN as u64, LEAF_LENGTH_MAX)
            }
            Some(Branch::Loaded { leaves, bytes, .. }) => {
                (leaves.len() as u64, bytes / leaves.len().max(1) as u64)
            }
        };
        (count * format::ENTRY_LEN as u64, changed.min(count) * leaf_bytes)
    }

    /// The first branch from `first` on that exists.
    pub(crate) fn next_branch(&self, first: u64) -> Option<u64> {
        self.branches.range(first..).next().map(|(branch, _)| *branch)
    }

    /// The branches from `first` to `last` that are not loaded.
    pub(crate) fn unloaded_branches(&self, first: u64, last: u64) -> Vec<(u64, ObjectRef)> {
        let branches = self.branches.range(first..=last);
        branches
            .filter_map(|(branch, state)| match state {
                Branch::Unloaded(place) => Some((*branch, *place)),
                Branch::Loaded { .. } => None,
            })
            .collect()
    }

    /// The stored leaves from `first` to `last` whose branches are loaded.
    pub(crate) fn leaves(&self, first: u64, last: u64) -> impl Iterator<Item = (u64, ObjectRef)> {
        let branches = self.branches.range(first / BRANCH_LEAVES..=last / BRANCH_LEAVES);
        branches.flat_map(move |(_, branch)| {
            let leaves = match branch {
                Branch::Loaded { leaves, .. } => Some(leaves.range(first..=last)),
                Branch::Unloaded(_) => None,
            };
            leaves.into_iter().flatten().map(|(leaf, place)| (*leaf, *place))
        })
    }

    /// Adds a branch that was read. `None` if the bytes are not valid.
    pub(crate) fn load_branch(&mut self, branch: u64, bytes: &[u8]) -> Option<()> {
        let state = self.branches.get_mut(&branch)?;
        let leaves = format::decode_branch(bytes, branch)?;
        if let Branch::Unloaded(place) = *state {
            let bytes = leaves.values().map(|leaf| u64::from(leaf.length)).sum();
            *state = Branch::Loaded { place: Some(place), leaves, bytes };
            self.loaded.push_back(branch);
        }
        Some(())
    }

    /// Number of branches in memory.
    pub(crate) fn loaded_branches(&self) -> usize {
        self.loaded.len()
    }

    /// Unloads stored branches that are not needed, except for the `kept` that were loaded last.
    pub(crate) fn unload(&mut self, kept: usize, mut is_needed: impl FnMut(u64) -> bool) {
        let newest = self.loaded.split_off(self.loaded.len().saturating_sub(kept));
        self.loaded.retain(|number| match self.branches.get(number) {
            Some(&Branch::Loaded { place: Some(place), .. }) if !is_needed(*number) => {
                self.branches.insert(*number, Branch::Unloaded(place));
                false
            }
            _ => true,
        });
        self.loaded.extend(newest);
    }

    /// Sets the place of a leaf. If its branch exists, it must be loaded.
    pub(crate) fn put_leaf(&mut self, leaf: u64, place: Option<ObjectRef>) {
        let fresh = || {
            self.loaded.push_back(leaf / BRANCH_LEAVES);
            Branch::Loaded { place: None, leaves: BTreeMap::new(), bytes: 0 }
        };
        let branch = self.branches.entry(leaf / BRANCH_LEAVES).or_insert_with(fresh);
        let Branch::Loaded { leaves, bytes, .. } = branch else {
            unreachable!("leaf {leaf} changed before its branch was read")
        };
        let before = match place {
            Some(place) => leaves.insert(leaf, place),
            None => leaves.remove(&leaf),
        };
        let length = |place: Option<ObjectRef>| place.map_or(0, |it| u64::from(it.length));
        *bytes = *bytes + length(place) - length(before);
        self.move_live(before, place);
    }

    /// Sets the place of a part of the block table.
    pub(crate) fn put_part(&mut self, part: u32, place: ObjectRef) {
        let before = self.parts.insert(part, place);
        self.move_live(before, Some(place));
        let tally = self.tallies.remove(&part);
        self.move_live(tally, None);
    }

    pub(crate) fn put_tally(&mut self, part: u32, place: ObjectRef) {
        let before = self.tallies.insert(part, place);
        self.move_live(before, Some(place));
    }

    /// Replaces the patches of a branch.
    pub(crate) fn put_patches(&mut self, branch: u64, patches: Vec<PatchRef>) {
        patches.iter().for_each(|patch| self.move_live(None, Some(patch.place)));
        for patch in self.patches.remove(&branch).unwrap_or_default() {
            self.move_live(Some(patch.place), None);
        }
        self.patches.extend((!patches.is_empty()).then_some((branch, patches)));
    }

    /// Writes a branch to the stream, or removes it if it has no leaves left.
    pub(crate) fn store_branch(&mut self, branch: u64, stream: &mut Stream) {
        let Some(Branch::Loaded { place, leaves, .. }) = self.branches.get_mut(&branch) else {
            return;
        };
        let before = *place;
        let after = match leaves.is_empty() {
            true => None,
            false => {
                Some(stream.append(|out| out.extend(format::encode_branch(branch, leaves.iter()))))
            }
        };
        *place = after;
        if after.is_none() {
            self.branches.remove(&branch);
            self.loaded.retain(|loaded| *loaded != branch);
        }
        self.move_live(before, after);
    }

    /// Completes the stream of a checkpoint with its root and header. Also returns the volume's
    /// INodes that the checkpoint no longer needs.
    pub(crate) fn finish(
        &mut self,
        mut stream: Stream,
        epoch: torus_blockstore::Epoch,
        mut root: Root,
    ) -> (Vec<u8>, Vec<(INodeRef, u64)>) {
        let inode = stream.inode;
        self.inodes.entry(inode).or_default();
        let is_dead = |(name, state): &(&INodeRef, &Inode)| state.live == 0 && **name != inode;
        let dead = self.inodes.iter().filter(is_dead).map(|(name, state)| (*name, state.length));
        let mut dead: Vec<(INodeRef, u64)> = dead.collect();
        for (name, _) in &dead {
            self.inodes.remove(name);
        }
        dead.retain(|(name, _)| name.volume == inode.volume);
        root.parts = self.parts.clone();
        root.tallies = self.tallies.clone();
        root.patches = self.patches.clone();
        let branches =
            self.branches.iter().filter_map(|(branch, state)| Some((*branch, state.place()?)));
        root.branches = branches.collect();
        let length = (stream.bytes.len() + root.length(self.inodes.len())) as u64;
        self.inodes.entry(inode).or_default().length = length;
        root.inodes = self.inodes.clone();
        root.written.inodes += length;
        let place = stream.append(|out| out.extend(root.encode()));
        stream.bytes[..format::HEADER_LEN]
            .copy_from_slice(&format::encode_header(inode, epoch, &place));
        (stream.bytes, dead)
    }

    /// The INodes to rewrite: those with the smallest live part first, until the rest is within the
    /// limit. Those with little live data are rewritten together when there are a few.
    pub(crate) fn sparse_inodes(&self, block_size: u32) -> BTreeSet<INodeRef> {
        let size = |inode: &Inode| inode.length.next_multiple_of(block_size.into());
        let is_short = |inode: &Inode| inode.live <= short_length(block_size).into();
        let live = self.live_bytes();
        let stored: u64 = self.inodes.values().map(size).sum();
        let mut excess = stored.saturating_sub(2 * live + FREE_GARBAGE);
        let merges = self.inodes.values().filter(|it| is_short(it)).count() >= MERGED_AT_ONCE;
        let mut by_use: Vec<(&INodeRef, &Inode)> = self.inodes.iter().collect();
        by_use.sort_by_key(|(_, inode)| inode.live * 1000 / size(inode).max(1));
        let mut chosen = BTreeSet::new();
        let mut rewritten = 0;
        for (name, inode) in by_use {
            let is_wanted = excess > 0 || (merges && is_short(inode));
            // Rewriting a large INode takes several checkpoints.
            if rewritten >= MAX_REWRITE {
                break;
            }
            if is_wanted {
                chosen.insert(*name);
                rewritten += inode.live;
                excess = excess.saturating_sub(size(inode) - inode.live.min(size(inode)));
            }
        }
        chosen
    }

    /// INodes of a clone's parents.
    pub(crate) fn foreign_inodes(&self, own: VolumeId) -> BTreeSet<INodeRef> {
        self.inodes.keys().copied().filter(|inode| inode.volume != own).collect()
    }

    /// Whether these INodes contain leaves. Finding out which ones requires loading the branches.
    pub(crate) fn has_leaves_in(&self, inodes: &BTreeSet<INodeRef>) -> bool {
        let branches = self.branches.values().filter_map(Branch::place);
        let patches = self.patches.values().flatten().map(|patch| patch.place);
        let tables = self.parts.values().chain(self.tallies.values()).copied();
        let others =
            branches.chain(patches).chain(tables).filter(|place| inodes.contains(&place.inode));
        let live: u64 =
            inodes.iter().filter_map(|name| self.inodes.get(name)).map(|inode| inode.live).sum();
        others.map(|place| u64::from(place.length)).sum::<u64>() < live
    }

    /// The objects that are stored in these INodes, as far as their branches are loaded. Stops after about `most` bytes of
    /// leaves, and as many of parts.
    pub(crate) fn objects_in(&self, inodes: &BTreeSet<INodeRef>, most: u64) -> Objects {
        let is_in = |place: &ObjectRef| inodes.contains(&place.inode);
        let budget = || {
            let mut taken = 0;
            move |place: &ObjectRef| {
                taken += u64::from(place.length);
                taken <= most + u64::from(place.length)
            }
        };
        let mut leaves_fit = budget();
        let mut parts_fit = budget();
        let leaves = self.leaves(0, u64::MAX).filter(|(_, place)| is_in(place));
        let branches =
            self.branches.iter().filter(|(_, it)| it.place().as_ref().is_some_and(is_in));
        let parts = self
            .parts
            .iter()
            .filter(|(part, place)| is_in(place) || self.tallies.get(part).is_some_and(is_in));
        let patched = self.patches.iter().filter(|(_, all)| all.iter().any(|it| is_in(&it.place)));
        Objects {
            leaves: leaves.take_while(|(_, place)| leaves_fit(place)).map(|it| it.0).collect(),
            branches: branches.map(|it| *it.0).collect(),
            parts: parts.take_while(|(_, place)| parts_fit(place)).map(|it| *it.0).collect(),
            patched: patched.map(|it| *it.0).collect(),
        }
    }

    /// Updates the live bytes of INodes when an object moves from `before` to `after`.
    fn move_live(&mut self, before: Option<ObjectRef>, after: Option<ObjectRef>) {
        if let Some(after) = after {
            self.inodes.entry(after.inode).or_default().live += u64::from(after.length);
        }
        if let Some(before) = before {
            let live = &mut self.inodes.entry(before.inode).or_default().live;
            assert!(
                *live >= u64::from(before.length),
                "INode {}: miscounted",
                before.inode.inode.0
            );
            *live -= u64::from(before.length);
        }
    }
}
