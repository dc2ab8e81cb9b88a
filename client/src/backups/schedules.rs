//! Sets the schedules of volumes, and their defaults. Volumes that are taken together stay so if a command names them all.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use clap::Args;
use jiff::civil::Time;
use jiff::tz::TimeZone;
use torus_backup::{BackupRequest, DayStart, Plan, PlanKind, Row, ScheduleError};
pub use torus_backup::{Proposal, Schedule};
use torus_blockstore::VolumeId;
use torus_metadata::{FeatureLevel, Volume};

use super::stores;
use crate::Failure;
use crate::cluster::Cluster;

/// A schedule, 'off' or 'default'.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewSchedule {
    Own(Schedule),
    Off,
    Default,
}

impl FromStr for NewSchedule {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Self, ScheduleError> {
        match text.trim() {
            "off" => Ok(Self::Off),
            "default" => Ok(Self::Default),
            rules => rules.parse().map(Self::Own),
        }
    }
}

impl NewSchedule {
    /// As a part of a [`Proposal`].
    pub fn proposed(&self) -> Option<Schedule> {
        (*self != Self::Default).then(|| self.own().cloned().unwrap_or_default())
    }

    pub fn own(&self) -> Option<&Schedule> {
        if let Self::Own(schedule) = self { Some(schedule) } else { None }
    }
}

/// When the days of a schedule begin.
#[derive(Debug, Args)]
pub struct TimeOfDay {
    /// When daily and longer periods begin, like 02:30 [default: as before, or else midnight in UTC]
    #[arg(long, value_name = "HH:MM", value_parser = time)]
    pub at: Option<Time>,
    /// The time zone of --at, like Europe/Berlin [default: that of this host]
    #[arg(long, value_name = "ZONE", requires = "at")]
    time_zone: Option<String>,
}

fn time(text: &str) -> Result<Time, &'static str> {
    Time::strptime("%H:%M", text.trim()).map_err(|_| "write a time from 00:00 to 23:59")
}

impl TimeOfDay {
    /// Fails if the cluster would ignore it.
    pub async fn start(&self, cluster: &Cluster) -> Result<Option<DayStart>, Failure> {
        let Some(time) = self.at else { return Ok(None) };
        let local = TimeZone::try_system().ok();
        let zone = self.time_zone.as_deref().or(local.as_ref().and_then(TimeZone::iana_name));
        let zone = zone.ok_or_else(|| {
            Failure::usage("the time zone of this host has no name; add --time-zone")
        })?;
        let start = DayStart::new(time, zone).map_err(Failure::usage)?;
        cluster.require(FeatureLevel::DEFAULT_SCHEDULES).await?;
        Ok(Some(start))
    }
}

/// Parses a time with or without a zone, like `02:30 Europe/Berlin`. Without one, it is in UTC.
pub fn day_start(text: &str) -> Result<DayStart, String> {
    let (clock, zone) = text.trim().split_once(' ').unwrap_or((text, "UTC"));
    DayStart::new(time(clock)?, zone.trim()).map_err(|error| error.to_string())
}

/// When the days of a schedule begin after a change. The time or the zone that is not given stays as in `former`, or else is
/// midnight or UTC. `at` may include the zone. `None` if neither is given.
pub fn changed_day_start(
    former: Option<&DayStart>,
    at: Option<&str>,
    zone: Option<&str>,
) -> Result<Option<DayStart>, Failure> {
    if at.is_none() && zone.is_none() {
        return Ok(None);
    }
    let former_time = former.map_or("00:00".to_owned(), DayStart::time);
    let at = at.unwrap_or(&former_time).trim();
    let (clock, zone, zone_field) = match (at.split_once(' '), zone) {
        (Some(_), Some(_)) => {
            return Err(Failure::usage("the time zone is given twice").in_field("time_zone"));
        }
        (Some((clock, zone)), None) => (clock, zone, "at"),
        (None, zone) => (at, zone.or(former.map(DayStart::zone)).unwrap_or("UTC"), "time_zone"),
    };
    let time = time(clock).map_err(|why| Failure::usage(why).in_field("at"))?;
    let start = DayStart::new(time, zone.trim());
    start.map(Some).map_err(|error| Failure::usage(error.to_string()).in_field(zone_field))
}

