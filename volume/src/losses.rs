//! Finds the ranges of a volume and its snapshots, and the seconds of its history, that were lost with some blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use futures::future::BoxFuture;
use rangemap::{RangeInclusiveSet, RangeSet};
use torus_blockstore::{BlockKind, BlockRef, Epoch, VolumeId};
use torus_metadata_core::{Head, Loss, LostPart, Moment, Snapshot, SnapshotId, SpanLog, Volume};

use crate::block_bits::BlockBits;
use crate::checkpoint::LoadError;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::history::Damage;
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
    /// The lost blocks in which the head or a snapshot has a page, whether that page is readable or not.
    pub used: BlockBits,
    /// The seconds of the history that need a lost page, in order.
    pub seconds: Vec<RangeInclusive<u64>>,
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
    /// The lost pages of each map that was read, by the ID of its snapshot.
    pages: BTreeMap<Option<SnapshotId>, RangeSet<u64>>,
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
            let (backups, remains, trials, used, pages) = Default::default();
            let mut search =
                Search { services, options, volume, lost, backups, remains, trials, used, pages };
            search.open_backups(volume).await;
            for ancestor in ancestors {
                search.open_backups(ancestor).await;
            }
            let mut parts = Vec::new();
            if let Some(head) = &volume.head {
                parts.push(search.part(None, head, Loss::RANGES_MAX / 2).await?);
            }
            let limit = Loss::RANGES_MAX / 2 / volume.listed_snapshots().count().max(1);
            for snapshot in Vec::from_iter(volume.taken_snapshots().filter(|it| it.keeps_data())) {
                parts.push(search.part(Some(snapshot), &snapshot.head, limit).await?);
            }
            let used = search.used.clone();
            for point in Vec::from_iter(volume.snapshots.iter().filter(|it| it.point().is_some())) {
                search.part(Some(point), &point.head, 1).await?;
            }
            for (snapshot, moment) in Vec::from_iter(volume.kept_seconds()) {
                parts.push(search.kept_part(snapshot, moment, limit).await?);
            }
            parts.retain(|part| !part.ranges.is_empty());
            Ok(Self { parts, used, seconds: search.seconds().await? })
        })
    }
}

impl Search<'_> {
    async fn damage(
        &self,
        base: &Snapshot,
        (id, end): (Option<SnapshotId>, &Head),
        seconds: RangeInclusive<u64>,
    ) -> Result<Damage, Error> {
        let cluster = Cluster {
            map_misses: 0,
            ..Cluster::new(self.services, self.volume, Epoch(0), self.options, None)
        };
        let pages = [Some(base.id), id].map(|id| &self.pages[&id]);
        Damage::follow(
            &cluster,
            ([&base.head, end], seconds),
            pages,
            (self.lost, self.volume.key.is_some()),
        )
        .await
    }

    async fn seconds(&self) -> Result<Vec<RangeInclusive<u64>>, Error> {
        let mut all = RangeInclusiveSet::new();
        for span in self.volume.spans() {
            let end = match (span.log, span.end) {
                (SpanLog::Until(end), _) => (Some(end.id), &end.head),
                (SpanLog::Open, Some(head)) => (None, head),
                _ => (Some(span.base.id), &span.base.head),
            };
            all.extend(self.damage(span.base, end, span.seconds()).await?.seconds);
        }
        // Every change of the volume sends them to the watchers.
        let mut all = Vec::from_iter(all);
        if let Some(last) = all.split_off(all.len().min(Loss::RANGES_MAX)).pop()
            && let Some(kept) = all.last_mut()
        {
            *kept = *kept.start()..=*last.end();
        }
        Ok(all)
    }

    async fn kept_part(
        &self,
        snapshot: &Snapshot,
        moment: Moment,
        limit: usize,
    ) -> Result<LostPart, Error> {
        let [base, end] = self.volume.points_of(moment).ok_or(Error::HistoryGone)?;
        let damage =
            self.damage(base, (Some(end.id), &end.head), moment.second..=moment.second).await?;
        let mut part = LostPart { snapshot: Some(snapshot.id), ..LostPart::default() };
        let offset = |page: u64| page.saturating_mul(PAGE.into()).min(snapshot.size);
        let ranges = damage.pages.iter().map(|it| offset(it.start)..offset(it.end));
        ranges.filter(|it| !it.is_empty()).for_each(|it| part.add(it, BTreeSet::new(), limit));
        Ok(part)
    }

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
        self.pages.insert(part.snapshot, RangeSet::new());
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
        self.pages.entry(part.snapshot).or_default().insert(page..u64::MAX);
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
                self.pages.entry(part.snapshot).or_default().insert(page..page + 1);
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
