//! Restores the pages of lost blocks from backups. That fixes the head, the snapshots and the clones at once, while they
//! are in use, and without their key.
//!
//! A block that can be put together exactly is written back, which also mends the log of a history. The others become
//! the sources of a compaction.
//!
//! A backup has the data of a page if its snapshot has that page in the same place. An unrecoverable page is forwarded
//! to a target that is never stored, so it stays lost, and no map names a source after the adoption.

use std::collections::BTreeSet;

use futures::future::LocalBoxFuture;
use torus_blockstore::{BlockKind, BlockRef, Epoch};
use torus_metadata_core::{Refusal, Snapshot, Volume};

use super::Compactor;
use super::mend::Patchwork;
use super::survey::{Owner, of_all_lineages};
use crate::block_bits::BlockBits;
use crate::checkpoint::LoadError;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::forwarding::Manifest;
use crate::places::Places;
use crate::read::Remains;
use crate::retry::{MAX_MISSES, RETRY_DELAY};
use crate::snapshot_position::SnapshotPosition;
use crate::{Error, Options, Services, StoredPage};

/// Reads these pages, all of them, from the backup with this number.
pub type Fetch<'a, E> =
    dyn Fn(usize, Vec<u64>) -> LocalBoxFuture<'a, Result<Vec<StoredPage>, E>> + 'a;

/// The repair of the blocks of one volume.
pub struct Repair<'a> {
    services: &'a Services,
    options: &'a Options,
    volume: &'a Volume,
    /// The map of each backup's snapshot; `None` if that map is lost.
    backups: Vec<Option<Places>>,
    remains: Remains,
    /// The pages that the first pass could not recover. The second pass may give up only these.
    missed: BTreeSet<u64>,
}

/// Where the pages of some runs can be recovered from.
#[derive(Default)]
struct Salvage {
    sound: Vec<StoredPage>,
    /// The pages that are in backups, each with the number of its backup.
    in_backups: Vec<(usize, u64)>,
    lost: Vec<u64>,
}

impl<'a> Repair<'a> {
    /// `backups` has the snapshot of each backup, with its volume. The view must have those volumes.
    pub async fn new(
        services: &'a Services,
        volume: &'a Volume,
        backups: &[(&Volume, &Snapshot)],
        options: &'a Options,
    ) -> Result<Self, Error> {
        let mut places = Vec::new();
        for (volume, it) in backups {
            places.push(unless_lost(
                Places::open(services, volume, Some(it), &it.head, options).await,
            )?);
        }
        Ok(Self {
            services,
            options,
            volume,
            backups: places,
            remains: Remains::default(),
            missed: BTreeSet::new(),
        })
    }

    /// Commits a forwarding for some of the `lost` blocks, and takes them from the set. Returns `false` if nothing more can be
    /// repaired.
    pub async fn step<E: From<Error>>(
        mut self,
        lost: &mut BlockBits,
        fetch: &Fetch<'_, E>,
    ) -> Result<bool, E> {
        let Self { services, volume, options, .. } = self;
        for block in Vec::from_iter(
            lost.iter().filter(|it| (it.volume, it.kind) == (volume.id, BlockKind::Data)),
        ) {
            if self.mend(block, fetch).await? {
                lost.remove(block);
            }
        }
        for owner in of_all_lineages(volume).into_iter().filter(|_| Compactor::applies_to(volume)) {
            let owned: BlockBits =
                lost.iter().filter(|it| it.volume == volume.id && owner.owns(*it)).collect();
            let Some((places, sources)) = self.choose(owner, &owned).await? else {
                owned.iter().for_each(|block| _ = lost.remove(block));
                continue;
            };
            let cluster = Cluster::new(services, volume, Epoch(0), options, None);
            let mut compactor = Compactor::start(
                cluster,
                volume,
                owner,
                places.map.clone(),
                sources.clone(),
                options,
            )
            .await?;
            let copied = async {
                self.copy(&mut compactor, &places, fetch).await?;
                Ok::<_, E>(compactor.finish().await?)
            };
            let forwarding = copied.await;
            compactor.end(forwarding.as_ref().ok().copied()).await?;
            forwarding?;
            sources.iter().for_each(|block| _ = lost.remove(block));
            return Ok(true);
        }
        Ok(false)
    }

    /// Replaces the damaged copies of a block, if they and the backups have all of it. Returns whether they do.
    async fn mend<E: From<Error>>(&self, block: BlockRef, fetch: &Fetch<'_, E>) -> Result<bool, E> {
        let pool = &self.services.pool;
        let (mut holders, mut copies, mut sealed) = (Vec::new(), Vec::new(), None);
        for peer in pool.all_peers().await.map_err(|source| Error::Peers { source })? {
            if let Ok(Some((state, copy))) = pool.fetch(peer, block).await
                && let Some(seal) = state.seal()
                && *sealed.get_or_insert(seal) == seal
            {
                holders.push(peer);
                copies.push(copy);
            }
        }
        let Some(seal) = sealed else { return Ok(false) };
        let Some(mut patchwork) = Patchwork::of(block, seal.length, &copies) else {
            return Ok(false);
        };
        let mut sources = Vec::new();
        for hole in &patchwork.holes {
            let Some((backup, _)) = self.in_backups(*hole, &mut vec![hole.page]).await?.pop()
            else {
                return Ok(false);
            };
            sources.push((*hole, backup));
        }
        for (hole, backup) in sources {
            fetch(backup, vec![hole.page])
                .await?
                .iter()
                .for_each(|page| patchwork.fill(hole, page));
        }
        let Some(bytes) = patchwork.finish(seal) else { return Ok(false) };
        Ok(pool.put(holders, block, Epoch(0), bytes).await.is_ok())
    }