/// Refuses a time of day that no schedule would use.
pub fn check_time(has_time: bool, given: [&Option<NewSchedule>; 2]) -> Result<(), Failure> {
    match has_time && given.into_iter().flatten().all(|it| it.own().is_none()) {
        true => Err(Failure::usage("a time of day needs a schedule of backups or snapshots")),
        false => Ok(()),
    }
}

/// The schedules that a user asks for. Those that are missing stay as they are, or follow the defaults.
#[derive(Clone, Debug, Default)]
pub struct NewSchedules {
    pub snapshots: Option<NewSchedule>,
    pub backups: Option<NewSchedule>,
    /// By its name or its address. `None`: the only one.
    pub store: Option<String>,
    pub day_start: Option<DayStart>,
}

impl NewSchedules {
    /// Refuses a store or a time of day that no schedule would use.
    pub fn check(&self) -> Result<(), Failure> {
        if self.store.is_some() && self.backups.is_none() {
            return Err(Failure::usage("a store needs a schedule of backups"));
        }
        check_time(self.day_start.is_some(), [&self.snapshots, &self.backups])
    }

    /// For a volume that is about to be created. Fails if it could not get them.
    pub(crate) async fn proposal(self, cluster: &Cluster) -> Result<Proposal, Failure> {
        self.check()?;
        let Self { snapshots, backups, store, day_start } = self;
        let store = match store.is_some() || backups.iter().any(|it| it.own().is_some()) {
            true => Some(cluster.store_name(store.as_ref()).await?),
            false => None,
        };
        if let Some(name) = &store
            && stores::settings(cluster, name).await?.is_read_only
        {
            return Err(Failure::usage(format!(
                "store {name} is read-only; name another with --store"
            )));
        }
        let [snapshots, backups] = [snapshots, backups].map(|it| it?.proposed());
        let proposal = Proposal { snapshots, backups, store, day_start };
        propose(cluster, None, &proposal).await.map(|()| proposal)
    }
}

/// Gives a new volume its first schedules. Without a volume, it only checks that this is possible.
pub async fn propose(
    cluster: &Cluster,
    volume: Option<VolumeId>,
    schedules: &Proposal,
) -> Result<(), Failure> {
    if schedules.backups.is_some() || schedules.snapshots.is_some() {
        cluster.require(FeatureLevel::DEFAULT_SCHEDULES).await?;
        cluster.order(BackupRequest::Propose { volume, schedules: schedules.clone() }).await?;
    }
    Ok(())
}

/// How many schedules and exemptions were set for this volume itself.
pub async fn count_own(cluster: &Cluster, volume: VolumeId) -> Result<usize, Failure> {
    Ok(cluster
        .tables()
        .await?
        .all::<Plan>()
        .await?
        .iter()
        .filter(|it| decided_by(&it.value).contains(&volume))
        .count())
}

fn decided_by(plan: &Plan) -> &[VolumeId] {
    match &plan.kind {
        PlanKind::Own => &plan.volumes,
        PlanKind::Exemption(volume) => std::slice::from_ref(volume),
        PlanKind::Inherited | PlanKind::Default(_) => &[],
    }
}

/// Sets the default of a label or of the cluster, for a store or for snapshots. Without a schedule, it removes it.
pub async fn set_default(
    cluster: &Cluster,
    label: Option<String>,
    store: Option<String>,
    schedule: Option<Schedule>,
    day_start: Option<DayStart>,
) -> Result<(), Failure> {
    cluster.require(FeatureLevel::DEFAULT_SCHEDULES).await?;
    cluster.order(BackupRequest::SetDefault { label, store, schedule, day_start }).await.map(drop)
}

/// The defaults, each with its label. Those of the cluster come first.
pub fn defaults(plans: impl IntoIterator<Item = Plan>) -> Vec<(Option<String>, Plan)> {
    let with_label = |plan: Plan| {
        if let PlanKind::Default(label) = &plan.kind { Some((label.clone(), plan)) } else { None }
    };
    let mut all: Vec<_> = plans.into_iter().filter_map(with_label).collect();
    all.sort_by_key(|(label, plan)| (label.clone(), plan.store.clone()));
    all
}

/// The groups that some volumes have for one store, or for snapshots, when they get a new schedule.
pub struct Groups {
    store: Option<String>,
    former: Vec<Vec<VolumeId>>,
    /// The plans and exemptions that were set for the volumes themselves.
    own: BTreeMap<VolumeId, Plan>,
    new: Vec<Vec<VolumeId>>,
    /// The times of day that they had.
    starts: BTreeMap<VolumeId, DayStart>,
    done: RefCell<BTreeSet<Vec<VolumeId>>>,
    /// Of all volumes that are not deleted.
    names: BTreeMap<VolumeId, String>,
}

