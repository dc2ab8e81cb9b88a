//! Finds a map whose blocks have enough garbage, from its block table alone.

use std::collections::BTreeSet;

use torus_blockstore::{BlockRef, INodeRef};
use torus_metadata_core::{Forwarding, Head, Snapshot, SnapshotId, Volume};

use super::choice::{Choice, Limits, choose};
use crate::block_bits::BlockBits;
use crate::checkpoint::LoadError;
use crate::cluster::Cluster;
use crate::format::may_be_compressed;
use crate::forwarding::{Manifest, marked, target, unmarked};
use crate::map::SharedMap;
use crate::planted::{InjectedBug, is_planted};
use crate::record::PAGE;
use crate::snapshot_position::{KeptLog, SnapshotPosition};
use crate::table::BlockTable;

/// A map that has every needed page of the blocks between the snapshot before it and itself.
#[derive(Clone, Copy)]
pub(super) struct Owner<'a> {
    /// `None` for the head of a closed volume.
    pub(super) snapshot: Option<&'a Snapshot>,
    pub(super) head: &'a Head,
    pub(super) moment: SnapshotPosition,
    former: Option<SnapshotPosition>,
}

/// The maps of one volume in which the last survey found too little garbage.
#[derive(Debug, Default)]
pub struct Surveys(BTreeSet<Surveyed>);

/// The checkpoint, the snapshot before it, and whether the cluster was nearly full.
type Surveyed = (INodeRef, Option<SnapshotId>, bool);

/// Only maps of the head's lineage are owners: after a restore, a later map may have pages that an earlier one lacks.
pub(super) fn owners(volume: &Volume) -> Vec<Owner<'_>> {
    let mut owners = of_all_lineages(volume);
    owners.retain(|it| it.snapshot.is_none() || it.moment.continues_in(volume.lineage));
    owners
}

pub(super) fn of_all_lineages(volume: &Volume) -> Vec<Owner<'_>> {
    let mut owners = Vec::new();
    let mut former = None;
    for snapshot in &volume.snapshots {
        let moment = SnapshotPosition::of(volume.id, snapshot);
        owners.push(Owner { snapshot: Some(snapshot), head: &snapshot.head, moment, former });
        former = Some(moment);
    }
    let next = SnapshotId(volume.last_snapshot_id.0 + 1);
    let of_head = |head| Owner {
        snapshot: None,
        head,
        moment: SnapshotPosition::new(volume.id, next, head, volume.lineage),
        former,
    };
    owners.extend(volume.closed_head().map(of_head));
    owners.retain(|it| it.head.volume == volume.id);
    owners
}

/// The owners of the blocks outside of the log that a history keeps or holds. All pages of that are needed.
pub(super) fn compactable(volume: &Volume) -> Vec<Owner<'_>> {
    let KeptLog { from, held, .. } = KeptLog::of(volume);
    let has_log = |Owner { moment, former, .. }: &Owner<'_>| {
        from.is_some_and(|from| from < moment.position)
            || held.iter().any(|it| {
                it.start < moment.position && former.is_none_or(|former| former.position < it.end)
            })
    };
    let mut owners = owners(volume);
    owners.retain(|it| !has_log(it) || is_planted(InjectedBug::KeptOwner));
    owners
}

pub(super) enum Finding<'a> {
    /// The next owner to compact, with its map and the sources.
    Garbage(Owner<'a>, SharedMap, BlockBits),
    TooLittleGarbage,
    TooLittleSpace,
}

impl Surveys {
    pub(super) async fn next<'a>(
        &mut self,
        cluster: &Cluster,
        volume: &'a Volume,
        limits: Limits,
    ) -> Result<Finding<'a>, LoadError> {
        let key = |owner: &Owner<'_>| {
            (owner.head.inode_ref(), owner.former.map(|it| it.id), limits.is_nearly_full())
        };
        let owners = compactable(volume);
        let mut finding = Finding::TooLittleGarbage;
        self.0 = &self.0 & &owners.iter().map(key).collect();
        for owner in owners {
            if self.0.contains(&key(&owner)) {
                continue;
            }
            let map = SharedMap::open(
                cluster.inodes(),
                volume.id,
                owner.head.inode_ref(),
                cluster.map_bytes,
            )
            .await?;
            match owner.choose(cluster, volume, &map, limits).await? {
                Choice::Sources(sources) => return Ok(Finding::Garbage(owner, map, sources)),
                Choice::TooLittleGarbage => _ = self.0.insert(key(&owner)),
                Choice::TooLittleSpace => finding = Finding::TooLittleSpace,
            }
        }
        Ok(finding)
    }
}

