//! Orders about the backups that a store has: list, delete and prune.

use std::collections::BTreeMap;

use torus_metadata_core::Queries;

use super::{Answer, Choice};
use crate::catalog::{ByFolder, by_folder, not_freed};
use crate::error::Result;
use crate::names::Names;
use crate::series::Folder;
use crate::store::Store;
use crate::{Agent, Error, Manifest, Row, Schedule, Series, StoreSettings};

/// The backups of a choice.
pub(super) struct Listed {
    pub(super) store: Store,
    pub(super) names: Names,
    pub(super) answer: Answer,
}

impl Agent {
    pub(super) async fn list(&self, choice: &Choice) -> Result<Listed> {
        let store = self.store(&choice.store).await?;
        let volumes =
            self.tables.0.live_volumes().await?.into_iter().filter(|it| it.retired.is_none());
        let live: BTreeMap<_, _> = volumes.map(|it| (it.id, it.name)).collect();
        let own = self.own_series(&store).await?.into_iter();
        let current = own
            .filter_map(|(folder, it)| Some((folder, live.get(&it.value.volume)?.clone())))
            .collect();
        let (names, answer) = store.choose(choice, live.into_values().collect(), &current).await?;
        Ok(Listed { store, names, answer })
    }

    pub(super) async fn measure(&self, choice: &Choice) -> Result<Answer> {
        let Listed { store, mut answer, .. } = self.list(choice).await?;
        let mut own = BTreeMap::new();
        for name in by_folder(&answer.backups).into_keys() {
            let bytes = store.folder(&name).own_bytes().await?;
            own.insert(name, bytes);
        }
        for backup in &mut answer.backups {
            backup.frees = own.get(&backup.folder).and_then(|it| it.get(&backup.number)).copied();
        }
        Ok(answer)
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
        choice.check_exact()?;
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
        let folders = store.expired(choice, keep, &mut answer).await?;
        if is_trial {
            return Ok(answer);
        }
        let mut answer = self.remove(&store, folders, answer).await?;
        let deleted = self.delete_half_written(&store).await;
        answer.warnings.extend(deleted.err().map(|error| not_freed(&error.line())));
        Ok(answer)
    }

    /// Spares the series with a running backup. It lists first, so that a backup that begins later loses nothing either.
    async fn delete_half_written(&self, store: &Store) -> Result<()> {
        let mut names = store.half_written().await?;
        for (folder, series) in self.own_series(store).await? {
            let index = store.folder(&folder).index("");
            if names.iter().any(|name| name.starts_with(&index))
                && !self.own_jobs(&folder, Some(&series.key)).await?.is_idle()
            {
                names.retain(|name| !name.starts_with(&index));
            }
        }
        store.delete(names).await
    }

    /// Deletes backups, and the garbage of their series.
    async fn remove(&self, store: &Store, folders: ByFolder, mut answer: Answer) -> Result<Answer> {
        store.check_deletable()?;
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
