//! Places blocks by the view of the process: by its ring or an older one, and by the settings of the block's volume.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use torus_blockstore::{Layout, PoolError, VolumeId};
use torus_metadata_core::{Queries, RingVersion, View, Volume};

use crate::Placer;

pub(crate) struct Rings {
    view: View,
    current: ArcSwapOption<Placer>,
    /// The last ring other than the current one that was used. One is enough, as windows are checked one after another.
    other: ArcSwapOption<Placer>,
}

impl Rings {
    pub(crate) fn new(view: View) -> Self {
        Self { view, current: ArcSwapOption::empty(), other: ArcSwapOption::empty() }
    }

    pub(crate) fn is_reserve_lent(&self) -> bool {
        self.view.read().healing.reserve_lent_until_ms.is_some()
    }

    /// Whether the view has listed its volumes.
    pub(crate) fn has_volumes(&self) -> bool {
        self.view.read().revision().is_some()
    }

    /// The ring of the view.
    pub(crate) fn current(&self) -> Option<Arc<Placer>> {
        let ring = self.view.read().ring.clone()?;
        if let Some(last) = self.current.load_full().filter(|it| it.version() == ring.version) {
            return Some(last);
        }
        let placer = Arc::new(Placer::new(&ring));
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

    /// Applies `read` to the metadata of a volume. Fails for an unknown volume, rather than use the ring's settings.
    pub(crate) fn volume<T>(
        &self,
        id: VolumeId,
        read: impl FnOnce(&Volume) -> T,
    ) -> Result<T, PoolError> {
        self.view.read().volume(id, read).ok_or(PoolError::UnknownVolume { volume: id })
    }

    /// The layout that a placement in `ring` stands for.
    pub(crate) fn layout(
        &self,
        ring: &Placer,
        volume: VolumeId,
        own: Option<Layout>,
    ) -> Result<Layout, PoolError> {
        own.map_or_else(|| self.volume(volume, |it| it.original_layout(ring.ring())), Ok)
    }
}
