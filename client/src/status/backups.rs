//! The schedules, backups, jobs and mirrors of the cluster. It needs no store.

use std::collections::{BTreeMap, BTreeSet};

use torus_backup::{
    DayStart, Error, Job, LastBackup, Mirror, Plan, PlanKind, Row, Schedule, Series, StoreSettings,
    Tables,
};
use torus_blockstore::VolumeId;
use torus_metadata::{Error as MetadataError, FeatureLevel, Queries, Volume, final_name};

use crate::Failure;
use crate::backups::schedules;
use crate::clock::{now_ms, utc};
use crate::cluster::Cluster;

#[derive(Default)]
pub struct BackupStatus {
    at_ms: u64,
    names: BTreeMap<VolumeId, String>,
    trashed: BTreeSet<VolumeId>,
    pub targets: Vec<Target>,
    pub jobs: Vec<Row<Job>>,
    pub mirrors: Vec<Row<Mirror>>,
    /// Those that a schedule or a job needs.
    pub stores: Vec<Row<StoreSettings>>,
    /// The default schedules, each with its label.
    pub defaults: Vec<(Option<String>, Plan)>,
    /// The names of the volumes that have no good backup.
    pub without_backup: Vec<String>,
}

/// The backups of a volume in a store, or its scheduled snapshots.
#[derive(Default)]
pub struct Target {
    pub volume: String,
    pub store: Option<String>,
    pub schedule: Option<Schedule>,
    pub last: Option<LastBackup>,
    /// The moment that the last good copy shows.
    pub last_ms: Option<u64>,
    pub is_overdue: bool,
    pub problem: Option<String>,
    /// When the backup that was then the last one was found to have no damage.
    pub verified_ms: Option<u64>,
    /// Whether two periods of verification have passed without one.
    pub is_unverified: bool,
    /// The backups in which damage was found.
    pub damaged: Vec<String>,
    /// The other volumes that its schedule takes at the same moment.
    pub together: Vec<String>,
    pub day_start: Option<DayStart>,
    /// Whether its schedule is a default.
    pub is_inherited: bool,
    /// Until when nobody can destroy its last good backup and those before it.
    pub locked_until_ms: Option<u64>,
    pub lock_failure: Option<String>,
}

impl BackupStatus {
    /// Only those of `volumes`. There are none in an old cluster, and clients see none.
    pub async fn read(cluster: &Cluster, volumes: &[Volume]) -> Result<Self, Failure> {
        if cluster.check_level(FeatureLevel::BACKUPS).await?.is_err() {
            return Ok(Self::default());
        }
        let tables = Tables(cluster.meta());
        let only = if let [volume] = volumes { Some(volume.id) } else { None };
        let (plans, series, mut jobs, mirrors, mut stores) = match tokio::try_join!(
            tables.about::<Plan>(only),
            tables.about(only),
            tables.about::<Job>(only),
            tables.all(),
            tables.all::<StoreSettings>()
        ) {
            Err(Error::Metadata(MetadataError::Forbidden { .. })) => return Ok(Self::default()),
            read => read?,
        };
        let (at_ms, mut names): (_, BTreeMap<_, _>) =
            (now_ms(), volumes.iter().map(|it| (it.id, it.name.clone())).collect());
        jobs.retain(|it| it.value.volumes.iter().any(|id| names.contains_key(id)));
        let trashed = volumes.iter().filter(|it| it.trashed.is_some()).map(|it| it.id).collect();
        let is_known = |id: &VolumeId| names.contains_key(id);
        let groups = plans.iter().map(|it| &it.value.volumes).filter(|it| it.iter().any(is_known));
        let others = BTreeSet::from_iter(groups.flatten().copied().filter(|id| !is_known(id)));
        if !others.is_empty() {
            let found = cluster.query(|meta| meta.volumes_by_id(others)).await?;
            let live = found.into_values().filter(|it| it.trashed.is_none());
            names.extend(live.map(|it| (it.id, it.name)));
        }
        let mut status = Self { at_ms, names, trashed, jobs, mirrors, ..Self::default() };
        status.targets = status.find_targets(volumes, &plans, series, &stores);
        status.defaults = schedules::defaults(plans.into_iter().map(|row| row.value));
        let backed_up: BTreeSet<_> =
            status.targets.iter().filter(|it| it.last.is_some()).map(|it| &it.volume).collect();
        let is_without = |it: &&Volume| {
            Plan::applies_to(it) && final_name(&it.name).is_none() && !backed_up.contains(&it.name)
        };
        status.without_backup =
            volumes.iter().filter(is_without).map(|it| it.name.clone()).collect();
        status.without_backup.sort();
        let scheduled =
            status.targets.iter().filter(|it| it.schedule.is_some()).map(|it| &it.store);
        let used: BTreeSet<_> =
            scheduled.chain(status.jobs.iter().map(|it| &it.value.store)).flatten().collect();
        stores.retain(|store| used.contains(&store.key));
        Ok(Self { stores, ..status })
    }

    pub fn names(&self, ids: &[VolumeId]) -> Vec<&str> {
        ids.iter().filter_map(|id| self.names.get(id)).map(String::as_str).collect()
    }

    /// Whether a job waits until its volume is brought back from the trash, or purged.
    pub fn is_paused(&self, job: &Job) -> bool {
        job.volumes.iter().any(|id| self.trashed.contains(id))
    }

    /// The time since `ms`, as of when the records were read.
    pub fn age_ms(&self, ms: u64) -> u64 {
        self.at_ms.saturating_sub(ms)
    }

