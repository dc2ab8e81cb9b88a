//! Whether the garbage of cold blocks can be collected.

use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex};
use torus_metadata::Mark;

use super::Cluster;

impl Cluster {
    /// The mark of the cold blocks, if their copies would be stuck on a class that is nearly full. That takes a cold class which other
    /// data has filled beyond the point at which cooling stops.
    pub(crate) fn immovable_before(&self) -> Option<Mark> {
        let volume = self.identity.volume;
        let mark =
            self.view.read().volume(volume, |it| it.classes.cold().and(it.cooling.cold))??;
        let oldest =
            BlockRef { volume, kind: BlockKind::Data, inode: INodeIndex(0), index: BlockIndex(0) };
        let (young, cold) = (self.pool.space(volume), self.pool.space_for(oldest));
        (young.free < young.wanted && cold.free < cold.wanted / 4).then_some(mark)
    }
}
