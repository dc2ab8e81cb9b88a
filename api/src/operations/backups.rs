//! Lists, makes, verifies and deletes backups.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use torus_backup::{Answer, Schedule};
use torus_client::backups::jobs::{self, Begun, Created, Creation};
use torus_client::backups::{self, Backups, Names};
use torus_client::name::by_id;
use torus_client::records::backups::{BackupRecord, backup};
use torus_client::{Code, Failure};
use torus_metadata::Privilege::{Viewer, VolumeAdmin, VolumeOperator};

use super::jobs::Cancellation;
use super::peers::Warnings;
use super::stores::{self, OfStore};
use super::volumes::OfVolume;
use crate::call::Call;
use crate::input::{Empty, Name, inputs};
use crate::operation::{self, Operation, Versioned, get, post};
use crate::paging::{Page, filters};
use crate::task::Task;

const ONE: &str = "/backups/{volume}/{backup}";

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/backups", "list_backups", "List the backups in a store")
            .like("backup list")
            .needs(Viewer)
            .calls(list),
        post("/backups/{volume}", "create_backup", "Back up a volume")
            .like("backup create")
            .needs(VolumeOperator)
            .begins(create),
        get(ONE, "get_backup", "Show a backup").needs(Viewer).shows(show),
        operation::delete(ONE, "delete_backup", "Delete a backup for good")
            .like("backup delete")
            .needs(VolumeAdmin)
            .calls(delete),
        post("/backups/{volume}/{backup}/verify", "verify_backup", "Read and check a backup")
            .like("backup verify")
            .needs(VolumeOperator)
            .begins(verify),
        post(
            "/stores/{store}/prune",
            "prune_backups",
            "Delete the backups that a schedule does not keep, and garbage",
        )
        .like("backup prune")
        .needs(VolumeAdmin)
        .calls(prune),
        post(
            "/volumes/{volume}/cancel",
            "cancel_transfer",
            "Stop the backup, restore or import of a volume",
        )
        .like("backup cancel")
        .needs(VolumeOperator)
        .calls(cancel),
    ]
}

