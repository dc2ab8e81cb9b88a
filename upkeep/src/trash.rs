//! Purges deleted volumes early when this peer needs their space.

use std::collections::BTreeSet;
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_base::{Run, Setback, Worker};
use torus_blockstore::{BlockIndex, BlockRef, BlockStore, INodeIndex, VolumeId};
use torus_distributor::{Keeper, Usage, reserve_blocks};
use torus_metadata::{
    AuditEntry, Command, Error, Parent, Refusal, SnapshotId, View, Volume, VolumeList,
};

const INTERVAL: Duration = Duration::from_millis(250);
/// How long a sweep may take to free space, before the next volume is purged.
const SWEEP_TIME: Duration = Duration::from_secs(15);

/// Whether a peer has no room for the trash: a fifth of its store is free, or twice its reserve.
fn needs_room(usage: Usage) -> bool {
    usage.free_blocks()
        <= (usage.geometry.capacity_blocks / 5).max(2 * reserve_blocks(usage.geometry))
}

/// Purges one volume in each run, while the store needs room.
pub(crate) struct Purger {
    keeper: Arc<Keeper>,
    view: View,
    address: String,
    now_ms: fn() -> u64,
    /// The snapshots that were [kept for the trash](kept_for_trash) at the last run.
    kept: BTreeSet<(VolumeId, SnapshotId)>,
    swept_at: Instant,
    /// Whether the last run has waited for that. Then another must follow.
    awaits_sweep: bool,
}

impl Purger {
    pub(crate) fn new(
        keeper: Arc<Keeper>,
        view: View,
        address: String,
        now_ms: fn() -> u64,
    ) -> Self {
        Self {
            keeper,
            view,
            address,
            now_ms,
            kept: BTreeSet::new(),
            swept_at: Instant::now(),
            awaits_sweep: false,
        }
    }

    async fn purge(&self, Volume { id, name, .. }: Volume) -> Result<(), Setback> {
        let metadata = self.view.service();
        match metadata.execute(Command::PurgeVolume(id)).await {
            // Another peer was quicker.
            Err(Error::Refused(Refusal::NoSuchVolumeId { .. })) => return Ok(()),
            purged => purged?,
        };
        tracing::warn!(name, "purged a deleted volume, because this peer needs its space");
        let change = format!("purge volume {name} (ID {id}) to make room");
        let (user, host) = ("peer".to_owned(), self.address.clone());
        let entry = AuditEntry { at_ms: (self.now_ms)(), user, host, change };
        if let Err(error) = metadata.execute(Command::RecordChange(entry)).await {
            tracing::warn!(%error, name, "cannot add the purge to the audit trail");
        }
        Ok(())
    }
}

impl Worker for Purger {
    fn name(&self) -> &'static str {
        "trash"
    }

    async fn wait(&mut self) {
        if self.kept.is_empty() && !self.awaits_sweep {
            self.view.wait_for(|known| known.all.as_ref()?.trash().next().map(drop)).await;
        }
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), Setback> {
        if run.is_requested() {
            self.view.catch_up().await?;
        }
        let kept = self.view.read().all.as_ref().map(kept_for_trash).unwrap_or_default();
        // The blocks of such a snapshot are freed by a sweep of its volume, which this peer cannot see coming.
        if !self.kept.is_subset(&kept) {
            self.swept_at = Instant::now() + SWEEP_TIME;
        }
        self.kept = kept;
        let keeper = &self.keeper;
        let is_short = || needs_room(keeper.usage());
        self.awaits_sweep = is_short() && Instant::now() < self.swept_at;
        if self.awaits_sweep {
            return Err(Setback::postponed("a sweep may still free space"));
        }
        if !is_short() {
            return Ok(());
        }
        let stored = stored_volumes(&**self.keeper.store());
        let next =
            self.view.read().all.as_ref().and_then(|all| next_to_purge(all, &stored).cloned());
        // Blocks may have been freed since the first look.
        match next.filter(|_| is_short()) {
            Some(volume) => self.purge(volume).await,
            None => Ok(()),
        }
    }
}

/// The volumes that have blocks in the store.
fn stored_volumes(store: &dyn BlockStore) -> BTreeSet<VolumeId> {
    let next = |after| store.list(after, 1).first().map(|(block, _)| *block);
    let skip = |block: &BlockRef| {
        next(Some(BlockRef { inode: INodeIndex(u64::MAX), index: BlockIndex(u64::MAX), ..*block }))
    };
    successors(next(None), skip).map(|block| block.volume).collect()
}

/// The deleted snapshots that only clones in the trash still need.
fn kept_for_trash(all: &VolumeList) -> BTreeSet<(VolumeId, SnapshotId)> {
    let is_unused = |(volume, id): &(VolumeId, SnapshotId)| {
        let mut snapshots = all.volumes.get(volume).into_iter().flat_map(|it| &it.snapshots);
        snapshots
            .any(|it| it.id == *id && it.is_retired && !it.is_protected && it.readers.is_empty())
    };
    let mut kept = Volume::parents_of(all.trash());
    kept.retain(is_unused);
    if kept.is_empty() { kept } else { &kept - &all.cloned() }
}

/// The oldest volume of the trash that keeps blocks here: its own, or those of a snapshot that is [kept for
/// it](kept_for_trash). `None` while the space of others is still being freed.
fn next_to_purge<'a>(all: &'a VolumeList, stored: &BTreeSet<VolumeId>) -> Option<&'a Volume> {
    let (is_freeing, kept) = (stored.iter().any(|id| all.is_deleted(*id)), kept_for_trash(all));
    let keeps_snapshot = |Parent { volume, snapshot, .. }| {
        stored.contains(&volume) && kept.contains(&(volume, snapshot))
    };
    all.trash().find(|it| {
        !is_freeing && (stored.contains(&it.id) || it.parent.is_some_and(keeps_snapshot))
    })
}

#[cfg(test)]
mod tests {
    use torus_blockstore::BlockSpec;
    use torus_metadata::{Revision, Trashed};

    use super::*;

    #[test]
    fn the_oldest_deletion_that_frees_space_here_goes_first() {
        let id = |id| VolumeId::new(id).unwrap();
        let volumes = [(1, None), (2, Some(9)), (3, Some(8))].map(|(number, deleted)| Volume {
            trashed: deleted.map(|at| Trashed { at_ms: 0, revision: Revision(at), left_ms: 1 }),
            ..Volume::new(id(number), String::new(), 1, BlockSpec::default())
        });
        let all = VolumeList::new(volumes, 4, Vec::new(), Revision(9));
        let next = |stored: &[u64]| {
            next_to_purge(&all, &stored.iter().copied().map(id).collect()).map(|it| it.id.get())
        };
        assert_eq!([next(&[1, 2, 3]), next(&[1, 2]), next(&[1])], [Some(3), Some(2), None]);
        assert_eq!(next(&[2, 4]), None, "the blocks of volume 4 go anyway");
    }
}
