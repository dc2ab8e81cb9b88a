//! The complete blocks that a volume needs to be read: its own, those of its snapshots and its history, and those that
//! it shares with its ancestors.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use torus_blockstore::{BlockKind, BlockRef, PoolError, VolumeId};
use torus_metadata_core::{Forwarding, Volume};

use crate::Services;
use crate::block_bits::BlockBits;
use crate::checkpoint::{INodeStore, LoadError};
use crate::forwarding::{Forwardings, manifest_block, marked};
use crate::snapshot_position::KeptLog;

#[derive(Debug, Default)]
pub struct Needs {
    /// A few of these blocks may have no needed page: the counts of a block table can be too high.
    pub blocks: BlockBits,
    /// Why a table or a forwarding could not be read. The unreadable block is included in `blocks`.
    pub error: Option<LoadError>,
}

impl Needs {
    /// Reads the block tables of a volume. `ancestors` begins with the parent.
    pub fn read<'a>(
        services: &'a Services,
        volume: &'a Volume,
        ancestors: &'a [Volume],
    ) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            let inodes = INodeStore { pool: Arc::clone(&services.pool) };
            let mut needs = Self::default();
            let (mut read, kept) = (BTreeSet::new(), KeptLog::of(volume));
            // The head comes first, as its writer may soon free it.
            let head = volume.head.iter().map(|head| (head, true));
            let snapshots = volume.snapshots.iter().map(|it| (&it.head, it.keeps_data()));
            for (head, keeps_data) in head.chain(snapshots).collect::<Vec<_>>() {
                let is_wanted = |part| keeps_data && read.insert(part);
                let found = |block| _ = needs.blocks.insert(block);
                let listed = inodes.all_blocks(head.inode_ref(), &kept, is_wanted, found).await;
                needs.note(listed);
            }
            for (owner, forwarding) in forwardings(volume, ancestors) {
                let followed = needs.follow(&inodes, &kept, owner, forwarding).await;
                needs.note(followed);
            }
            needs
        })
    }

    /// Replaces the sources of a forwarding with its targets. Those in the kept log stay.
    async fn follow(
        &mut self,
        inodes: &INodeStore,
        kept: &KeptLog,
        owner: VolumeId,
        it: Forwarding,
    ) -> Result<(), LoadError> {
        if self.blocks.groups().all(|(first, _)| first.volume != owner) {
            return Ok(());
        }
        self.blocks.insert(manifest_block(owner, it.id));
        let sources = inodes.manifest(owner, it.id, it.length).await?.sources;
        let is_moved = |it: &BlockRef| {
            if kept.has(*it) { self.blocks.contains(*it) } else { self.blocks.remove(*it) }
        };
        let moved = sources.iter().filter(is_moved).count();
        let found = |block: BlockRef| {
            if moved > 0 || block.kind == BlockKind::INode {
                self.blocks.insert(block);
            }
        };
        inodes.blocks(marked(owner, it.map), owner, |_| true, found).await
    }

    fn note(&mut self, result: Result<(), LoadError>) {
        let Err(error) = result else { return };
        if let LoadError::Read { source, .. } = &error
            && let PoolError::NoSuchBlock { block }
            | PoolError::Damaged { block, .. }
            | PoolError::Unavailable { block, .. } = source
        {
            self.blocks.insert(*block);
        }
        self.error = Some(error);
    }
}

/// The forwardings that its maps may need, each with its volume; the oldest of a volume first.
fn forwardings(volume: &Volume, ancestors: &[Volume]) -> Vec<(VolumeId, Forwarding)> {
    let mut all: Vec<_> = volume.compaction.forwardings.iter().map(|it| (volume.id, *it)).collect();
    for (clone, parent) in [volume].into_iter().chain(ancestors).zip(ancestors) {
        let cloned = clone.parent.map(|parent| parent.snapshot);
        let cloned = parent.snapshots.iter().find(|it| Some(it.id) == cloned);
        all.extend(Forwardings::of(parent, cloned).held().iter().map(|it| (parent.id, *it)));
    }
    all
}