inputs! {
    pub(super) struct OfBackup {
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

    struct Pruning {
        /// Names or patterns; by default, all volumes.
        #[serde(default)]
        volumes: Vec<String>,
        /// Like `daily:7 weekly:4`; by default, only garbage is deleted.
        keep: Option<String>,
        #[serde(default)]
        dry_run: bool,
    }
}

filters! {
    struct Filter {
        volume: Option<Name>,
        /// By default, the only one.
        store: Option<String>,
        /// Only those that this cluster has made.
        origin: Option<Name>,
        /// Fill in `frees`. That reads the index of every backup of these volumes from the store.
        #[serde(default)]
        measure: bool,
    }
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(super) struct BackupList {
    backups: Vec<BackupRecord>,
    warnings: Vec<String>,
    /// The value of `after` for the next page. The last page lacks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct BackupNames {
    backups: Vec<String>,
    warnings: Vec<String>,
}

impl From<Answer> for BackupList {
    fn from(answer: Answer) -> Self {
        let backups = answer.backups.iter().map(backup).collect();
        Self { backups, warnings: answer.warnings, next: None }
    }
}

impl From<OfBackup> for Backups {
    fn from(OfBackup { volume, backup, store, origin }: OfBackup) -> Self {
        chosen(vec![format!("{}@{}", volume.0, backup.0)], store, origin.map(|it| it.0))
    }
}

impl Versioned for BackupRecord {
    fn version(&self) -> Value {
        json!([self.origin, self.name])
    }
}

pub(super) fn chosen(names: Vec<String>, store: Option<String>, origin: Option<String>) -> Backups {
    Backups { chosen: Names { names, origin }, store, label: Vec::new() }
}

async fn list(call: &Call, filter: Filter, _: Empty) -> Result<BackupList, Failure> {
    let origin = filter.origin.as_ref().map(|it| it.0.clone());
    let names = filter.volume.iter().map(|it| it.0.clone()).collect();
    let wanted = chosen(names, filter.store.clone(), origin);
    let answer = match filter.measure {
        true => backups::measure(&call.cluster, &wanted).await,
        false => backups::list(&call.cluster, &wanted).await,
    };
    let answer = match answer {
        // It is the volume that has no backups, unless the store is missing.
        Err(failure) if failure.code() == Code::NotFound && filter.volume.is_some() => {
            let store = call.cluster.store_name(filter.store.as_ref()).await?;
            stores::find(call, &store).await.map(|_| Answer::default())?
        }
        answer => answer?,
    };
    let BackupList { backups, warnings, .. } = answer.into();
    let key = |it: &BackupRecord| format!("{},{}", it.name, it.origin);
    let Page { items, next } = filter.paging().cut(backups, key)?;
    Ok(BackupList { backups: items, warnings, next })
}

async fn show(call: &Call, path: OfBackup, _: Empty) -> Result<BackupRecord, Failure> {
    match &backups::list(&call.cluster, &path.into()).await?.backups[..] {
        [one] => Ok(backup(one)),
        [] => Err(Failure::new(Code::NotFound, "there is no such backup")),
        _ => Err(Failure::new(Code::Ambiguous, "several backups have this name")
            .with_hint("choose one with `origin`")),
    }
}

#[derive(Serialize, Deserialize)]
struct BackingUp {
    volume: String,
    store: String,
    begun: Begun,
}

fn options(store: &str, is_full: bool) -> Creation<'_> {
    Creation { store, together: false, is_full, waits: true }
}

async fn create(call: &Call, path: OfVolume, body: BackupCreation) -> Result<BackingUp, Failure> {
    let store = call.cluster.store_name(body.store.as_ref()).await?;
    let volumes = [path.find(call).await?];
    let begun = jobs::begin(&call.cluster, &volumes, options(&store, body.full)).await?;
    Ok(BackingUp { volume: by_id(&volumes[0]), store, begun })
}

impl Task for BackingUp {
    type Result = Created;

    async fn finish(&self, call: &Call) -> Result<Created, Failure> {
        let (volumes, options) =
            ([call.cluster.volume(&self.volume).await?], options(&self.store, false));
        Ok(jobs::finish(&call.cluster, &volumes, options, &self.begun, call).await?.remove(0))
    }

    async fn cancel(&self, call: &Call, _: bool) -> Result<(), Failure> {
        let volumes = [call.cluster.volume(&self.volume).await?];
        jobs::check_no_other_backup(&call.cluster, &volumes, &self.begun.jobs).await?;
        jobs::cancel(&call.cluster, volumes[0].id, false).await.map(drop)
    }
}

#[derive(Serialize, Deserialize)]
struct Verifying {
    names: Vec<String>,
    store: Option<String>,
    origin: Option<String>,
}

async fn verify(_: &Call, path: OfBackup, _: Empty) -> Result<Verifying, Failure> {
    let Backups { chosen: Names { names, origin }, store, .. } = path.into();
    Ok(Verifying { names, store, origin })
}

impl Task for Verifying {
    type Result = BackupList;

    async fn finish(&self, call: &Call) -> Result<BackupList, Failure> {
        let wanted = chosen(self.names.clone(), self.store.clone(), self.origin.clone());
        without_warnings(backups::verify(&call.cluster, &wanted).await?, Code::Damaged)
    }
}

async fn delete(call: &Call, path: OfBackup, _: Empty) -> Result<BackupList, Failure> {
    without_warnings(backups::delete(&call.cluster, &path.into()).await?, Code::Failed)
}

fn without_warnings(answer: Answer, code: Code) -> Result<BackupList, Failure> {
    if answer.warnings.is_empty() {
        Ok(answer.into())
    } else {
        Err(Failure::new(code, answer.warnings.join(" ")))
    }
}

async fn prune(call: &Call, path: OfStore, body: Pruning) -> Result<BackupNames, Failure> {
    let keep = body.keep.map(|it| it.parse::<Schedule>()).transpose().map_err(Failure::usage)?;
    let wanted = chosen(body.volumes, Some(path.store.0), None);
    let answer = backups::prune(&call.cluster, &wanted, keep, body.dry_run).await?;
    let backups = answer.backups.iter().map(|it| it.name()).collect();
    Ok(BackupNames { backups, warnings: answer.warnings })
}

async fn cancel(call: &Call, path: OfVolume, body: Cancellation) -> Result<Warnings, Failure> {
    let volume = path.find(call).await?;
    Ok(Warnings { warnings: jobs::cancel(&call.cluster, volume.id, body.force).await? })
}
