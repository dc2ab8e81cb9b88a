//! The order that restores volumes: it creates them for jobs to fill.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::VolumeId;
use torus_metadata_core::{Feed, RecordEdit};

use super::backups::Listed;
use super::{Answer, Choice, GROUP_MAX};
use crate::error::Result;
use crate::ids::{random, random_name};
use crate::names::newest_of_all;
use crate::store::Store;
use crate::tables::{insert, retry_on_conflict};
use crate::world::now_ms;
use crate::{Agent, Description, Error, Job, Manifest, Origin, Plan, PlanKind, Work};

pub(super) fn job_key(id: u64) -> String {
    format!("fill/{id:016x}")
}

/// What the volumes of one order share.
struct Restore<'a> {
    choice: &'a Choice,
    store: Store,
    rate: u64,
    /// The keys of the new plans, by those of the former ones.
    plan_keys: BTreeMap<String, String>,
    answer: Answer,
}

impl Agent {
    /// Chooses the backups to restore. Without names, these are of all volumes that the cluster lacks, so a restore can be repeated.
    pub(super) async fn plan_restore(
        &self,
        choice: &Choice,
        name: Option<&str>,
    ) -> Result<(Store, Answer)> {
        let Listed { store, names, mut answer } = self.list(choice).await?;
        let (listed, is_all) = (std::mem::take(&mut answer.backups), choice.names.is_empty());
        let (mut backups, left_out) = match is_all {
            true => newest_of_all(listed)?,
            false => (names.newest(&choice.names, listed)?, Vec::new()),
        };
        if backups.is_empty() {
            return Err(Error::NoSuchBackup { name: "any volume".to_owned() });
        }
        if is_all && backups.iter().any(|it| it.cluster != backups[0].cluster) {
            return Err(Error::SeveralOrigins { name: "volumes".to_owned() });
        }
        let new_name = |backup: &Manifest| name.unwrap_or(&backup.volume.name).to_owned();
        if backups.iter().map(new_name).collect::<BTreeSet<_>>().len()
            < backups.len().max(choice.names.len())
        {
            return Err(Error::Invalid {
                what: "the choice",
                why: "name each volume once; --as takes only one volume",
            });
        }
        for name in
            backups.extract_if(.., |it| names.live.contains(&new_name(it))).map(|it| new_name(&it))
        {
            if !is_all {
                return Err(Error::NameTaken { name });
            }
            answer.warnings.push(format!("Volume {name} exists, and was left as it is."));
        }
        answer.warnings.extend(left_out.iter().filter(|it| it.current_name.is_none()).map(|it| {
            let (volume, backup) = (&it.volume.name, it.name());
            format!(
                "Another volume was also called {volume}, and was left out: 'torusctl backup \
                 restore {backup} --as NEW_NAME' restores it."
            )
        }));
        Ok((store, Answer { backups, ..answer }))
    }

    pub(super) async fn restore(
        &self,
        choice: &Choice,
        name: Option<&str>,
        rate: u64,
    ) -> Result<Answer> {
        let (store, mut answer) = self.plan_restore(choice, name).await?;
        let backups = std::mem::take(&mut answer.backups);
        let mut restore = Restore { choice, store, rate, plan_keys: BTreeMap::new(), answer };
        let is_asked_for = |it: &Manifest| {
            [&it.volume.name, &it.name()].iter().any(|it| choice.names.contains(it))
        };
        for backup in &backups {
            let replaces = choice.names.is_empty()
                || (name.is_none()
                    && backup.cluster == self.global.cluster
                    && is_asked_for(backup));
            let name = name.unwrap_or(&backup.volume.name).to_owned();
            self.restore_one(&mut restore, backup, name, replaces).await?;
        }
        Ok(Answer { backups, ..restore.answer })
    }

