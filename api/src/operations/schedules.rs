//! The schedules of volumes, and their defaults.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use torus_backup::Plan;
use torus_client::Failure;
use torus_client::backups::schedules::{self, Groups, NewSchedule, NewSchedules};
use torus_client::records::status::{self, BackupsRecord, DefaultRecord, TargetRecord};
use torus_client::status::backups::BackupStatus;
use torus_client::volumes::operations::set_schedule;
use torus_client::volumes::rules::ignored;
use torus_client::volumes::warning::WarningsRecord;
use torus_metadata::Privilege::{Viewer, VolumeAdmin};

use super::volumes::OfVolume;
use crate::call::Call;
use crate::input::{Empty, Schedules, inputs};
use crate::operation::{Operation, Versioned, get, patch};

const OF_VOLUME: &str = "/volumes/{volume}/schedules";

pub(super) fn all() -> Vec<Operation> {
    vec![
        get(
            OF_VOLUME,
            "get_schedules",
            "Show the schedules, last backups and running jobs of a volume",
        )
        .like("backup status")
        .shows(show),
        patch(OF_VOLUME, "set_schedules", "Change the schedules of a volume")
            .like("volume set")
            .needs(VolumeAdmin)
            .calls(set),
        get("/schedules", "get_default_schedules", "Show the default schedules")
            .needs(Viewer)
            .shows(defaults),
        patch(
            "/schedules",
            "set_default_schedules",
            "Change default schedules; null or `off` removes one",
        )
        .like("backup default")
        .calls(set_defaults),
    ]
}

inputs! {
    struct OfLabel {
        /// For the volumes with this label, `KEY` or `KEY=VALUE`; by default, for all.
        label: Option<String>,
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(transparent)]
struct OwnSchedules {
    status: BackupsRecord,
    #[serde(skip)]
    volume: u64,
}

/// The schedules of a volume after a change.
#[derive(Serialize, JsonSchema)]
struct ScheduleChange {
    #[serde(flatten)]
    status: BackupsRecord,
    #[serde(flatten)]
    warnings: WarningsRecord,
}

#[derive(Serialize, JsonSchema)]
struct DefaultSchedules {
    defaults: Vec<DefaultRecord>,
}

impl Versioned for OwnSchedules {
    fn version(&self) -> Value {
        let scheduled = self.status.volumes.iter().filter(|it| it.schedule.is_some());
        let settings = |it: &TargetRecord| {
            json!([it.store, it.schedule, it.at, it.time_zone, it.together, it.inherited])
        };
        json!([self.volume, Vec::from_iter(scheduled.map(settings))])
    }
}

impl Versioned for DefaultSchedules {
    fn version(&self) -> Value {
        json!(self)
    }
}

async fn show(call: &Call, path: OfVolume, _: Empty) -> Result<OwnSchedules, Failure> {
    let volumes = [path.find(call).await?];
    let status = status::backups(&BackupStatus::read(&call.cluster, &volumes).await?);
    Ok(OwnSchedules { status, volume: volumes[0].id.get() })
}

/// Each new schedule with its store, or without one for snapshots.
async fn by_store(
    call: &Call,
    given: &NewSchedules,
) -> Result<Vec<(Option<String>, NewSchedule)>, Failure> {
    let mut wanted = Vec::from_iter(given.snapshots.clone().map(|new| (None, new)));
    if let Some(new) = given.backups.clone() {
        wanted.insert(0, (Some(call.cluster.store_name(given.store.as_ref()).await?), new));
    }
    if wanted.is_empty() {
        return Err(Failure::usage("the body needs 'snapshots' or 'backups'"));
    }
    Ok(wanted)
}

async fn set(call: &Call, path: OfVolume, mut body: Schedules) -> Result<ScheduleChange, Failure> {
    let (cluster, mut volumes) = (&call.cluster, vec![path.find(call).await?]);
    for name in std::mem::take(&mut body.together) {
        let other = cluster.volume(&name.0).await.map_err(|it| it.in_field("together"))?;
        if volumes.iter().all(|it| it.id != other.id) {
            volumes.push(other);
        }
    }
    let given = body.parse(call.is_merge_patch.then_some(&NewSchedule::Default))?;
    let (mut warnings, id) = (Vec::from_iter(ignored(&given)), volumes[0].id);
    for (store, new) in by_store(call, &given).await? {
        let groups = Groups::plan(cluster, &volumes, store, volumes.len() > 1).await?;
        let start = body.day_start(groups.day_start(id))?;
        warnings.extend(set_schedule(cluster, &groups, id, &new, start.as_ref()).await?.warnings);
    }
    let status = show(call, path, Empty {}).await?.status;
    Ok(ScheduleChange { status, warnings: warnings.into() })
}

async fn defaults(call: &Call, _: Empty, _: Empty) -> Result<DefaultSchedules, Failure> {
    let all = default_plans(call).await?;
    Ok(DefaultSchedules { defaults: all.iter().map(status::default).collect() })
}

/// Each with its label.
async fn default_plans(call: &Call) -> Result<Vec<(Option<String>, Plan)>, Failure> {
    let plans = call.cluster.tables().await?.all::<Plan>().await?;
    Ok(schedules::defaults(plans.into_iter().map(|row| row.value)))
}

async fn set_defaults(
    call: &Call,
    OfLabel { label }: OfLabel,
    body: Schedules,
) -> Result<DefaultSchedules, Failure> {
    let given = body.parse(Some(&NewSchedule::Off))?;
    given.check()?;
    let wanted = by_store(call, &given).await?;
    if wanted.iter().any(|(_, new)| *new == NewSchedule::Default) {
        return Err(Failure::usage("a default is a schedule like \"daily:7\", or null"));
    }
    let plans = default_plans(call).await?;
    for (store, new) in wanted {
        let former = plans.iter().find(|(own, plan)| *own == label && plan.store == store);
        let start = body.day_start(former.and_then(|(_, plan)| plan.day_start.as_ref()))?;
        let schedule = new.own().cloned();
        schedules::set_default(&call.cluster, label.clone(), store, schedule, start).await?;
    }
    defaults(call, Empty {}, Empty {}).await
}
