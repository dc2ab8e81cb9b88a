//! Encodes the changes of a map as a checkpoint, a part at a time, while the map changes again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use torus_blockstore::{BlockRef, Epoch, INodeRef};

use super::patching::Layer;
use super::{Map, Slot};
use crate::checkpoint::{BRANCH_LEAVES, Dead, Prepared, Root, Stream};
use crate::extent::Leaf;
use crate::table::{Part, encode_tally};

/// The state of the map at the start of a checkpoint, as far as it is not encoded yet.
#[derive(Debug)]
pub(super) struct Preparation {
    pub(super) leaves: BTreeMap<u64, Arc<Leaf>>,
    /// The changed parts of the table, each with whether storing its tally is enough.
    parts: BTreeMap<u32, (Part, bool)>,
    patches: BTreeMap<u64, Vec<Layer>>,
    branches: BTreeSet<u64>,
    stream: Stream,
    epoch: Epoch,
    root: Root,
    dead: Vec<BlockRef>,
}

impl Map {
    /// Begins a checkpoint of what changed since the last one, as INode `inode`. All blocks of the
    /// table must be sealed, and [`can_checkpoint`](Self::can_checkpoint) must be true.
    pub(crate) fn prepare(&mut self, inode: INodeRef, epoch: Epoch, made_ms: u64) {
        let dead = self.table.take_dead();
        let leaf = |number: u64| match self.leaves.get(&number) {
            Some(Slot::Loaded { leaf, .. }) => Some((number, Arc::clone(leaf))),
            _ => None,
        };
        let root = Root {
            numbers: self.table.count(),
            totals: self.table.totals(),
            written: self.written,
            made_ms,
            ..Root::default()
        };
        self.preparation = Some(Preparation {
            leaves: std::mem::take(&mut self.dirty).into_iter().filter_map(leaf).collect(),
            parts: self.table.take_dirty(),
            patches: self.patches.take_dirty(),
            branches: std::mem::take(&mut self.dirty_branches),
            stream: Stream::new(inode),
            epoch,
            root,
            dead,
        });
    }

    /// Encodes about this many more bytes of the checkpoint. Returns it when it is complete. Changes
    /// that are made in the meantime are for the next one.
    pub(crate) fn encode(&mut self, bytes: usize) -> Option<Prepared> {
        let mut now = self.preparation.take()?;
        let enough = now.stream.len().saturating_add(bytes);
        while now.stream.len() < enough {
            if let Some((number, leaf)) = now.leaves.pop_first() {
                now.branches.insert(number / BRANCH_LEAVES);
                let place = match leaf.is_empty() {
                    true => None,
                    false => Some(now.stream.append(|out| leaf.encode(out))),
                };
                self.index.put_leaf(number, place);
                drop(leaf);
                self.tidy_leaf(number);
            } else if let Some((number, (part, only_counts))) = now.parts.pop_first() {
                if only_counts && self.patches.are_allowed() {
                    self.index.put_tally(
                        number,
                        now.stream.append(|out| out.extend(encode_tally(&part))),
                    );
                } else {
                    let place = now.stream.append(|out| out.extend(self.table.encode_part(&part)));
                    self.index.put_part(number, place);
                }
            } else if let Some((branch, layers)) = now.patches.pop_first() {
                self.index.put_patches(branch, self.patches.store(branch, layers, &mut now.stream));
            } else if let Some(branch) = now.branches.pop_first() {
                self.index.store_branch(branch, &mut now.stream);
            } else {
                let inode = now.stream.inode;
                let (stream, inodes) = self.index.finish(now.stream, now.epoch, now.root);
                self.written.inodes += stream.len() as u64;
                return Some(Prepared { inode, stream, dead: Dead { blocks: now.dead, inodes } });
            }
        }
        self.preparation = Some(now);
        None
    }

    /// Frees memory that a stored leaf does not need, unless it has changed again.
    fn tidy_leaf(&mut self, number: u64) {
        let Some(Slot::Loaded { leaf, .. }) = self.leaves.get_mut(&number) else { return };
        let Some(content) = Arc::get_mut(leaf).filter(|_| !self.dirty.contains(&number)) else {
            return;
        };
        self.memory -= content.memory();
        if content.is_empty() {
            self.leaves.remove(&number);
        } else {
            content.shrink();
            self.memory += content.memory();
        }
    }
}