    /// Only a volume that `replaces` the former one gets its schedules. Others may be for a look at old data.
    async fn restore_one(
        &self,
        restore: &mut Restore<'_>,
        backup: &Manifest,
        name: String,
        replaces: bool,
    ) -> Result<()> {
        let Restore { choice, store, rate, plan_keys, answer } = restore;
        let (folder, id) = (store.folder(&backup.folder), random());
        let origin = Origin::Backup { folder: backup.folder.clone(), root: backup.root };
        let mut volume = Description { name: name.clone(), ..backup.volume.clone() };
        answer.warnings.extend(self.fit_layout(&mut volume).await?);
        let can_run =
            |plan: &Plan| replaces && (plan.store.is_none() || !store.settings.is_read_only);
        // The defaults of its own cluster apply by themselves.
        let own = backup.plans.iter().filter(|(_, plan)| {
            plan.kind == PlanKind::Own || backup.cluster != self.global.cluster
        });
        let (plans, dropped): (Vec<_>, Vec<_>) = own.partition(|(_, plan)| can_run(plan));
        answer.warnings.extend(dropped.iter().map(
            |(_, Plan { schedule, store, day_start, .. })| {
                let what = if store.is_some() { "backups" } else { "snapshots" };
                let at = day_start.as_ref().map_or_else(String::new, |it| {
                    format!(" --at {} --time-zone {}", it.time(), it.zone())
                });
                format!(
                    "Volume {name} has no schedule of its own for {what}; 'torusctl volume set \
                     {name} --{what} \"{schedule}\"{at}' sets the former one."
                )
            },
        ));
        let create = async || {
            let refusal = folder.hold(id, backup).await?;
            let edits = self.creations(vec![volume.clone()], &Feed::Preparing).await?;
            let volumes: Vec<_> = edits.iter().map(|(id, _)| *id).collect();
            let mut records = vec![self.settings(&choice.store).await?.save()];
            for &(key, plan) in &plans {
                // In its own cluster, it returns to its group.
                let is_of_group = backup.cluster == self.global.cluster && plan.volumes.len() > 1;
                let key = plan_keys
                    .entry(key.clone())
                    .or_insert_with(|| if is_of_group { key.clone() } else { random_name() });
                records.push(self.join_plan(key, plan, &volumes, &choice.store).await?);
            }
            let work = Work::Fill { origin: origin.clone(), rate: *rate };
            records.push(insert(
                &job_key(id),
                &Job { id, ..Job::new(work, volumes, Some(&choice.store)) },
            ));
            self.tables.commit_with(records, edits).await.map(|_| refusal)
        };
        let created = retry_on_conflict(create).await;
        // After other errors, the job may exist.
        if created
            .as_ref()
            .is_err_and(|it| it.refusal().is_some() || matches!(it, Error::NoSuchBackup { .. }))
        {
            folder.release(id).await?;
        }
        answer.warnings.extend(created?.map(|error| {
            format!(
                "Do not delete {} until it is restored, as the store cannot record that it is in \
                 use: {}.",
                backup.name(),
                error.line()
            )
        }));
        answer.jobs.push(job_key(id));
        Ok(())
    }

    /// Gives restored volumes a former schedule. It runs when its next period begins.
    async fn join_plan(
        &self,
        key: &str,
        former: &Plan,
        volumes: &[VolumeId],
        store: &str,
    ) -> Result<RecordEdit> {
        let key = match self.tables.get::<Plan>(key).await? {
            Some(mut row) if row.value.volumes.len() < GROUP_MAX => {
                row.value.volumes.extend(volumes);
                return Ok(row.save());
            }
            Some(_) => &random_name(),
            None => key,
        };
        let (store, now) = (former.store.as_ref().map(|_| store.to_owned()), now_ms());
        let plan = Plan {
            volumes: volumes.to_vec(),
            store,
            created_ms: now,
            last_ms: now,
            kind: PlanKind::Own,
            ..former.clone()
        };
        Ok(insert(key, &plan))
    }
}
