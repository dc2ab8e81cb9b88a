//! Backups, their schedules and their stores.

use axum::http::Method;
use schemars::JsonSchema;
use serde::Serialize;
use torus_backup::{Answer, StoreSettings};
use torus_client::backups::jobs::{self, Created, Creation};
use torus_client::backups::schedules::{Groups, NewSchedules};
use torus_client::backups::{self, Backups, Fill, Names};
use torus_client::records::backups::{BackupRecord, StoreRecord, backup, store};
use torus_client::records::status::{self, BackupsRecord};
use torus_client::status::backups::BackupStatus;
use torus_client::volumes::operations::set_schedule;
use torus_client::volumes::rules::ignored;
use torus_client::volumes::warning::WarningsRecord;
use torus_client::{Code, Failure};

use super::volumes::OfVolume;
use crate::input::{Empty, Name, Schedules, inputs};
use crate::operation::{Call, Operation};

pub(super) fn all() -> Vec<Operation> {
    vec![
        Operation::new((Method::GET, "/stores"), "list_stores", "List the backup stores", stores),
        Operation::new(
            (Method::GET, "/backups"),
            "list_backups",
            "List the backups in a store",
            list,
        ),
        Operation::new(
            (Method::POST, "/backups/{volume}"),
            "create_backup",
            "Back up a volume",
            create,
        ),
        Operation::new(
            (Method::DELETE, "/backups/{volume}/{backup}"),
            "delete_backup",
            "Delete a backup for good",
            delete,
        ),
        Operation::new(
            (Method::POST, "/backups/{volume}/{backup}/verify"),
            "verify_backup",
            "Read and check a backup",
            verify,
        ),
        Operation::new(
            (Method::POST, "/backups/{volume}/{backup}/restore"),
            "restore_backup",
            "Create a volume from a backup",
            restore,
        ),
        Operation::new(
            (Method::GET, "/volumes/{volume}/schedules"),
            "get_schedules",
            "Show the schedules, last backups and running jobs of a volume",
            schedules,
        ),
        Operation::new(
            (Method::PATCH, "/volumes/{volume}/schedules"),
            "set_schedules",
            "Change the schedules of a volume",
            set_schedules,
        ),
    ]
}

inputs! {
    struct Filter {
        volume: Option<Name>,
        /// By default, the only one.
        store: Option<String>,
    }

    struct OfBackup {
        volume: Name,
        /// The part of its name after the `@`.
        backup: Name,
        /// By default, the only one.
        store: Option<String>,
        /// The cluster that has made it, if several have one of this name.
        origin: Option<Name>,
    }

    struct BackupCreation {
        /// By default, the only one.
        store: Option<String>,
        /// Share nothing with earlier backups.
        #[serde(default)]
        full: bool,
    }

    struct Restoring {
        /// Of the new volume; by default, the name in the backup.
        name: Option<Name>,
        /// End only when all data is copied, and not as soon as the volume can be used.
        #[serde(default)]
        wait: bool,
    }
}

#[derive(Serialize, JsonSchema)]
struct Stores {
    stores: Vec<StoreRecord>,
}

#[derive(Serialize, JsonSchema)]
struct BackupList {
    backups: Vec<BackupRecord>,
    warnings: Vec<String>,
}

/// The schedules of a volume after a change.
#[derive(Serialize, JsonSchema)]
struct ScheduleChange {
    #[serde(flatten)]
    status: BackupsRecord,
    #[serde(flatten)]
    warnings: WarningsRecord,
}

impl From<Answer> for BackupList {
    fn from(answer: Answer) -> Self {
        Self { backups: answer.backups.iter().map(backup).collect(), warnings: answer.warnings }
    }
}

impl From<OfBackup> for Backups {
    fn from(OfBackup { volume, backup, store, origin }: OfBackup) -> Self {
        Self {
            chosen: Names {
                names: vec![format!("{}@{}", volume.0, backup.0)],
                origin: origin.map(|it| it.0),
            },
            store,
            label: Vec::new(),
        }
    }
}

async fn stores(call: &Call, _: Empty, _: Empty) -> Result<Stores, Failure> {
    Ok(Stores {
        stores: call
            .cluster
            .tables()
            .await?
            .all::<StoreSettings>()
            .await?
            .iter()
            .map(store)
            .collect(),
    })
}

async fn list(
    call: &Call,
    Filter { volume, store }: Filter,
    _: Empty,
) -> Result<BackupList, Failure> {
    let chosen = Names { names: volume.into_iter().map(|it| it.0).collect(), origin: None };
    Ok(backups::list(&call.cluster, &Backups { label: Vec::new(), chosen, store }).await?.into())
}

async fn create(call: &Call, path: OfVolume, body: BackupCreation) -> Result<Created, Failure> {
    let store = &call.cluster.store_name(body.store.as_ref()).await?;
    let options = Creation { store, together: false, is_full: body.full, waits: true };
    Ok(jobs::create(&call.cluster, &[path.find(call).await?], options, call).await?.remove(0))
}

async fn delete(call: &Call, path: OfBackup, _: Empty) -> Result<BackupList, Failure> {
    without_warnings(backups::delete(&call.cluster, &path.into()).await?, Code::Failed)
}

async fn verify(call: &Call, path: OfBackup, _: Empty) -> Result<BackupList, Failure> {
    without_warnings(backups::verify(&call.cluster, &path.into()).await?, Code::Damaged)
}

fn without_warnings(answer: Answer, code: Code) -> Result<BackupList, Failure> {
    if answer.warnings.is_empty() {
        Ok(answer.into())
    } else {
        Err(Failure::new(code, answer.warnings.join(" ")))
    }
}

async fn restore(call: &Call, path: OfBackup, body: Restoring) -> Result<BackupList, Failure> {
    let (name, fill) = (body.name.map(|it| it.0), Fill { wait: body.wait, rate: None });
    Ok(backups::restore(&call.cluster, &path.into(), name.as_ref(), &fill, call).await?.into())
}

async fn schedules(call: &Call, path: OfVolume, _: Empty) -> Result<BackupsRecord, Failure> {
    Ok(status::backups(&BackupStatus::read(&call.cluster, &[path.find(call).await?]).await?))
}

async fn set_schedules(
    call: &Call,
    path: OfVolume,
    body: Schedules,
) -> Result<ScheduleChange, Failure> {
    let (cluster, volumes) = (&call.cluster, [path.find(call).await?]);
    let given = body.parse()?;
    let mut warnings = Vec::from_iter(ignored(&given));
    let NewSchedules { snapshots, backups, store, day_start } = given;
    let mut wanted = Vec::from_iter(snapshots.map(|new| (None, new)));
    if let Some(new) = backups {
        wanted.insert(0, (Some(cluster.store_name(store.as_ref()).await?), new));
    }
    if wanted.is_empty() {
        return Err(Failure::usage("the body needs 'snapshots' or 'backups'"));
    }
    for (store, new) in wanted {
        let groups = Groups::plan(cluster, &volumes, store, false).await?;
        let set = set_schedule(cluster, &groups, volumes[0].id, &new, day_start.as_ref()).await?;
        warnings.extend(set.warnings);
    }
    Ok(ScheduleChange { status: schedules(call, path, Empty {}).await?, warnings: warnings.into() })
}