impl Owner<'_> {
    pub(super) fn owns(&self, block: BlockRef) -> bool {
        self.moment.follows(block) && self.former.is_none_or(|it| !it.follows(block))
    }

    /// Whether the forwarding was made for this map, and has freed nothing. The pages of its targets are only
    /// [estimated](mean_pages), so they could otherwise be chosen again and again.
    fn has_tried(&self, forwarding: &Forwarding) -> bool {
        forwarding.keeper == self.moment.id && forwarding.targets >= forwarding.sources
    }

    async fn choose(
        &self,
        cluster: &Cluster,
        volume: &Volume,
        map: &SharedMap,
        limits: Limits,
    ) -> Result<Choice, LoadError> {
        let (map_bytes, totals) =
            map.with(|map| Some((map.index().live_bytes(), map.table.totals()))).await?;
        let limits = Limits { map_bytes, ..limits };
        if (totals.own_blocks * u64::from(limits.capacity()))
            .saturating_sub(in_pages(totals.live_bytes()))
            < limits.gain_min()
        {
            return Ok(Choice::TooLittleGarbage);
        }
        let is_needed = |it: &&Forwarding| {
            !it.is_adopted_by(self.head) && self.owns(target(volume.id, it.id, it.keeper, 0))
        };
        let mut manifests = Vec::new();
        let mut page_sizes = Vec::new();
        for forwarding in volume.compaction.forwardings.iter().filter(is_needed) {
            manifests.push(
                cluster.inodes().manifest(volume.id, forwarding.id, forwarding.length).await?,
            );
            page_sizes.push(match may_be_compressed(volume, &totals) {
                true => cluster
                    .inodes()
                    .root_of(marked(volume.id, forwarding.map))
                    .await?
                    .totals
                    .page_size(),
                false => PAGE.into(),
            });
        }
        map.with(|map| {
            map.request_table().then(|| {
                let table = &map.table;
                // Copies may be compressed better or worse than their sources were.
                let size =
                    |(mean, page_size): (u32, &u64)| in_pages(u64::from(mean) * page_size) as u32;
                let means: Vec<_> =
                    mean_pages(table, &manifests).into_iter().zip(&page_sizes).map(size).collect();
                let is_listed =
                    |block| manifests.iter().all(|it| unmarked(block) != Some(it.forwarding.id));
                let blocks = || {
                    let listed = table
                        .iter()
                        // A block without live pages was only kept for a history, and a sweep deletes it.
                        .filter(|(_, it)| it.live > 0)
                        .map(|(_, it)| (it.block, in_pages(it.live_bytes()) as u32))
                        .filter(|(it, _)| it.volume == volume.id && is_listed(*it));
                    let may_gain = |(it, _): &(&Manifest, _)| !self.has_tried(&it.forwarding);
                    let targets = manifests.iter().zip(&means).filter(may_gain).flat_map(
                        |(Manifest { forwarding: it, .. }, mean)| {
                            (0..it.targets).map(move |number| {
                                (target(volume.id, it.id, it.keeper, number), *mean)
                            })
                        },
                    );
                    listed.chain(targets).filter(|(block, _)| {
                        self.owns(*block) && manifests.iter().all(|it| !it.sources.contains(*block))
                    })
                };
                choose(blocks, limits)
            })
        })
        .await
    }
}

/// Converts bytes to pages, so that compressed data is counted by the space that it takes.
fn in_pages(bytes: u64) -> u64 {
    bytes.div_ceil(PAGE.into())
}

/// For each forwarding that the table has not adopted, how many pages of a target it still needs on average.
fn mean_pages(table: &BlockTable, manifests: &[Manifest]) -> Vec<u32> {
    let mut pages = vec![0; manifests.len()];
    for (_, entry) in table.iter().filter(|(_, entry)| table.is_own(entry)) {
        let has = |it: &Manifest| {
            unmarked(entry.block) == Some(it.forwarding.id) || it.sources.contains(entry.block)
        };
        if let Some(at) = manifests.iter().position(has) {
            pages[at] += u64::from(entry.live);
        }
    }
    let mut means: Vec<u32> = Vec::new();
    for (manifest, pages) in manifests.iter().zip(pages) {
        let mean_of = |block| {
            manifests
                .iter()
                .zip(&means)
                .find(|(it, _)| unmarked(block) == Some(it.forwarding.id))
                .map(|(_, mean)| u64::from(*mean))
        };
        let moved_again: u64 = manifest.sources.iter().filter_map(mean_of).sum();
        means.push((pages + moved_again).div_ceil(manifest.forwarding.targets.max(1)) as u32);
    }
    means
}
