//! Months of default schedules and locks, with boots with a wrong clock. In the end the cluster is rolled back, or an attacker
//! deletes all that is not locked.

use torus_backup::{BackupRequest, Manifest, Plan, Schedule, Series};
use torus_metadata::{Command, RecordEdit, Table, Transaction, VolumeSetting};

use super::copies::choice;
use super::history::History;
use super::outside::START_MS;
use super::tenant::Tenant;
use super::{Checked, FeatureBug, STORE, World, line, persist, require};

/// A run begins in the middle of a month, so each of its few steps of this length reaches another one.
const MONTH_MS: u64 = 31 * 24 * 3_600_000;
pub(super) const LOCK_MS: u64 = MONTH_MS * 3 / 2;
/// The months that the default of the volume's label keeps. That of the cluster keeps one.
const KEPT: usize = 4;

fn month_of(ms: u64) -> u64 {
    (ms - START_MS) / MONTH_MS
}

pub(super) async fn run(world: &World, is_append_only: bool) -> Checked {
    let mut tenant = Tenant::new(world, 0);
    tenant.site = &world.sites[1];
    tenant.create_volume().await?;
    let (volume, settings) =
        (tenant.volume().await?.id, vec![VolumeSetting::Label("tier".into(), "gold".into())]);
    tenant.site.execute(Command::ChangeVolume { volume, settings }).await?;
    tenant.set_default(Some("tier=gold"), KEPT).await?;
    tenant.set_default(None, 1).await?;
    // The months with backups, in the order in which they expire.
    let (mut months, last) = (Vec::new(), tenant.chance.within(3..7));
    for month in 1..=last {
        tenant.live_in(month).await?;
        if tenant.chance.percent(25) {
            tenant.live_in(10 + month).await?;
            tenant.live_in(month).await?;
            months.push(10 + month);
            tenant.note("the clock was wrong");
        }
        months.push(month);
        let backups = tenant.backups().await?;
        for kept in months.iter().rev().take(if is_append_only { usize::MAX } else { KEPT }) {
            let exists = backups.iter().any(|it| month_of(it.point.at_ms) == *kept);
            require(
                exists,
                format!("the backup of month {kept} has expired early; there were {months:?}"),
            )?;
        }
    }
    match tenant.chance.percent(50) {
        true => tenant.roll_back(last).await,
        false => tenant.suffer_attack().await,
    }
}

impl Tenant<'_> {
    /// Returns when the volume has a plan.
    async fn set_default(&self, label: Option<&str>, months: usize) -> Checked {
        let schedule: Schedule = format!("monthly:{months}").parse().map_err(line)?;
        let (label, store) = (label.map(str::to_owned), Some(STORE.to_owned()));
        let order =
            BackupRequest::SetDefault { label, store, schedule: Some(schedule), day_start: None };
        persist("setting a default", async || {
            self.site.order(&order).await?;
            let plans = self.site.tables.all::<Plan>().await.map_err(line)?;
            let volume = self.volume().await?.id;
            require(plans.iter().any(|it| it.value.volumes == [volume]), "the volume has no plan")
        })
        .await
    }

    async fn set_own(&self, schedule: Option<Schedule>) -> Checked {
        let (volumes, store) = (vec![self.volume().await?.id], Some(STORE.to_owned()));
        let order = BackupRequest::SetSchedule { volumes, store, schedule, day_start: None };
        persist("setting a schedule", async || self.site.order(&order).await).await.map(drop)
    }

    async fn series(&self) -> Checked<Series> {
        let found = self
            .site
            .tables
            .get(&Series::key(STORE, self.volume().await?.id))
            .await
            .map_err(line)?;
        Ok(found.ok_or("there is no series")?.value)
    }

    /// Changes a page, sets the clock to a month, and waits for the backup that is then due.
    async fn live_in(&mut self, month: u64) -> Checked {
        let at = self.some_page();
        self.write(0, at..at + 1).await?;
        self.close().await?;
        self.world.outside.skipped_ms.set(month * MONTH_MS);
        persist(&format!("the backup of month {month}"), async || {
            let last = self.series().await?.last;
            require(
                last.as_ref().is_some_and(|it| month_of(it.point.at_ms) == month),
                format!("the last is {last:?}"),
            )
        })
        .await?;
        self.wait_for_jobs(self.site, self.volume().await?.id).await
    }

    /// Fails unless these backups are in the store, and intact.
    async fn check_intact(&self, backups: &[Manifest]) -> Checked {
        let verify = BackupRequest::Verify(choice(backups.iter().map(Manifest::name).collect()));
        let found = persist("verifying", async || self.site.order(&verify).await).await?;
        require(
            found.warnings.is_empty() && found.backups.len() == backups.len(),
            format!("{:?}", found.warnings),
        )
    }

    /// The idle site plays the cluster as it was when it had just begun the series: it has the folder, and lower revisions.
    async fn roll_back(&mut self, month: u64) -> Checked {
        let (former, backups) = (self.series().await?, self.backups().await?);
        self.set_own(None).await?;
        (self.site, self.history) = (&self.world.sites[0], History::new());
        self.create_volume().await?;
        let volume = self.volume().await?.id;
        let series = Series {
            folder: former.folder.clone(),
            ..Series::new(STORE, volume, Default::default())
        };
        let value = Some(minicbor::to_vec(series).map_err(line)?.into());
        let records = vec![RecordEdit {
            table: Table::Series,
            key: Series::key(STORE, volume),
            former: None,
            value,
        }];
        self.site.execute(Command::Transact(Transaction { records, volumes: Vec::new() })).await?;
        let has_bug = self.world.context.feature_bug.get() == Some(&FeatureBug::RollbackUnnoticed);
        self.world.outside.hidden.replace(has_bug.then_some(former.folder));
        self.set_own(Some("monthly:1".parse().map_err(line)?)).await?;
        self.live_in(month).await?;
        self.live_in(month + 1).await?;
        self.live_in(month + 2).await?;
        // The idle site may have had more commits than the other after all.
        if self.series().await?.last.map(|it| it.number) >= former.last.map(|it| it.number) {
            return Ok(());
        }
        self.note("a cluster was rolled back");
        self.check_intact(&backups).await
    }

    async fn suffer_attack(&self) -> Checked {
        let end_ms = self.now_ms() + LOCK_MS;
        persist("locking the backups", async || {
            let Series { lock, last, lock_failure, .. } = self.series().await?;
            let is_locked = lock
                .zip(last)
                .is_some_and(|(lock, last)| lock.until_ms >= end_ms && lock.number >= last.number);
            require(is_locked, format!("{lock:?} {lock_failure:?}"))
        })
        .await?;
        let backups = self.backups().await?;
        self.world.outside.attack(end_ms);
        self.note("locked backups have survived an attack");
        self.check_intact(&backups).await
    }
}
