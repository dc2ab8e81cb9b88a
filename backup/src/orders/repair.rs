//! [Repairs](Repair) a volume from the last backups of itself and of its ancestors.

use std::cell::Cell;
use std::cmp::Reverse;

use futures::{FutureExt, TryFutureExt};
use torus_blockstore::VolumeId;
use torus_metadata_core::Volume;
use torus_upkeep::VolumeHost;
use torus_volume::{BlockBits, PAGE, Repair, StoredPage};

use super::Answer;
use crate::cache::Cache;
use crate::error::Result;
use crate::segment::{Root, SEGMENT_PAGES};
use crate::source::{BackupSource, Source};
use crate::store::Store;
use crate::{Agent, Error, Series};

/// The last backup of a series.
struct Opened {
    series: Series,
    store: Store,
    root: Root,
}

impl Agent {
    pub(super) async fn repair(&self, id: VolumeId, lost: &[u8]) -> Result<Answer> {
        let invalid = Error::Invalid { what: "the order", why: "its list of blocks is cut off" };
        let mut lost = BlockBits::from_bytes(lost).ok_or(invalid)?;
        let (services, mut answer) = (self.services(), Answer::default());
        let mut family = self.family(id).await?;
        let mut backups = self.open_backups(&family, &mut answer.warnings).await?;
        let (is_encrypted, mut at) = (family[0].key.is_some(), 0);
        while let Some(owner) = family.get(at) {
            let sources = backups.iter().map(|Opened { series, store, root }| BackupSource {
                folder: store.folder(&series.folder),
                root: root.clone(),
                is_encrypted,
                packs: &self.packs,
                segments: Cache::new(1),
            });
            let (sources, fetched, failed): (Vec<_>, _, _) =
                (sources.collect(), Cell::new(0), &Cell::new(None));
            let fetch = |number: usize, pages: Vec<u64>| {
                fetched.set(fetched.get() + pages.len() as u64 * u64::from(PAGE));
                read(&sources[number], pages)
                    .inspect_err(move |_| failed.set(Some(number)))
                    .boxed_local()
            };
            let _followed = services.view.follow(id).await?;
            let find = |it: &Opened| {
                family.iter().find_map(|volume| Some((volume, it.series.snapshot_in(volume)?)))
            };
            // A newer backup has replaced one of them.
            let snapshots: Option<Vec<_>> = backups.iter().map(find).collect();
            let snapshots = snapshots.ok_or(torus_metadata_core::Refusal::Conflict)?;
            let repair = Repair::new(&services, owner, &snapshots, &self.options).await?;
            let stepped = repair.step(&mut lost, &fetch).await;
            drop(sources);
            match (stepped, failed.get()) {
                (Err(error), Some(number)) if backups.len() > 1 => {
                    answer.warnings.push(not_used(&backups.remove(number).series, &error));
                }
                (stepped, _) => {
                    at += usize::from(!stepped?);
                    answer.bytes += fetched.get();
                }
            }
            family = self.family(id).await?;
        }
        Ok(answer)
    }

    /// The volume and its ancestors.
    async fn family(&self, id: VolumeId) -> Result<Vec<Volume>> {
        let mut family = vec![self.volume(id).await?];
        while let Some(parent) = family.last().and_then(|clone| clone.parent) {
            family.push(self.volume(parent.volume).await?);
        }
        Ok(family)
    }

    /// The newest first. A store that fails is an error only if no other works.
    async fn open_backups(
        &self,
        family: &[Volume],
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Opened>> {
        let mut all: Vec<_> =
            self.tables.all::<Series>().await?.into_iter().map(|row| row.value).collect();
        all.retain(|series| family.iter().any(|volume| series.snapshot_in(volume).is_some()));
        // One that is known to be damaged comes last.
        all.sort_by_key(|it| {
            Reverse(it.last.as_ref().map(|last| (last.number >= it.trusted_from, last.number)))
        });
        let (mut opened, mut failure) = (Vec::new(), None);
        for series in all {
            match self.open_last(&series).await {
                Ok((store, root)) => opened.push(Opened { series, store, root }),
                Err(error) => {
                    warnings.push(not_used(&series, &error));
                    failure = Some(error);
                }
            }
        }
        failure.filter(|_| opened.is_empty()).map_or(Ok(opened), Err)
    }

    async fn open_last(&self, series: &Series) -> Result<(Store, Root)> {
        let (store, last) =
            (self.store(&series.store).await?, series.last.as_ref().ok_or(Error::SeriesGone)?);
        let folder = store.folder(&series.folder);
        let manifest = folder.manifest(last.number).await?.filter(|it| it.point == last.point);
        let gone = || Error::Damaged { name: format!("index/{}", series.folder) };
        let root = folder.root(manifest.ok_or_else(gone)?.root).await?;
        Ok((store, root))
    }
}

fn not_used(series: &Series, error: &Error) -> String {
    format!("Store {} was not used: {}.", series.store, error.line())
}

async fn read(source: &BackupSource<'_>, pages: Vec<u64>) -> Result<Vec<StoredPage>> {
    let mut found = Vec::new();
    for pages in pages.chunk_by(|one, other| one / SEGMENT_PAGES == other / SEGMENT_PAGES) {
        found.extend(source.read(pages[0] / SEGMENT_PAGES, pages).await?);
    }
    let damaged = || Error::Damaged { name: format!("data/{}", source.folder.name) };
    (found.len() == pages.len()).then_some(found).ok_or_else(damaged)
}
