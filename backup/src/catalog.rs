//! Chooses, verifies and expires the backups in a store. It needs no cluster.

use std::collections::{BTreeMap, BTreeSet};

use torus_base::RateLimit;

use crate::error::Result;
use crate::ids::ObjectId;
use crate::names::Names;
use crate::series::Folder;
use crate::store::{LABEL, Store};
use crate::{Answer, Choice, Error, Manifest, Schedule};

/// Each series with its backups, the oldest first.
pub(crate) type ByFolder = BTreeMap<String, Vec<Manifest>>;

/// The verification of one series. After an error, it can go on without reading anything twice.
#[derive(Default)]
pub(crate) struct Verification {
    pub(crate) rate: RateLimit,
    /// The objects that are intact, with their bytes.
    good: BTreeMap<ObjectId, u64>,
}

pub(crate) fn by_folder(backups: &[Manifest]) -> ByFolder {
    let mut folders = BTreeMap::<_, Vec<_>>::new();
    backups.iter().for_each(|it| folders.entry(it.folder.clone()).or_default().push(it.clone()));
    folders.values_mut().for_each(|backups| backups.sort_by_key(|it| it.number));
    folders
}

pub(crate) fn not_freed(why: &str) -> String {
    format!("Space is not freed yet: {why}. The next prune tries again.")
}

impl Choice {
    /// Fails unless it names single backups.
    pub fn check_exact(&self) -> Result<()> {
        if self.names.is_empty() || !self.names.iter().all(|name| name.contains('@')) {
            return Err(Error::Invalid {
                what: "the name",
                why: "write VOLUME@BACKUP, as 'torusctl backup list' shows it",
            });
        }
        Ok(())
    }
}

impl Store {
    /// The backups of a choice, in a cluster with the volumes `live`. `current` has the names of those that it backs up, by their folders.
    pub(crate) async fn choose(
        &self,
        choice: &Choice,
        live: BTreeSet<String>,
        current: &BTreeMap<String, String>,
    ) -> Result<(Names, Answer)> {
        let wanted: BTreeSet<_> =
            choice.names.iter().filter_map(|it| it.split('@').next()).collect();
        let renamed = current.iter().filter(|(_, name)| wanted.contains(name.as_str()));
        let folders = match wanted.is_empty() {
            true => None,
            false => {
                Some(self.folders_for(&wanted, &renamed.map(|(it, _)| &**it).collect()).await?)
            }
        };
        let (mut backups, damaged) = self.backups(folders.as_ref()).await?;
        for backup in &mut backups {
            backup.current_name = current.get(&backup.folder).cloned();
        }
        let names = Names::new(live, &backups);
        backups.retain(|it| {
            choice.origin.as_ref().is_none_or(|origin| it.cluster.to_string().starts_with(origin))
        });
        let mut backups = names.choose(&choice.names, backups)?;
        backups.sort_by_key(|it| (it.volume.name.clone(), it.cluster, it.number));
        let warnings = damaged.iter().map(|error| {
            format!(
                "A backup is lost with its manifest: {}. Repair that in the store; deleting it gives the backup up.",
                error.line()
            )
        });
        Ok((names, Answer { backups, warnings: warnings.collect(), ..Answer::default() }))
    }

    /// Leaves the backups in `answer` that `keep` does not keep. Returns them, and the other series that may have garbage.
    pub(crate) async fn expired(
        &self,
        choice: &Choice,
        keep: Option<&Schedule>,
        answer: &mut Answer,
    ) -> Result<ByFolder> {
        let mut folders = by_folder(&answer.backups);
        for backups in folders.values_mut() {
            let all = std::mem::take(backups);
            backups.extend(keep.map(|keep| keep.expired(all, Manifest::time)).unwrap_or_default());
        }
        if choice.names.is_empty() {
            // A series may have garbage, and no backup left.
            for name in self.list_up_to(LABEL).await? {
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
        Ok(folders)
    }
}

impl Verification {
    /// Reads a backup, and adds a warning to `answer` if it is damaged. Returns whether it is intact, unless it has expired meanwhile.
    pub(crate) async fn read(
        &mut self,
        folder: Folder<'_>,
        backup: &Manifest,
        answer: &mut Answer,
    ) -> Result<Option<bool>> {
        match folder.verify(backup, &mut self.good, &self.rate).await {
            Ok(()) => Ok(Some(true)),
            Err(error) if !error.is_damage() => Err(error),
            Err(_) if folder.manifest(backup.number).await?.is_none() => {
                answer.backups.retain(|it| it != backup);
                Ok(None)
            }
            Err(error) => {
                answer.warnings.push(format!(
                    "Backup {} is damaged: {}.",
                    backup.name(),
                    error.line()
                ));
                Ok(Some(false))
            }
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.good.values().sum()
    }
}