    fn find_targets(
        &self,
        volumes: &[Volume],
        plans: &[Row<Plan>],
        series: Vec<Row<Series>>,
        stores: &[Row<StoreSettings>],
    ) -> Vec<Target> {
        let now_ms = self.at_ms;
        let volumes: BTreeMap<_, _> = volumes.iter().map(|it| (it.id, it)).collect();
        let mut targets = BTreeMap::new();
        for Row { value: series, .. } in series {
            let settings = stores.iter().find(|it| it.key == series.store).map(|it| &it.value);
            let period_ms = settings.and_then(|it| it.verify_every_ms);
            // The series of version 0.1 are due at once.
            let is_unverified = period_ms.filter(|_| series.checked_ms > 0).is_some_and(|ms| {
                series.is_unchecked_for(ms.saturating_mul(2).max(60_000), now_ms)
            });
            let Series {
                store,
                volume,
                last,
                problem,
                verified_ms,
                damaged,
                lock,
                lock_failure,
                ..
            } = series;
            let lock = lock.filter(|it| {
                it.until_ms > now_ms && last.as_ref().is_some_and(|last| last.number <= it.number)
            });
            let target = Target {
                last_ms: last.as_ref().map(|it| it.point.at_ms),
                last,
                problem,
                verified_ms,
                is_unverified,
                locked_until_ms: lock.map(|it| it.until_ms),
                lock_failure: lock_failure
                    .filter(|_| settings.is_some_and(|it| it.lock_for_ms.is_some())),
                damaged: damaged.into_values().collect(),
                ..Target::default()
            };
            targets.extend(volumes.get(&volume).map(|it| ((it.name.clone(), Some(store)), target)));
        }
        for Row { value: plan, .. } in plans {
            let volumes = plan.volumes.iter().filter_map(|id| volumes.get(id));
            for volume in volumes.filter(|it| it.retired.is_none() && it.trashed.is_none()) {
                let target: &mut Target =
                    targets.entry((volume.name.clone(), plan.store.clone())).or_default();
                if plan.store.is_none() && ![0, plan.created_ms].contains(&plan.last_ms) {
                    target.last_ms = Some(plan.last_ms);
                }
                // A time in the future is from a wrong clock, and must not hide that copies are missing.
                let times = target.last_ms.into_iter().chain([plan.created_ms]);
                let since_ms =
                    times.filter(|ms| !plan.schedule.is_overdue(now_ms, *ms)).max().unwrap_or(0);
                target.is_overdue =
                    Plan::applies_to(volume) && plan.schedule.is_overdue(since_ms, now_ms);
                target.schedule = Some(plan.schedule.clone());
                (target.day_start, target.is_inherited) =
                    (plan.day_start.clone(), plan.kind == PlanKind::Inherited);
                let others =
                    self.names(&plan.volumes).into_iter().filter(|name| *name != volume.name);
                target.together = others.map(str::to_owned).collect();
            }
        }
        targets
            .into_iter()
            .map(|((volume, store), target)| Target { volume, store, ..target })
            .collect()
    }
}

/// The number of peers that work on a job.
pub fn peers(job: &Job) -> usize {
    job.parts.iter().filter_map(|part| part.worker).count()
}

impl Target {
    pub fn subject(&self) -> String {
        match &self.store {
            Some(store) => format!("backups of {} to {store}", self.volume),
            None => format!("snapshots of {}", self.volume),
        }
    }

    pub fn overdue_text(&self) -> String {
        let last = self.last_ms.map_or("there is none yet".to_owned(), |ms| {
            format!("the last good one is from {}", utc(ms))
        });
        format!("the {} are overdue, {last}: see 'torusctl backup status'", self.subject())
    }
}

#[cfg(test)]
mod tests {
    use torus_backup::Point;
    use torus_blockstore::BlockSpec;
    use torus_metadata::{Feed, Revision};

    use super::*;
    use crate::status::problems::ProblemCode;

    fn row<T>(value: T) -> Vec<Row<T>> {
        vec![Row { key: String::new(), revision: Revision(1), value }]
    }

    /// Daily backups were set up in hour 100, and the last attempt is always recent.
    #[track_caller]
    fn check(last_hour: Option<u64>, hour: u64, feed: Option<Feed>, expected: &[ProblemCode]) {
        let (volume, store, ms) =
            (VolumeId::new(1).unwrap(), "s3".to_owned(), |hour| hour * 3_600_000);
        let schedule = "daily:7".parse().unwrap();
        let plan = Plan {
            created_ms: ms(100),
            last_ms: ms(hour),
            ..Plan::new(vec![volume], schedule, Some(store.clone()))
        };
        let last = last_hour.map(|it| LastBackup {
            point: Point { name: String::new(), at_ms: ms(it) },
            number: 1,
            sent_bytes: 0,
        });
        let series = Series { last, ..Series::new(&store, volume, Default::default()) };
        let volume =
            Volume { feed, ..Volume::new(volume, "db".to_owned(), 1, BlockSpec::default()) };
        let mut copies = BackupStatus { at_ms: ms(hour), ..BackupStatus::default() };
        copies.targets = copies.find_targets(&[volume], &row(plan), row(series), &[]);
        assert_eq!(
            crate::status::problems::of_backups(&copies)
                .iter()
                .map(|it| it.code)
                .collect::<Vec<_>>(),
            expected
        );
    }

    #[test]
    fn a_backup_is_overdue_half_a_period_after_its_time() {
        check(None, 136, None, &[]);
        check(None, 137, None, &[ProblemCode::BackupOverdue]);
        check(Some(200), 236, None, &[]);
        check(Some(200), 237, None, &[ProblemCode::BackupOverdue]);
        check(Some(9000), 237, None, &[ProblemCode::BackupOverdue]);
        check(Some(200), 237, Some(Feed::Standby), &[]);
    }
}
