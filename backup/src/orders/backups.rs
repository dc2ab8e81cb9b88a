//! Orders about the backups that a store has: list, verify, delete and prune.

use std::collections::{BTreeMap, BTreeSet};

use super::{Answer, Choice};
use crate::error::Result;
use crate::store::{LABEL, Store};
use crate::{Agent, Error, Manifest, Row, Schedule, Series};

/// Each series with its backups, the oldest first.
fn by_folder(backups: &[Manifest]) -> BTreeMap<String, Vec<Manifest>> {
    let mut folders = BTreeMap::<_, Vec<_>>::new();
    backups.iter().for_each(|it| folders.entry(it.folder.clone()).or_default().push(it.clone()));
    folders.values_mut().for_each(|backups| backups.sort_by_key(|it| it.number));
    folders
}

impl Agent {
    pub(super) async fn list(&self, choice: &Choice) -> Result<(Store, Answer)> {
        let store = self.store(&choice.store).await?;
        let (mut backups, damaged) = store.backups().await?;
        let names = |it: &Manifest| [it.volume.name.clone(), it.name()];
        let wanted: BTreeSet<_> = choice.names.iter().cloned().collect();
        backups.retain(|it| {
            choice.origin.as_ref().is_none_or(|origin| it.cluster.to_string().starts_with(origin))
        });
        backups
            .retain(|it| wanted.is_empty() || names(it).iter().any(|name| wanted.contains(name)));
        if let Some(name) = wanted.difference(&backups.iter().flat_map(names).collect()).next() {
            return Err(Error::NoSuchBackup { name: name.clone() });
        }
        backups.sort_by_key(|it| (it.volume.name.clone(), it.cluster, it.number));
        let warnings = damaged.iter().map(|name| {
            format!(
                "The manifest {name} is damaged, so its backup is lost. Delete it in the store."
            )
        });
        Ok((store, Answer { backups, warnings: warnings.collect(), ..Answer::default() }))
    }

    /// The series that this cluster adds to, by their folders.
    async fn own_series(&self) -> Result<BTreeMap<String, Row<Series>>> {
        Ok(self
            .tables
            .all::<Series>()
            .await?
            .into_iter()
            .map(|it| (it.value.folder.clone(), it))
            .collect())
    }

    pub(super) async fn verify(&self, choice: &Choice) -> Result<Answer> {
        let (store, mut answer) = self.list(choice).await?;
        for (name, backups) in by_folder(&answer.backups) {
            let (folder, mut good) = (store.folder(&name), BTreeMap::new());
            for backup in backups {
                match folder.verify(&backup, &mut good).await {
                    // It has expired meanwhile.
                    Err(Error::Damaged { .. })
                        if folder.manifest(backup.number).await?.is_none() =>
                    {
                        answer.backups.retain(|it| *it != backup)
                    }
                    Err(error @ Error::Damaged { .. }) => {
                        answer
                            .warnings
                            .push(format!("Backup {} is damaged: {error}.", backup.name()));
                        self.distrust(&backup).await?;
                    }
                    verified => verified?,
                }
            }
            answer.bytes += good.values().sum::<u64>();
        }
        Ok(answer)
    }

    /// The newest backup, and one that is running, may have the damaged object too. So the next one is a full one.
    async fn distrust(&self, backup: &Manifest) -> Result<()> {
        let own = self.own_series().await?.remove(&backup.folder);
        let Some(row) = own.filter(|it| backup.number >= it.value.trusted_from) else {
            return Ok(());
        };
        let problem = format!(
            "{} is damaged; 'torusctl backup create {}' sends everything again",
            backup.name(),
            backup.volume.name
        );
        let change = |it: &mut Series| {
            (it.trusted_from, it.problem) = (row.revision.0 + 1, Some(problem.clone()))
        };
        self.tables.update(&row.key, change).await?;
        self.event(
            "backup-damaged",
            format!("backup of {}", backup.volume.name),
            format!("backup {problem}"),
        )
        .await;
        Ok(())
    }

    pub(super) async fn delete(&self, choice: &Choice) -> Result<Answer> {
        if choice.names.is_empty() || !choice.names.iter().all(|name| name.contains('@')) {
            return Err(Error::Invalid {
                what: "the name",
                why: "write VOLUME@BACKUP, as 'torusctl backup list' shows it",
            });
        }
        let (store, answer) = self.list(choice).await?;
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
        let (store, mut answer) = self.list(&Choice { origin, ..choice.clone() }).await?;
        let mut folders = by_folder(&answer.backups);
        for backups in folders.values_mut() {
            *backups = keep.map_or_else(Vec::new, |keep| {
                keep.expired(std::mem::take(backups), |it| it.point.at_ms)
            });
        }
        if choice.names.is_empty() {
            // A series may have garbage, and no backup left.
            for name in store.list_up_to(LABEL).await? {
                if let Some(folder) =
                    name.strip_prefix("index/").and_then(|it| it.strip_suffix("/state"))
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
        let own = self.own_series().await?;
        for (name, backups) in folders {
            let folder = store.folder(&name);
            folder.forget(&backups).await?;
            let is_outdated = |it: &Series| {
                it.last
                    .as_ref()
                    .is_some_and(|last| backups.iter().any(|it| it.number == last.number))
            };
            let tidied = async {
                if let Some(row) = own.get(&name).filter(|it| is_outdated(&it.value)) {
                    let last = folder.backups().await?.last().map(Manifest::summary);
                    self.tables
                        .update(&row.key, |it: &mut Series| {
                            if is_outdated(it) {
                                it.last.clone_from(&last)
                            }
                        })
                        .await?;
                }
                folder.collect().await
            };
            if let Err(error) = tidied.await {
                answer.warnings.push(format!(
                    "Space is not freed yet: {}. 'torusctl backup prune' tries again.",
                    error.line()
                ));
            }
        }
        Ok(answer)
    }
}
