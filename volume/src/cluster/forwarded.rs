//! Loads the [forwardings](crate::forwarding) that a map needs, and finds where its pages are now.

use std::borrow::Cow;
use std::sync::Arc;

use torus_blockstore::VolumeId;
use torus_metadata_core::Forwarding;

use super::Cluster;
use crate::checkpoint::LoadError;
use crate::extent::StoredRun;
use crate::forwarding::{Manifest, Moves, marked};
use crate::map::SharedMap;
use crate::planted::{InjectedBug, is_planted};

impl Cluster {
    /// The forwardings that this map needs of its own volume or of an ancestor, oldest first.
    pub(crate) fn needed_forwardings(&self, volume: VolumeId) -> Vec<Forwarding> {
        self.forwardings.needed(&self.view.read(), self.identity.volume, volume)
    }

    /// Where the pages of these runs are stored now, in the same order.
    pub(crate) async fn resolve<'a>(
        &self,
        runs: &'a [StoredRun],
    ) -> Result<Cow<'a, [StoredRun]>, LoadError> {
        let mut volumes: Vec<_> = runs.iter().map(|run| run.block.volume).collect();
        volumes.sort_unstable();
        volumes.dedup();
        volumes.retain(|volume| !self.needed_forwardings(*volume).is_empty());
        if volumes.is_empty() || is_planted(InjectedBug::Forwarded) {
            return Ok(Cow::Borrowed(runs));
        }
        // Boxed, so that other reads do not pay for the size of this future.
        Box::pin(self.until_loaded(|| self.forward(&volumes, runs))).await.map(Cow::Owned)
    }

    async fn forward(
        &self,
        volumes: &[VolumeId],
        runs: &[StoredRun],
    ) -> Result<Vec<StoredRun>, LoadError> {
        let mut runs = runs.to_vec();
        for &volume in volumes {
            for forwarding in self.needed_forwardings(volume) {
                let moved = self.moves(volume, forwarding).await?.apply(runs).await;
                // After a failed load the forwarding's map fails every call, so it is dropped.
                runs = moved.inspect_err(|_| {
                    _ = self.forwardings.loaded.lock().remove(&(volume, forwarding.id))
                })?;
            }
        }
        Ok(runs)
    }

    async fn moves(&self, volume: VolumeId, forwarding: Forwarding) -> Result<Moves, LoadError> {
        let loaded = &self.forwardings.loaded;
        let key = (volume, forwarding.id);
        if let Some(moves) = loaded.lock().get(&key) {
            return Ok(moves.clone());
        }
        let moves = self.open_moves(volume, forwarding).await?;
        let needed = self.needed_forwardings(volume);
        let mut loaded = loaded.lock();
        loaded.retain(|(of, id), _| *of != volume || needed.iter().any(|it| it.id == *id));
        Ok(loaded.entry(key).or_insert(moves).clone())
    }

    pub(crate) async fn open_moves(
        &self,
        volume: VolumeId,
        forwarding: Forwarding,
    ) -> Result<Moves, LoadError> {
        let Manifest { sources, .. } =
            self.inodes().manifest(volume, forwarding.id, forwarding.length).await?;
        let map = SharedMap::open(
            self.inodes(),
            volume,
            marked(volume, forwarding.map),
            self.map_bytes / 4 / self.needed_forwardings(volume).len().max(1),
        )
        .await?;
        Ok(Moves { sources: Arc::new(sources), map })
    }
}
