//! Loads parts of the map on demand, and keeps the requests that wait for them.

use std::ops::Range;

use bytes::Bytes;
use torus_blockstore::INodeRef;
use torus_metadata_core::Head;

use super::context::Context;
use super::event::Event;
use crate::Error;
use crate::checkpoint::LoadError;
use crate::map::{Map, ObjectName};
use crate::request::Request;

/// The memory of a full branch, in bytes.
const BRANCH_BYTES: usize = 32 << 10;
/// Garbage collection may need a branch for each page of a record at once.
const MIN_BRANCHES: usize = 128;

/// Patches may take half of what leaves may take, and at least this many bytes.
const MIN_PATCH_BYTES: usize = 4 << 20;

/// The requests that wait for the map, and its memory.
pub(super) struct Paging {
    parked: Vec<Request>,
    /// Pages whose part of the map could not be read. The next tick tries again.
    lost: Vec<(Range<u64>, LoadError)>,
    /// Memory for leaves of the map, in bytes.
    limit: usize,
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
        self.unload_above = 0;
        self.evict_patches_above = 0;
    }

    /// The leaves that the checkpoint stored can be evicted now.
    pub(super) fn checkpoint_stored(&mut self) {
        self.evict_above = self.limit;
    }

    /// Keeps a request until the next part of the map is loaded.
    pub(super) fn park(&mut self, request: Request) {
        self.parked.push(request);
    }

    pub(super) fn stop(&mut self) {
        self.parked.clear();
    }

    /// Reads what the map needs.
    pub(super) fn start_loads(&self, cx: &mut Context) {
        for (name, place) in cx.map.take_loads() {
            let loaded = cx.cluster.clone().load(place);
            cx.operations.start(loaded, move |bytes| Event::MapLoaded(name, bytes));
        }
    }

    /// Gives an object to the map, and returns the requests that have waited. After an error, the map cannot be used.
    pub(super) fn loaded(
        &mut self,
        cx: &mut Context,
        head: &Head,
        name: ObjectName,
        bytes: Result<Bytes, LoadError>,
    ) -> Result<Vec<Request>, LoadError> {
        match bytes {
            Ok(bytes) => {
                let inode = head.inode_ref();
                cx.map.finish_load(name, &bytes).ok_or(LoadError::Format { inode })?;
            }
            Err(error) => {
                let pages = cx.map.give_up_load(name).ok_or_else(|| error.clone())?;
                tracing::error!(volume = %cx.volume(), ?pages, %error, "a part of the map is lost");
                self.lost.push((pages, error));
            }
        }
        Ok(std::mem::take(&mut self.parked))
    }

    /// Branches may take a quarter of what leaves may take.
    pub(super) fn unload_branches(&mut self, map: &mut Map) {
        let kept = (self.limit / 4 / BRANCH_BYTES).max(MIN_BRANCHES);
        if map.index().loaded_branches() > kept.max(self.unload_above) {
            map.unload_branches(kept);
            self.unload_above = map.index().loaded_branches() + kept / 8;
        }
    }

    /// Evicts patches and leaves above the memory limit, except those of the `running` checkpoint, which may not be
    /// written yet. Returns whether a checkpoint is needed to evict more.
    #[must_use]
    pub(super) fn evict(&mut self, map: &mut Map, running: Option<INodeRef>) -> bool {
        if map.patch_memory() > self.evict_patches_above {
            let limit = (self.limit / 2).max(MIN_PATCH_BYTES);
            map.evict_patches(limit, running);
            self.evict_patches_above = map.patch_memory().max(limit) + limit / 8;
        }
        if map.leaf_memory() <= self.evict_above {
            return false;
        }
        let fits = map.evict(self.limit, running);
        // A search of all leaves is expensive, so it is repeated only after more were loaded.
        self.evict_above = if fits { self.limit } else { map.leaf_memory() + self.limit / 8 };
        // Half of the memory is for changes that are made while the checkpoint is stored.
        (!fits && running.is_none()) || map.dirty_bytes() > self.limit as u64 / 2
    }
}