    /// Takes the pages of a run that backups have from `left`. Returns each with the number of its backup.
    async fn in_backups(
        &self,
        run: StoredRun,
        left: &mut Vec<u64>,
    ) -> Result<Vec<(usize, u64)>, Error> {
        let mut found = Vec::new();
        for (number, backup) in self.backups.iter().enumerate() {
            let Some(backup) = backup else { continue };
            let Some(shared) = unless_lost(backup.shared(run).await)? else { continue };
            found.extend(left.extract_if(.., |it| shared.contains(it)).map(|page| (number, page)));
        }
        Ok(found)
    }

    /// Drops the sources in which a later lineage has other pages than their owner. It may go back to any second of their log.
    async fn check_lineages(
        &self,
        owner: Owner<'_>,
        own: &Places,
        sources: &mut BlockBits,
    ) -> Result<(), LoadError> {
        let Self { services, volume, options, .. } = *self;
        let later = volume.snapshots.iter().filter(|it| it.id > owner.moment.id);
        let later = later.map(|it| (Some(it), &it.head, it.lineage));
        let head = volume.head.iter().map(|head| (None, head, volume.lineage));
        let mut former = owner.moment;
        for (snapshot, head, lineage) in Vec::from_iter(later.chain(head)) {
            if !former.continues_in(lineage) {
                let (places, mut page) =
                    (Places::open(services, volume, snapshot, head, options).await?, 0);
                while let Some(runs) = places.next_in(sources, &mut page).await? {
                    for run in runs {
                        if own.shared(run).await?.len() < run.count as usize {
                            sources.remove(run.block);
                        }
                    }
                }
            }
            former = SnapshotPosition { lineage, ..former };
        }
        Ok(())
    }

    /// Chooses the blocks with at least one page that is intact or in a backup. Peers cannot replicate a damaged block.
    async fn choose(
        &mut self,
        owner: Owner<'_>,
        owned: &BlockBits,
    ) -> Result<Option<(Places, BlockBits)>, Error> {
        if owned.is_empty() {
            return Ok(None);
        }
        let opened =
            Places::open(self.services, self.volume, owner.snapshot, owner.head, self.options);
        // Without the whole map, it is not known which pages the blocks had.
        let Some(places) = unless_lost(opened.await)? else { return Ok(None) };
        self.missed.clear();
        let mut all = BlockBits::default();
        let mut page = 0;
        loop {
            let Some(runs) = unless_lost(places.next_in(owned, &mut page).await)? else {
                return Ok(None);
            };
            let Some(runs) = runs else { break };
            for run in runs {
                let lost = self.salvage(&places, &[run]).await?.lost;
                all.extend((lost.len() < run.count as usize).then_some(run.block));
                self.missed.extend(lost);
            }
        }
        if unless_lost(self.check_lineages(owner, &places, &mut all).await)?.is_none() {
            return Ok(None);
        }
        let mut sources = BlockBits::default();
        sources
            .add_groups(all.groups().take(Manifest::groups_max(self.services.pool.block_size())));
        Ok((!sources.is_empty()).then_some((places, sources)))
    }

    async fn salvage(&mut self, places: &Places, runs: &[StoredRun]) -> Result<Salvage, Error> {
        let mut salvage = Salvage::default();
        for &run in runs {
            let sound = self.remains.read(&places.cluster, run, self.volume.key.is_some()).await?;
            let pages = run.pages().map(|it| it.page);
            let mut left: Vec<_> =
                pages.filter(|page| sound.iter().all(|it| it.number != *page)).collect();
            salvage.in_backups.extend(self.in_backups(run, &mut left).await?);
            salvage.sound.extend(sound);
            salvage.lost.extend(left);
        }
        Ok(salvage)
    }

    async fn copy<E: From<Error>>(
        &mut self,
        compactor: &mut Compactor,
        places: &Places,
        fetch: &Fetch<'_, E>,
    ) -> Result<(), E> {
        if !self.missed.is_empty() {
            // Waits as long as a read would retry for these pages.
            tokio::time::sleep(RETRY_DELAY * MAX_MISSES).await;
        }
        self.remains = Remains::default();
        let mut page = 0;
        let mut all_lost = Vec::new();
        while let Some(runs) =
            places.next_in(&compactor.sources, &mut page).await.map_err(Error::from)?
        {
            let Salvage { mut sound, mut in_backups, lost } = self.salvage(places, &runs).await?;
            in_backups.sort_unstable();
            for pages in in_backups.chunk_by(|one, other| one.0 == other.0) {
                sound.extend(
                    fetch(pages[0].0, pages.iter().map(|(_, page)| *page).collect()).await?,
                );
            }
            sound.sort_unstable_by_key(|page| page.number);
            compactor.add(sound).await?;
            all_lost.extend(lost);
        }
        // The blocks of a deleted owner are swept, and that looks like a loss.
        let now = compactor.reader.follow().await?.newest.borrow().1.clone();
        let is_deleted =
            compactor.snapshot.is_some_and(|id| now.snapshots.iter().all(|it| it.id != id));
        if is_deleted || all_lost.iter().any(|page| !self.missed.contains(page)) {
            return Err(Error::Refused(Refusal::Conflict).into());
        }
        compactor.packer.store_pending(true).await?;
        Ok(compactor.packer.reserve(&all_lost).await?)
    }
}

/// `None` if a part of the map is lost. A peer that does not answer is an error, as it may have that part.
fn unless_lost<T>(read: Result<T, LoadError>) -> Result<Option<T>, LoadError> {
    match read {
        Err(error) if error.is_loss() => Ok(None),
        read => read.map(Some),
    }
}
