//! Orders about the backups that a store has: list, delete and prune.

use std::collections::BTreeMap;

use torus_metadata::Queries;

use super::{Answer, Choice};
use crate::error::Result;
use crate::names::Names;
use crate::series::Folder;
use crate::store::{LABEL, Store};
use crate::{Agent, Error, Manifest, Row, Schedule, Series, StoreSettings};

/// The backups of a choice.
pub(super) struct Listed {
    pub(super) store: Store,
    pub(super) names: Names,
    pub(super) answer: Answer,
}

/// Each series with its backups, the oldest first.
pub(super) fn by_folder(backups: &[Manifest]) -> BTreeMap<String, Vec<Manifest>> {
    let mut folders = BTreeMap::<_, Vec<_>>::new();
    backups.iter().for_each(|it| folders.entry(it.folder.clone()).or_default().push(it.clone()));
    folders.values_mut().for_each(|backups| backups.sort_by_key(|it| it.number));
    folders
}

pub(super) fn not_freed(why: &str) -> String {
    format!("Space is not freed yet: {why}. 'torusctl backup prune' tries again.")
}

impl Agent {
    pub(super) async fn list(&self, choice: &Choice) -> Result<Listed> {
        let store = self.store(&choice.store).await?;
        let (mut backups, damaged) = store.backups().await?;
        let volumes = self.tables.0.volumes().await?.into_live().filter(|it| it.retired.is_none());
        let (live, own): (BTreeMap<_, _>, _) =
            (volumes.map(|it| (it.id, it.name)).collect(), self.own_series(&store).await?);
        for backup in &mut backups {
            backup.current_name =
                own.get(&backup.folder).and_then(|it| live.get(&it.value.volume)).cloned();
        }
        let names = Names::new(live.into_values().collect(), &backups);
        backups.retain(|it| {
            choice.origin.as_ref().is_none_or(|origin| it.cluster.to_string().starts_with(origin))
        });
        let mut backups = names.choose(&choice.names, backups)?;
        backups.sort_by_key(|it| (it.volume.name.clone(), it.cluster, it.number));
        let warnings = damaged.iter().map(|error| {
            format!(
                "A backup is lost with its manifest: {}. Repair or delete that in the store.",
                error.line()
            )
        });
        Ok(Listed {
            store,
            names,
            answer: Answer { backups, warnings: warnings.collect(), ..Answer::default() },
        })
    }

    /// The series that this cluster adds to in a store, by their folders. A copy of the store has these folders too.
    pub(super) async fn own_series(&self, store: &Store) -> Result<BTreeMap<String, Row<Series>>> {
        let mut names = self.tables.all::<StoreSettings>().await?;
        names.retain(|it| it.value.address() == store.settings.address());
        let mut all = self.tables.all::<Series>().await?;
        all.retain(|series| names.iter().any(|it| it.key == series.value.store));
        Ok(all.into_iter().map(|it| (it.value.folder.clone(), it)).collect())
    }

    /// Records that these backups are gone. If the last good one is, the newest that is left and trusted takes its place.
    pub(crate) async fn note_gone(
        &self,
        folder: Folder<'_>,
        series: &Row<Series>,
        gone: &[u64],
    ) -> Result<()> {
        let is_outdated =
            |it: &Series| it.last.as_ref().is_some_and(|last| gone.contains(&last.number));
        let left = match is_outdated(&series.value) {
            true => folder.readable_backups().await,
            false => Ok(Vec::new()),
        };
        let left = match left {
            // The whole folder is gone.
            Err(Error::IncompleteList { .. }) => Vec::new(),
            left => left?,
        };
        let record = |it: &mut Series| {
            it.damaged.retain(|number, _| !gone.contains(number));
            if is_outdated(it) {
                let last = left.last().filter(|last| last.number >= it.trusted_from);
                (it.last, it.verified_ms) = (last.map(Manifest::summary), None);
            }
        };
        self.tables.update(&series.key, record).await
    }

    pub(super) async fn delete(&self, choice: &Choice) -> Result<Answer> {
        if choice.names.is_empty() || !choice.names.iter().all(|name| name.contains('@')) {
            return Err(Error::Invalid {
                what: "the name",
                why: "write VOLUME@BACKUP, as 'torusctl backup list' shows it",
            });
        }
        let Listed { store, answer, .. } = self.list(choice).await?;
        self.remove(&store, by_folder(&answer.backups), answer).await
    }

    pub(super) async fn prune(
        &self,
        choice: &Choice,
        keep: Option<&Schedule>,
        is_trial: bool,
    ) -> Result<Answer> {
        // Another cluster may have a volume with the same name.
        let origin = choice.origin.clone().or_else(|| Some(self.global.cluster.to_string()));
        let Listed { store, mut answer, .. } =
            self.list(&Choice { origin, ..choice.clone() }).await?;
        let mut folders = by_folder(&answer.backups);
        for backups in folders.values_mut() {
            *backups = keep.map_or_else(Vec::new, |keep| {
                keep.expired(std::mem::take(backups), |it| it.point.at_ms)
            });
        }
        if choice.names.is_empty() {
            // A series may have garbage, and no backup left.
            for name in store.list_up_to(LABEL).await? {
                if let Some(folder) = name
                    .strip_prefix("index/")
                    .and_then(|it| it.strip_suffix("/state"))
                    .filter(|it| !it.contains('/'))
                {
                    folders.entry(folder.to_owned()).or_default();
                }
            }
        }
        answer.backups = folders.values().flatten().cloned().collect();
        if is_trial { Ok(answer) } else { self.remove(&store, folders, answer).await }
    }

    /// Deletes backups, and the garbage of their series.
    async fn remove(
        &self,
        store: &Store,
        folders: BTreeMap<String, Vec<Manifest>>,
        mut answer: Answer,
    ) -> Result<Answer> {
        let own = self.own_series(store).await?;
        for (name, backups) in folders {
            let folder = store.folder(&name);
            folder.forget(&backups).await?;
            let tidied = async {
                if let Some(series) = own.get(&name) {
                    let gone: Vec<_> = backups.iter().map(|it| it.number).collect();
                    self.note_gone(folder, series, &gone).await?;
                }
                folder
                    .collect(&self.own_jobs(&name, own.get(&name).map(|it| &*it.key)).await?)
                    .await
            };
            if let Err(error) = tidied.await {
                answer.warnings.push(not_freed(&error.line()));
            }
        }
        Ok(answer)
    }
}
