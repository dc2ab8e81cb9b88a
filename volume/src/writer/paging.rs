//! Loads parts of the map on demand, and keeps the requests that wait for them.

use std::ops::Range;

use bytes::Bytes;

use super::{Event, Writer};
use crate::Error;
use crate::checkpoint::LoadError;
use crate::map::ObjectName;
use crate::request::Request;

/// The memory of a full branch, in bytes.
const BRANCH_BYTES: usize = 32 << 10;
/// Garbage collection may need a branch for each page of a record at once.
const MIN_BRANCHES: usize = 128;

/// Patches may take half of what leaves may take, and at least this many bytes.
const MIN_PATCH_BYTES: usize = 4 << 20;

/// The requests that wait for the map, and its memory.
pub(super) struct Paging {
    pub(super) parked: Vec<Request>,
    /// Pages whose part of the map could not be read. The next tick tries again.
    lost: Vec<(Range<u64>, LoadError)>,
    /// Memory for leaves of the map, in bytes.
    pub(super) limit: usize,
    /// Leaves are evicted when they take more memory than this, in bytes.
    evict_above: usize,
    /// The same for patches.
    evict_patches_above: usize,
    /// Branches are unloaded when there are more than these.
    unload_above: usize,
}

impl Paging {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            parked: Vec::new(),
            lost: Vec::new(),
            limit,
            evict_above: limit,
            evict_patches_above: 0,
            unload_above: 0,
        }
    }

    /// The error for requests to pages whose part of the map cannot be read.
    pub(super) fn error(&self, page: u64, count: u32) -> Option<Error> {
        let end = page + u64::from(count);
        let lost = self.lost.iter().find(|(pages, _)| page < pages.end && pages.start < end);
        lost.map(|(_, error)| error.clone().into())
    }

    pub(super) fn tick(&mut self) {
        self.lost.clear();
        (self.unload_above, self.evict_patches_above) = (0, 0);
    }

    /// The leaves that the checkpoint stored can be evicted now.
    pub(super) fn checkpoint_stored(&mut self) {
        self.evict_above = self.limit;
    }
}

impl Writer {
    /// Reads what the map needs, and evicts leaves above the memory limit.
    pub(super) fn start_loads(&mut self) {
        for (name, place) in self.map.take_loads() {
            let loaded = self.cluster.clone().load(place);
            self.start(loaded, move |bytes| Event::MapLoaded(name, bytes));
        }
        self.unload_branches();
        if self.map.patch_memory() > self.paging.evict_patches_above {
            let limit = (self.paging.limit / 2).max(MIN_PATCH_BYTES);
            self.map.evict_patches(limit, self.checkpoints.running_inode());
            self.paging.evict_patches_above = self.map.patch_memory().max(limit) + limit / 8;
        }
        if self.map.leaf_memory() <= self.paging.evict_above {
            return;
        }
        // Leaves of the checkpoint in progress cannot be evicted: they may not be written yet.
        let (limit, running) = (self.paging.limit, self.checkpoints.running_inode());
        let fits = self.map.evict(limit, running);
        // A search of all leaves is expensive, so it is repeated only after more were loaded.
        self.paging.evict_above = if fits { limit } else { self.map.leaf_memory() + limit / 8 };
        // Changed leaves can be evicted only after a checkpoint. Half of the memory is for changes
        // that are made while it is stored.
        let is_full = !fits && running.is_none();
        self.checkpoints.is_due |= is_full || self.map.dirty_bytes() > limit as u64 / 2;
    }

    /// Branches may take a quarter of what leaves may take.
    fn unload_branches(&mut self) {
        let kept = (self.paging.limit / 4 / BRANCH_BYTES).max(MIN_BRANCHES);
        let needs_all = self.checkpoints.is_running()
            || self.checkpoints.waits_for_branches
            || !self.tasks.flattening.is_empty()
            || self.tasks.resizing.shrinking.is_some();
        if !needs_all && self.map.index().loaded_branches() > kept.max(self.paging.unload_above) {
            self.map.unload_branches(kept);
            self.paging.unload_above = self.map.index().loaded_branches() + kept / 8;
        }
    }

    pub(super) fn object_loaded(&mut self, name: ObjectName, bytes: Result<Bytes, LoadError>) {
        let inode = self.checkpoints.head.inode_ref();
        let loaded = match bytes {
            Ok(bytes) => self.map.finish_load(name, &bytes).ok_or(LoadError::Format { inode }),
            Err(error) => self.map.give_up_load(name).ok_or(error.clone()).map(|pages| {
                let volume = self.cluster.identity.volume;
                tracing::error!(%volume, ?pages, %error, "a part of the map is lost");
                self.paging.lost.push((pages, error));
            }),
        };
        match loaded {
            Ok(()) => {
                self.adopting.is_due = true;
                for request in std::mem::take(&mut self.paging.parked) {
                    self.look_up(request);
                }
            }
            Err(error) => self.fail(error.into()),
        }
    }
}
