//! Orders about stores, and about the jobs that send to them.
//!
//! Whatever begins to use a store saves its record again. So it cannot be removed at the same time.

use torus_blockstore::VolumeId;
use torus_metadata_core::{Feed, Queries, RecordEdit, Refusal, Volume};

use super::{check_group, check_name};
use crate::error::Result;
use crate::ids::random_name;
use crate::store::Store;
use crate::tables::insert;
use crate::{Agent, Error, Job, Plan, PlanKind, Point, Row, Secret, Series, StoreSettings, Work};

impl Agent {
    /// Returns whether the store was created.
    pub(super) async fn add_store(
        &self,
        name: &str,
        mut settings: StoreSettings,
        mut secret: Secret,
        passphrase: Option<&[u8]>,
    ) -> Result<bool> {
        check_name(name)?;
        if self.tables.get::<Secret>(name).await?.is_some() {
            return Err(Error::StoreExists { name: name.to_owned() });
        }
        let is_new = Store::add(&mut settings, &mut secret, passphrase).await?;
        let edit = match self.tables.get::<StoreSettings>(name).await? {
            None => insert(name, &settings),
            // The metadata was restored, which has no secrets.
            Some(known) if known.value.id == settings.id => Row { value: settings, ..known }.save(),
            Some(_) => return Err(Error::OtherStore { url: settings.url }),
        };
        self.tables.commit(vec![edit, insert(name, &secret)]).await?;
        Ok(is_new)
    }

    /// Returns warnings.
    pub(super) async fn change_store(
        &self,
        name: &str,
        change: impl Fn(&mut StoreSettings),
        new: &Secret,
    ) -> Result<Vec<String>> {
        let (mut settings, mut secret) = self.store_rows(name).await?;
        let (former, mut jobs) = (settings.value.clone(), Vec::new());
        change(&mut settings.value);
        let is_mirror = |it: &Row<Job>| {
            matches!(it.value.work, Work::Mirror(_)) && it.value.store.as_deref() == Some(name)
        };
        if settings.value.is_append_only && self.tables.all::<Job>().await?.iter().any(is_mirror) {
            return Err(Error::Invalid {
                what: "--append-only",
                why: "a mirror uses the store, and must delete what it has sent",
            });
        }
        let has_keys = new.s3.is_some() || new.ssh.is_some();
        if has_keys || settings.value.is_folder() {
            secret.value = Secret { key: secret.value.key, ..new.clone() };
        }
        let StoreSettings { rate, verify_every_ms, lock_for_ms, .. } = former;
        let has_moved =
            StoreSettings { rate, verify_every_ms, lock_for_ms, ..settings.value.clone() }
                != former;
        if has_keys
            || has_moved
            || settings.value.lock_for_ms.is_some_and(|ms| Some(ms) != lock_for_ms)
        {
            Store::open(settings.value.clone(), &secret.value).await?.lock_label().await?;
            settings.value.checks.clear();
        }
        if has_moved {
            // What they still sent to the former address would be missing at the new one.
            jobs = self.tables.all::<Job>().await?;
            jobs.retain(|it| it.value.store.as_deref() == Some(name));
            jobs.iter_mut().for_each(|it| it.value.restart());
        }
        let edits = jobs.iter().map(Row::save).chain([settings.save(), secret.save()]);
        self.tables.commit(edits.collect()).await?;
        if settings.value.address() == former.address() {
            return Ok(Vec::new());
        }
        // It may be an old copy.
        let store = self.store(name).await?;
        for series in self.own_series(&store).await?.values() {
            self.tables
                .update(&series.key, |it: &mut Series| (it.verified_ms, it.lock) = (None, None))
                .await?;
        }
        self.find_vanished(&store, &[]).await
    }

    /// A warning if a store is append-only in vain.
    pub(super) async fn check_versions(&self, name: &str) -> Option<String> {
        let is_vain = self.settings(name).await.ok()?.value.is_append_only
            && self.store(name).await.ok()?.lacks_versions().await;
        is_vain.then(|| {
            "Its bucket has no versioning, so these keys can still destroy the backups by \
             overwriting them."
                .to_owned()
        })
    }

