//! Finds pages whose blocks were [compacted](crate::compaction).
//!
//! A *forwarding* is a list of blocks, its *sources*, and a map like that of a volume. If any map of the volume has a page in
//! a source, the forwarding's map says where that page is now: in one of its *targets*. A later forwarding may have moved it
//! again. No other map changes, so a moved page is no change between two snapshots.

mod manifest;
pub(crate) mod names;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use torus_blockstore::{INodeIndex, VolumeId};
use torus_metadata_core::{Forwarding, Known, Snapshot, SnapshotId, Volume};

pub(crate) use self::manifest::{Manifest, manifest_block};
pub(crate) use self::names::{marked, target, unmarked};
use crate::block_bits::BlockBits;
use crate::checkpoint::LoadError;
use crate::extent::StoredRun;
use crate::map::SharedMap;

/// A forwarding that was read.
#[derive(Clone)]
pub(crate) struct Moves {
    pub(crate) sources: Arc<BlockBits>,
    pub(crate) map: SharedMap,
}

/// Which forwardings apply to one map of a volume.
#[derive(Clone, Default)]
pub(crate) struct Forwardings {
    /// The map needs no forwarding of its own volume up to this ID.
    adopted: Option<INodeIndex>,
    /// Set if the map is a snapshot's. If that is deleted, later forwardings have other versions of its pages.
    snapshot: Option<SnapshotId>,
    /// The forwardings that the map needs, including those that the metadata has dropped since.
    held: Arc<[Forwarding]>,
    pub(crate) loaded: Arc<Mutex<BTreeMap<(VolumeId, INodeIndex), Moves>>>,
}

impl Forwardings {
    /// For the head of a volume, or one of its snapshots.
    pub(crate) fn of(volume: &Volume, snapshot: Option<&Snapshot>) -> Self {
        let adopted =
            snapshot.map(|it| &it.head).or(volume.head.as_ref()).and_then(|head| head.adopted);
        let mut new = Self { adopted, snapshot: snapshot.map(|it| it.id), ..Self::default() };
        new.follow(volume);
        new
    }

    pub(crate) fn held(&self) -> &[Forwarding] {
        &self.held
    }

    pub(crate) fn adopted(&self) -> Option<INodeIndex> {
        self.adopted
    }

    /// Updates the held forwardings from the volume's newest metadata.
    pub(crate) fn follow(&mut self, volume: &Volume) {
        self.held = self.listed(volume).into();
    }

    /// The map no longer needs this forwarding, nor any before it.
    pub(crate) fn adopt(&mut self, volume: VolumeId, id: INodeIndex) {
        self.adopted = Some(id);
        self.held = self.held.iter().copied().filter(|it| it.id > id).collect();
        self.loaded.lock().remove(&(volume, id));
    }

    /// The forwardings in the volume's metadata that apply to the map.
    fn listed(&self, volume: &Volume) -> Vec<Forwarding> {
        let applies = |it: &Forwarding| {
            Some(it.id) > self.adopted && self.snapshot.is_none_or(|id| it.keeper <= id)
        };
        volume.compaction.forwardings.iter().copied().filter(applies).collect()
    }

    /// The forwardings of `volume` that the map of `own` needs, oldest first. `volume` is `own` or an ancestor of it.
    pub(crate) fn needed(&self, known: &Known, own: VolumeId, volume: VolumeId) -> Vec<Forwarding> {
        if volume == own {
            let mut all = known.volume(own, |it| self.listed(it)).unwrap_or_default();
            all.retain(|new| self.held.iter().all(|it| it.id != new.id));
            all.extend(self.held.iter());
            all.sort_by_key(|it| it.id);
            return all;
        }
        if known.volume(volume, |it| it.compaction.forwardings.is_empty()) != Some(false) {
            return Vec::new();
        }
        let parent = |id: VolumeId| known.volume(id, |it| it.parent).flatten();
        let cloned = std::iter::successors(parent(own), |it| parent(it.volume))
            .find(|it| it.volume == volume);
        let of_ancestor = |ancestor: &Volume| {
            let is_cloned = |it: &&Snapshot| Some(it.id) == cloned.map(|it| it.snapshot);
            match ancestor.snapshots.iter().find(is_cloned) {
                Some(snapshot) => Self::of(ancestor, Some(snapshot)).held.to_vec(),
                None => ancestor.compaction.forwardings.clone(),
            }
        };
        known.volume(volume, of_ancestor).unwrap_or_default()
    }
}

impl Moves {
    /// Replaces runs in source blocks with their new locations. A run whose pages are gone stays, so reading it fails.
    pub(crate) async fn apply(&self, runs: Vec<StoredRun>) -> Result<Vec<StoredRun>, LoadError> {
        let is_moved = |run: &StoredRun| self.sources.contains(run.block);
        let replaced = self.map.with(|map| {
            // This requests all that is missing at once.
            let missing =
                runs.iter().filter(|run| is_moved(run) && !map.ready(run.page, run.count)).count();
            let mut now = (missing == 0).then(|| Vec::with_capacity(runs.len()))?;
            for run in &runs {
                if !is_moved(run) {
                    now.push(*run);
                    continue;
                }
                map.lookup(run.page, run.count, |part| {
                    now.push(
                        map.resolve(part)
                            .unwrap_or(run.part((part.page - run.page) as u32, part.count)),
                    );
                });
            }
            Some(now)
        });
        replaced.await
    }
}
