//! Places blocks by the view of the process: by its ring or an older one, and by the settings of the block's volume.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use torus_blockstore::{BlockRef, PeerId, PoolError, VolumeId};
use torus_metadata::{Queries, RingVersion, View};

use crate::Placer;

pub(crate) struct Rings {
    view: View,
    current: ArcSwapOption<Placer>,
    /// The other ring that was used last. Windows are looked at one after another.
    other: ArcSwapOption<Placer>,
}

impl Rings {
    pub(crate) fn new(view: View) -> Self {
        Self { view, current: ArcSwapOption::empty(), other: ArcSwapOption::empty() }
    }

    /// The ring of the view.
    pub(crate) fn current(&self) -> Option<Arc<Placer>> {
        let ring = self.view.read().ring.clone()?;
        let placer = Arc::new(match self.current.load_full() {
            Some(last) if last.version() == ring.version => return Some(last),
            Some(last) => last.next(&ring),
            None => Placer::new(&ring),
        });
        self.current.store(Some(Arc::clone(&placer)));
        Some(placer)
    }

    /// The ring of a window.
    pub(crate) async fn version(&self, version: RingVersion) -> Result<Arc<Placer>, PoolError> {
        let mut known = self.current().into_iter().chain(self.other.load_full());
        if let Some(ring) = known.find(|ring| ring.version() == version) {
            return Ok(ring);
        }
        let ring = self.view.service().ring(Some(version)).await.ok().flatten();
        let ring = ring.ok_or(PoolError::UnknownRing { version: version.0 })?;
        let placer = Arc::new(Placer::new(&ring));
        self.other.store(Some(Arc::clone(&placer)));
        Ok(placer)
    }

    /// How many copies the blocks of a volume should have in `ring`. An unknown volume never gets the ring's number.
    pub(crate) fn copies(&self, ring: &Placer, volume: VolumeId) -> Result<u32, PoolError> {
        let copies = self.view.read().volume(volume, |volume| volume.copies(ring.ring()));
        copies.ok_or(PoolError::UnknownVolume { volume })
    }

    /// The peers that store a block in `ring`, without those in `excluded`.
    pub(crate) fn places(
        &self,
        ring: &Placer,
        block: &BlockRef,
        excluded: &BTreeSet<PeerId>,
    ) -> Result<Vec<PeerId>, PoolError> {
        Ok(ring.places(block, excluded, Some(self.copies(ring, block.volume)?)))
    }
}