    pub(super) async fn set_passphrase(&self, name: &str, passphrase: &[u8]) -> Result<()> {
        let (settings, secret) = self.store_rows(name).await?;
        Store::open(settings.value, &secret.value)
            .await?
            .set_passphrase(&secret.value, passphrase)
            .await
    }

    pub(super) async fn remove_store(&self, name: &str) -> Result<()> {
        let (settings, secret) =
            (self.settings(name).await?, self.tables.get::<Secret>(name).await?);
        let (mut plans, mut jobs) =
            (self.tables.all::<Plan>().await?, self.tables.all::<Job>().await?);
        plans.retain(|it| it.value.store.as_deref() == Some(name));
        jobs.retain(|it| it.value.store.as_deref() == Some(name));
        let all = self.tables.0.volumes().await?;
        let uses = |volume: &&Volume| jobs.iter().any(|it| it.value.volumes.contains(&volume.id));
        if let Some(volume) = all.trash().filter(|it| it.feed.is_some()).find(uses) {
            return Err(Error::StoreInUseByDeleted { name: volume.name.clone() });
        }
        // The fill of a purged volume may not have noticed that yet.
        let can_go = |job: &Job| match job.work {
            Work::Fill { .. } => job.volumes.iter().all(|id| all.is_deleted(*id)),
            _ => job.removed.is_some(),
        };
        if plans.iter().any(|it| !matches!(it.value.kind, PlanKind::Exemption(_)))
            || !jobs.iter().all(|it| can_go(&it.value))
        {
            return Err(Error::StoreInUse);
        }
        let mut series = self.tables.all::<Series>().await?;
        series.retain(|it| it.value.store == name);
        self.tables
            .commit(
                series
                    .iter()
                    .map(Row::delete)
                    .chain(secret.iter().map(Row::delete))
                    .chain(plans.iter().map(Row::delete))
                    .chain(jobs.iter().map(Row::delete))
                    .chain([settings.delete()])
                    .collect(),
            )
            .await?;
        for row in series {
            if let Some(volume) = self.find_volume(row.value.volume).await? {
                let bases = volume
                    .snapshots
                    .iter()
                    .filter(|it| Point::has_named(&Series::prefix(name), it));
                self.drop_snapshots(volume.id, bases).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn writing_to(&self, store: &str) -> Result<RecordEdit> {
        let settings = self.settings(store).await?;
        if settings.value.is_read_only { Err(Error::ReadOnly) } else { Ok(settings.save()) }
    }

    /// Returns the key of the job.
    pub(super) async fn back_up(
        &self,
        volumes: &[VolumeId],
        store: &str,
        is_full: bool,
    ) -> Result<String> {
        check_group(volumes)?;
        for volume in self.volumes(volumes).await? {
            if volume.feed == Some(Feed::Standby) {
                return Err(Refusal::Standby { name: volume.name }.into());
            }
            if volume.is_incomplete {
                let why = "a volume lacks data, because its restore or import was cancelled; leave it out";
                return Err(Error::Invalid { what: "the backup", why });
            }
        }
        let job = Job::new(Work::Backup { is_full, begun: None }, volumes.to_vec(), Some(store));
        // Requests do not pile up while the store is down. A job that no peer has takes its snapshots later than now.
        let is_same = |it: &Job| {
            (&it.work, &it.volumes, &it.store, &it.parts)
                == (&job.work, &job.volumes, &job.store, &job.parts)
        };
        if let Some(mut row) = self
            .tables
            .all::<Job>()
            .await?
            .into_iter()
            .find(|it| it.key.starts_with("backup/") && is_same(&it.value))
        {
            row.value.failure = None;
            return self.tables.commit(vec![row.save()]).await.map(|_| row.key);
        }
        let key = format!("backup/{}", random_name());
        self.tables.commit(vec![self.writing_to(store).await?, insert(&key, &job)]).await?;
        Ok(key)
    }
}
