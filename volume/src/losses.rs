//! Finds the ranges of a volume and its snapshots that were lost with some blocks.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use torus_blockstore::{BlockKind, BlockRef, VolumeId};
use torus_metadata_core::{Head, Loss, LostPart, Snapshot, SnapshotId, Volume};

use crate::block_bits::BlockBits;
use crate::checkpoint::LoadError;
use crate::extent::StoredRun;
use crate::places::Places;
use crate::position::Position;
use crate::read::Remains;
use crate::record::PAGE;
use crate::{Error, Options, Services};

/// The most pages of damaged blocks that are tried. Further ones count as lost.
const TRIALS_MAX: usize = 1 << 16;

#[derive(Debug, Default)]
pub struct Losses {
    pub parts: Vec<LostPart>,
    /// The lost blocks in which a map has a page, whether that page is readable or not.
    pub used: BlockBits,
}

struct Search<'a> {
    services: &'a Services,
    options: &'a Options,
    volume: &'a Volume,
    lost: &'a BlockBits,
    backups: Vec<((VolumeId, SnapshotId), Places)>,
    remains: Remains,
    /// Whether each page that was tried can be read. Snapshots share most of them.
    trials: BTreeMap<(BlockRef, Position), bool>,
    used: BlockBits,
}

impl Losses {
    /// Reads all maps of the volume. The `lost` blocks have no intact copy. The view must have the volume and its ancestors.
    ///
    /// # Errors
    /// A peer does not answer, or a map was deleted meanwhile.
    pub fn find<'a>(
        services: &'a Services,
        volume: &'a Volume,
        ancestors: &'a [Volume],
        lost: &'a BlockBits,
        options: &'a Options,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            let (backups, remains, trials, used) = Default::default();
            let mut search =
                Search { services, options, volume, lost, backups, remains, trials, used };
            search.open_backups(volume).await;
            for ancestor in ancestors {
                search.open_backups(ancestor).await;
            }
            let mut parts = Vec::new();
            if let Some(head) = &volume.head {
                parts.push(search.part(None, head, Loss::RANGES_MAX / 2).await?);
            }
            for snapshot in &volume.snapshots {
                if snapshot.keeps_data() {
                    let limit = Loss::RANGES_MAX / 2 / volume.snapshots.len();
                    parts.push(search.part(Some(snapshot), &snapshot.head, limit).await?);
                }
            }
            parts.retain(|part| !part.ranges.is_empty());
            Ok(Self { parts, used: search.used })
        })
    }
}

impl Search<'_> {
    /// Opens the maps of the volume's backup snapshots. Those whose map is lost are skipped.
    async fn open_backups(&mut self, volume: &Volume) {
        for it in &volume.snapshots {
            if it.name.starts_with(Snapshot::OF_BACKUP)
                && let Ok(places) =
                    Places::open(self.services, volume, Some(it), &it.head, self.options).await
            {
                self.backups.push(((volume.id, it.id), places));
            }
        }
    }

    async fn part(
        &mut self,
        snapshot: Option<&Snapshot>,
        head: &Head,
        limit: usize,
    ) -> Result<LostPart, Error> {
        let mut part = LostPart { snapshot: snapshot.map(|it| it.id), ..LostPart::default() };
        let mut page = 0;
        let error =
            match Places::open(self.services, self.volume, snapshot, head, self.options).await {
                Err(error) => error,
                Ok(places) => loop {
                    match places.next_in(self.lost, &mut page).await {
                        Ok(Some(runs)) => self.add(&places, runs, &mut part, limit).await?,
                        Ok(None) => return Ok(part),
                        Err(error) => break error,
                    }
                },
            };
        if !self.explains(&error) {
            return Err(error.into());
        }
        let size = snapshot.map_or(self.volume.size, |it| it.size);
        part.add(size.min(page * u64::from(PAGE))..size, BTreeSet::new(), limit);
        Ok(LostPart { is_map_lost: true, ..part })
    }

    /// Whether the lost blocks are why a map cannot be read.
    fn explains(&self, error: &LoadError) -> bool {
        let LoadError::Read { inode, .. } = error else { return false };
        let is_its = |it: BlockRef| {
            (it.volume, it.kind, it.inode) == (inode.volume, BlockKind::INode, inode.inode)
        };
        error.is_loss() && self.lost.groups().any(|(first, _)| is_its(first))
    }

    async fn add(
        &mut self,
        places: &Places,
        runs: Vec<StoredRun>,
        part: &mut LostPart,
        limit: usize,
    ) -> Result<(), Error> {
        for run in runs {
            self.used.insert(run.block);
            self.try_pages(places, run).await?;
            let mut shared = Vec::new();
            for (id, backup) in &self.backups {
                shared.push((*id, backup.shared(run).await.unwrap_or_default()));
            }
            let is_lost = |it: &StoredRun| self.trials.get(&(it.block, it.position)) != Some(&true);
            for StoredRun { page, .. } in run.pages().filter(is_lost) {
                let backups = shared.iter().filter(|(_, pages)| pages.contains(&page));
                let start = page * u64::from(PAGE);
                part.add(
                    start..start + u64::from(PAGE),
                    backups.map(|(id, _)| *id).collect(),
                    limit,
                );
            }
        }
        Ok(())
    }

    async fn try_pages(&mut self, places: &Places, run: StoredRun) -> Result<(), Error> {
        let is_known = run.pages().all(|it| self.trials.contains_key(&(it.block, it.position)));
        if is_known || self.trials.len() >= TRIALS_MAX {
            return Ok(());
        }
        let sound = self.remains.read(&places.cluster, run, self.volume.key.is_some()).await?;
        if self.remains.may_have(run.block) {
            let is_sound = |page| sound.iter().any(|it| it.number == page);
            self.trials.extend(run.pages().map(|it| ((it.block, it.position), is_sound(it.page))));
        }
        Ok(())
    }
}
