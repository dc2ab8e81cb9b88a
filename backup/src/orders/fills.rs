//! Orders that create volumes for a job to fill: restores and live imports.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{BlockSpec, VolumeId};
use torus_metadata::{Feed, Queries, RecordEdit};

use super::{Answer, Choice};
use crate::error::Result;
use crate::ids::{random, random_name};
use crate::manifest::newest;
use crate::source::Image;
use crate::store::Store;
use crate::tables::{insert, retry_on_conflict};
use crate::world::now_ms;
use crate::{Agent, Description, Error, Job, Manifest, Origin, Plan, Secret, Work};

fn job_key(id: u64) -> String {
    format!("fill/{id:016x}")
}

impl Agent {
    /// Without names it restores all volumes that the cluster lacks, with their schedules. So it can be repeated.
    pub(super) async fn restore(
        &self,
        choice: &Choice,
        name: Option<&str>,
        rate: u64,
    ) -> Result<Answer> {
        let (store, mut answer) = self.list(choice).await?;
        let (mut backups, is_all) =
            (newest(std::mem::take(&mut answer.backups))?, choice.names.is_empty());
        if backups.is_empty() {
            return Err(Error::NoSuchBackup { name: "any volume".to_owned() });
        }
        if is_all && backups.iter().any(|it| it.cluster != backups[0].cluster) {
            return Err(Error::SeveralOrigins { name: "volumes".to_owned() });
        }
        if backups.len() < choice.names.len() || (name.is_some() && backups.len() > 1) {
            return Err(Error::Invalid {
                what: "the choice",
                why: "name each volume once; --as takes only one volume",
            });
        }
        let existing: BTreeSet<_> =
            self.tables.0.volumes().await?.into_live().map(|it| it.name).collect();
        let new_name = |backup: &Manifest| name.unwrap_or(&backup.volume.name).to_owned();
        for name in
            backups.extract_if(.., |it| existing.contains(&new_name(it))).map(|it| new_name(&it))
        {
            if !is_all {
                return Err(Error::NameTaken { name });
            }
            answer.warnings.push(format!("Volume {name} exists, and was left as it is."));
        }
        let mut plan_keys = BTreeMap::new();
        for backup in &backups {
            let (folder, id) = (store.folder(&backup.folder), random());
            let origin = Origin::Backup { folder: backup.folder.clone(), root: backup.root };
            let create = async || {
                folder.hold(id, backup).await?;
                let edits = self
                    .creations(
                        vec![Description { name: new_name(backup), ..backup.volume.clone() }],
                        &Feed::Preparing,
                    )
                    .await?;
                let volumes: Vec<_> = edits.iter().map(|(id, _)| *id).collect();
                let mut records = vec![self.settings(&choice.store).await?.save()];
                for (key, plan) in backup.plans.iter().filter(|_| is_all) {
                    let key = plan_keys.entry(key).or_insert_with(random_name);
                    records.extend(
                        self.join_plan(key, plan, &volumes, (&choice.store, &store)).await?,
                    );
                }
                let job = Job {
                    id,
                    ..Job::new(
                        Work::Fill { origin: origin.clone(), rate },
                        volumes,
                        Some(&choice.store),
                    )
                };
                records.push(insert(&job_key(id), &job));
                self.tables.commit_with(records, edits).await
            };
            let created = retry_on_conflict(create).await;
            // After other errors, the job may exist.
            if created
                .as_ref()
                .is_err_and(|it| it.refusal().is_some() || matches!(it, Error::NoSuchBackup { .. }))
            {
                folder.release(id).await?;
            }
            created?;
            answer.jobs.push(job_key(id));
        }
        Ok(Answer { backups, ..answer })
    }

    /// Gives restored volumes a schedule of the former cluster. It runs when its next period begins.
    async fn join_plan(
        &self,
        key: &str,
        former: &Plan,
        volumes: &[VolumeId],
        (name, store): (&str, &Store),
    ) -> Result<Option<RecordEdit>> {
        if former.store.is_some() && store.settings.is_read_only {
            return Ok(None);
        }
        if let Some(mut row) = self.tables.get::<Plan>(key).await? {
            row.value.volumes.extend(volumes);
            return Ok(Some(row.save()));
        }
        let (store, now) = (former.store.as_ref().map(|_| name.to_owned()), now_ms());
        Ok(Some(insert(
            key,
            &Plan {
                volumes: volumes.to_vec(),
                schedule: former.schedule.clone(),
                store,
                created_ms: now,
                last_ms: now,
            },
        )))
    }

    /// Returns the key of the job.
    pub(super) async fn import(
        &self,
        url: &str,
        name: &str,
        size: u64,
        spec: Option<&BlockSpec>,
        rate: u64,
    ) -> Result<String> {
        let Image { size: found, version, shown, .. } = Image::open(url).await?;
        if found > size {
            return Err(Error::SourceChanged { url: shown });
        }
        let (block_spec, (key, limits, labels)) =
            (spec.unwrap_or(&self.global.block_spec).clone(), Default::default());
        let volume = Description { name: name.to_owned(), size, block_spec, key, limits, labels };
        let edits = self.creations(vec![volume], &Feed::Preparing).await?;
        let work = Work::Fill { origin: Origin::Address { size: found, version }, rate };
        let job = Job::new(work, edits.iter().map(|(id, _)| *id).collect(), None);
        let (key, secret) =
            (job_key(job.id), Secret { url: Some(url.to_owned()), ..Secret::default() });
        self.tables.commit_with(vec![insert(&key, &job), insert(&key, &secret)], edits).await?;
        Ok(key)
    }
}
