//! Reads backups as a restore would, and records in their series what was found.

use super::{Answer, Choice};
use crate::catalog::{Verification, by_folder};
use crate::error::Result;
use crate::series::Folder;
use crate::store::Store;
use crate::tables::retry_on_conflict;
use crate::world::now_ms;
use crate::{Agent, Error, Job, Manifest, Row, Series};

impl Agent {
    pub(super) async fn verify(&self, choice: &Choice) -> Result<Answer> {
        let store = self.store(&choice.store).await?;
        let is_own =
            choice.origin.as_ref().is_none_or(|it| self.global.cluster.to_string().starts_with(it));
        let lost =
            if is_own { self.find_vanished(&store, &choice.names).await? } else { Vec::new() };
        let own = self.own_series(&store).await?;
        let mut answer = match self.list(choice).await {
            Err(Error::NoSuchBackup { .. }) if !lost.is_empty() => Answer::default(),
            listed => listed?.answer,
        };
        answer.warnings.extend(lost);
        for (name, backups) in by_folder(&answer.backups) {
            let verification = &mut Verification::default();
            self.verify_series(
                store.folder(&name),
                own.get(&name),
                backups,
                verification,
                &mut answer,
            )
            .await?;
        }
        Ok(answer)
    }

    /// [Checks](Self::check_last) the volumes with these names, or all.
    pub(super) async fn find_vanished(
        &self,
        store: &Store,
        names: &[String],
    ) -> Result<Vec<String>> {
        let mut lost = Vec::new();
        for series in self.own_series(store).await?.values() {
            if names.is_empty() || names.contains(&self.names(&[series.value.volume]).await) {
                lost.extend(self.check_last(store.folder(&series.value.folder), series).await?);
            }
        }
        Ok(lost)
    }

    /// Returns a warning if the backup that a series calls its last good one has no manifest any more.
    pub(crate) async fn check_last(
        &self,
        folder: Folder<'_>,
        series: &Row<Series>,
    ) -> Result<Option<String>> {
        let Some(last) = &series.value.last else { return Ok(None) };
        match folder.manifest(last.number).await {
            Ok(Some(_)) => return Ok(None),
            Err(error) if !error.is_damage() => return Err(error),
            _ => {}
        }
        // A job deletes expired backups before it records the new one.
        let now = self.tables.get::<Series>(&series.key).await?;
        let Some(now) = now.filter(|now| now.value.last == series.value.last) else {
            return Ok(None);
        };
        if now.value.is_ending && self.tables.get::<Job>(&now.value.job.0).await?.is_some() {
            return Ok(None);
        }
        let name = format!("{}@{}", self.names(&[series.value.volume]).await, last.point.name);
        self.distrust(series, last.number, &format!("{name} has vanished from the store")).await?;
        self.note_gone(folder, series, &[last.number]).await?;
        Ok(Some(format!("Backup {name} has vanished from the store.")))
    }

    /// Reads these backups of one series, and adds the result to `answer`. `series` is `None` if they are another cluster's.
    pub(crate) async fn verify_series(
        &self,
        folder: Folder<'_>,
        series: Option<&Row<Series>>,
        backups: Vec<Manifest>,
        verification: &mut Verification,
        answer: &mut Answer,
    ) -> Result<()> {
        for backup in backups {
            let found = verification.read(folder, &backup, answer).await?;
            let Some((series, is_intact)) = series.zip(found) else { continue };
            if !is_intact {
                self.distrust(series, backup.number, &format!("{} is damaged", backup.name()))
                    .await?;
            }
            let is_last =
                series.value.last.as_ref().is_some_and(|last| last.number == backup.number);
            self.tables
                .update(&series.key, |it: &mut Series| {
                    it.note_verified(&backup, is_intact, is_last)
                })
                .await?;
        }
        answer.bytes += verification.bytes();
        Ok(())
    }

    /// The newest backup, and one that is running, may have the damaged object too. So the next one is a full one.
    async fn distrust(&self, series: &Row<Series>, number: u64, what: &str) -> Result<()> {
        let volume = self.names(&[series.value.volume]).await;
        let store = &series.value.store;
        let problem = format!(
            "{what}; 'torusctl backup create {volume} --store {store}' sends everything again"
        );
        let is_trusted = |now: &Row<Series>| {
            now.value.folder == series.value.folder && number >= now.value.trusted_from
        };
        retry_on_conflict(async || {
            let Some(mut now) = self.tables.get(&series.key).await?.filter(is_trusted) else {
                return Ok(());
            };
            let Row { revision, value, .. } = &mut now;
            (value.trusted_from, value.problem, value.verified_ms) =
                (revision.0 + 1, Some(problem.clone()), None);
            self.tables.commit(vec![now.save()]).await?;
            self.event(
                "backup-damaged",
                format!("backup of {volume}"),
                format!("backup {problem}"),
            )
            .await;
            Ok(())
        })
        .await
    }
}

impl Series {
    fn note_verified(&mut self, backup: &Manifest, is_intact: bool, is_last: bool) {
        if self.folder != backup.folder {
            return;
        }
        self.damaged.remove(&backup.number);
        if !is_intact {
            self.damaged.insert(backup.number, backup.name());
        } else if is_last {
            (self.verified_ms, self.checked_ms) = (Some(now_ms()), now_ms());
        }
    }
}
