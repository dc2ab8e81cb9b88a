//! The map of a checkpoint that any number of tasks read, each loading what it needs.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use torus_blockstore::{BlockSpec, INodeRef, Seal, VolumeId};

use super::Map;
use crate::checkpoint::{INodeStore, LoadError};
use crate::extent::{LEAF_PAGES, Run, StoredRun};

/// A read-only map that clones share. After a load has failed, every call fails.
#[derive(Clone)]
pub(crate) struct SharedMap(Arc<Shared>);

struct Shared {
    inodes: INodeStore,
    map: Mutex<Result<Map, LoadError>>,
    loaded: Notify,
    /// Memory for leaves, in bytes.
    limit: usize,
}

impl SharedMap {
    pub(crate) async fn open(
        inodes: INodeStore,
        volume: VolumeId,
        inode: INodeRef,
        limit: usize,
    ) -> Result<Self, LoadError> {
        // The spec matters only for storing.
        let map =
            Map::stored(volume, BlockSpec::default(), inode.volume, &inodes.root_of(inode).await?);
        Ok(Self(Arc::new(Shared {
            inodes,
            map: Mutex::new(Ok(map)),
            loaded: Notify::new(),
            limit,
        })))
    }

    /// Calls `ask` until it has an answer, and loads what it requests in between.
    pub(crate) async fn with<T>(
        &self,
        mut ask: impl FnMut(&mut Map) -> Option<T>,
    ) -> Result<T, LoadError> {
        loop {
            let loaded = self.0.loaded.notified();
            if let Some(answer) = self.try_with(&mut ask)? {
                return Ok(answer);
            }
            loaded.await;
        }
    }

    /// Where the mapped pages of a range are stored.
    pub(crate) async fn runs(&self, page: u64, count: u32) -> Result<Vec<StoredRun>, LoadError> {
        let runs = self.with(|map| sealed_runs(map, page, count)).await?;
        Ok(runs.into_iter().map(|(run, _)| run).collect())
    }

    /// The runs of the next few leaves that have any, with the seals of their blocks, and the page after these leaves.
    /// `None` at the end of the map.
    pub(crate) async fn next_runs(
        &self,
        mut from: u64,
    ) -> Result<Option<(Vec<(StoredRun, Seal)>, u64)>, LoadError> {
        const COUNT: u32 = 2 * LEAF_PAGES as u32;
        self.with(|map| {
            while let Some(page) = map.skip_holes(from) {
                let runs = sealed_runs(map, page, COUNT)?;
                from = page + u64::from(COUNT);
                if !runs.is_empty() {
                    return Some(Some((runs, from)));
                }
            }
            Some(None)
        })
        .await
    }

    fn try_with<T>(&self, ask: impl FnOnce(&mut Map) -> Option<T>) -> Result<Option<T>, LoadError> {
        let mut map = self.0.map.lock();
        let map = map.as_mut().map_err(|error| error.clone())?;
        let answer = ask(map);
        if answer.is_some() {
            map.evict_unchanged(self.0.limit);
        }
        for (name, place) in map.take_loads() {
            let shared = Arc::clone(&self.0);
            // The load has its own task, as other callers may wait for it after this one is cancelled.
            tokio::spawn(async move {
                let bytes = shared.inodes.object(place).await;
                let mut map = shared.map.lock();
                if let Ok(loaded) = &mut *map
                    && let Err(error) = bytes.and_then(|it| {
                        loaded
                            .finish_load(name, &it)
                            .ok_or(LoadError::Format { inode: place.inode })
                    })
                {
                    *map = Err(error);
                }
                shared.loaded.notify_waiters();
            });
        }
        Ok(answer)
    }
}

fn sealed_runs(map: &mut Map, page: u64, count: u32) -> Option<Vec<(StoredRun, Seal)>> {
    map.ready(page, count).then(|| {
        let mut runs = Vec::new();
        map.lookup(page, count, |run: Run| {
            let seal = run.location.and_then(|it| map.table.get(it.block)?.seal);
            runs.extend(
                map.resolve(run).map(|run| (run, seal.unwrap_or(Seal { length: 0, crc: 0 }))),
            );
        });
        runs
    })
}