impl Groups {
    /// With `together`, the volumes become one group.
    pub async fn plan(
        cluster: &Cluster,
        volumes: &[Volume],
        store: Option<String>,
        together: bool,
    ) -> Result<Self, Failure> {
        let (mut former, mut own, mut starts) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        for Row { value: plan, .. } in cluster.tables().await?.all::<Plan>().await? {
            if plan.store == store {
                starts.extend(
                    plan.volumes.iter().filter_map(|id| Some((*id, plan.day_start.clone()?))),
                );
                own.extend(decided_by(&plan).iter().map(|id| (*id, plan.clone())));
                former.push(plan.volumes);
            }
        }
        let live = cluster.volumes().await?.into_iter().filter(|it| it.retired.is_none());
        let names: BTreeMap<_, _> = live.map(|it| (it.id, it.name)).collect();
        let chosen: Vec<_> = volumes.iter().rev().map(|it| it.id).collect();
        let is_chosen = |group: &&Vec<VolumeId>| {
            group.iter().all(|id| chosen.contains(id) || !names.contains_key(id))
        };
        let new = match together {
            true => vec![chosen],
            false => former.iter().filter(is_chosen).cloned().collect(),
        };
        Ok(Self { store, former, own, new, starts, done: RefCell::default(), names })
    }

    /// Sets the schedule of a volume. A group gets it with the first of its volumes that is asked for. Returns when its days begin.
    pub async fn set(
        &self,
        cluster: &Cluster,
        volume: VolumeId,
        new: &NewSchedule,
        start: Option<&DayStart>,
    ) -> Result<Option<DayStart>, Failure> {
        let volumes = self.group_of(volume);
        let start = start.or_else(|| self.day_start(volume)).cloned();
        if self.done.borrow().contains(&volumes) {
            return Ok(start);
        }
        let (store, day_start) = (self.store.clone(), start.clone());
        let order = if *new == NewSchedule::Default {
            cluster.require(FeatureLevel::DEFAULT_SCHEDULES).await?;
            BackupRequest::InheritSchedule { volumes: volumes.clone(), store }
        } else {
            BackupRequest::SetSchedule {
                volumes: volumes.clone(),
                store,
                schedule: new.own().cloned(),
                day_start,
            }
        };
        cluster.order(order).await?;
        self.done.borrow_mut().insert(volumes);
        Ok(start)
    }

    /// When the days of the volume, or of its new group, have begun so far.
    pub fn day_start(&self, volume: VolumeId) -> Option<&DayStart> {
        self.group_of(volume).iter().find_map(|id| self.starts.get(id))
    }

    /// Whether [`set`](Self::set) gives the volume something that it did not have.
    pub fn would_change(
        &self,
        volume: VolumeId,
        new: &NewSchedule,
        start: Option<&DayStart>,
    ) -> bool {
        match (self.own.get(&volume), new) {
            (own, NewSchedule::Default) => own.is_some(),
            (None, _) => true,
            (Some(plan), NewSchedule::Off) => plan.kind == PlanKind::Own,
            (Some(plan), NewSchedule::Own(schedule)) => {
                plan.schedule != *schedule
                    || plan.volumes != self.group_of(volume)
                    || start.is_some_and(|start| plan.day_start.as_ref() != Some(start))
            }
        }
    }

    /// What the schedules make.
    pub(crate) fn kind(&self) -> &'static str {
        if self.store.is_some() { "backups" } else { "snapshots" }
    }

    fn group_of(&self, volume: VolumeId) -> Vec<VolumeId> {
        self.new.iter().find(|it| it.contains(&volume)).cloned().unwrap_or(vec![volume])
    }

    /// The names of the volumes that are taken together with this one from now on, and of those that no longer are.
    pub fn others(&self, volume: VolumeId) -> (Vec<&str>, Vec<&str>) {
        let others = |groups: &[Vec<VolumeId>]| -> Vec<&str> {
            let group = groups.iter().find(|it| it.contains(&volume)).into_iter().flatten();
            group
                .filter(|id| **id != volume)
                .filter_map(|id| self.names.get(id))
                .map(String::as_str)
                .collect()
        };
        let (with, mut without) = (others(&self.new), others(&self.former));
        without.retain(|name| !with.contains(name));
        (with, without)
    }
}
