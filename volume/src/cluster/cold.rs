//! Whether the garbage of cold blocks can be collected on peers that are nearly full.

use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex};
use torus_metadata_core::{FeatureLevel, Mark, Volume};

use super::Cluster;

impl Cluster {
    /// Whether nearly full peers gain space by cooling the volume's data early, and support doing so.
    pub(crate) fn can_cool_early(&self) -> bool {
        let has_new_peers = self.has_new_peers();
        let known = self.view.read();
        let frees = |it: &Volume| {
            let copies = it.copies(known.ring.as_ref()?);
            Some(it.classes.cooling_frees(copies, it.classes.class.as_ref()))
        };
        has_new_peers && known.volume(self.identity.volume, frees) == Some(Some(true))
    }

    /// The cold mark, if copies of cold blocks could not become cold again and would use up the remaining space. This
    /// happens during an upgrade, and while the cold class has used much of its reserve.
    pub(crate) fn immovable_before(&self) -> Option<Mark> {
        let volume = self.identity.volume;
        let read = |it: &Volume| Some((it.cooling.cold?, it.classes.cold().is_some()));
        let (mark, has_cold_class) = self.view.read().volume(volume, read)??;
        let oldest =
            BlockRef { volume, kind: BlockKind::Data, inode: INodeIndex(0), index: BlockIndex(0) };
        let young = self.pool.space(volume);
        let cold = self.pool.space_for(oldest);
        let is_stuck = !self.has_new_peers() || (has_cold_class && cold.for_log < cold.wanted / 4);
        (young.free < young.wanted && is_stuck).then_some(mark)
    }

    /// Whether the peers support level 10. The view's level can be outdated, but a writer site also implies that level.
    fn has_new_peers(&self) -> bool {
        let known = self.view.read();
        known.level >= Some(FeatureLevel::ROOM)
            || known.volume(self.identity.volume, |it| it.writer_site.is_some()) == Some(true)
    }
}
