//! Mirrors, and their failover.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use torus_backup::Error;
use torus_client::Failure;
use torus_client::backups::mirrors;
use torus_client::records::backups::{MirrorRecord, mirror};
use torus_client::status::backups::BackupStatus;
use torus_client::volumes::selection;
use torus_metadata::Privilege::{Operator, Viewer};

use super::peers::Warnings;
use crate::call::Call;
use crate::input::{Empty, Name, inputs};
use crate::operation::{Operation, Versioned, delete, get, post};
use crate::paging::{filters, lists};
use crate::task::Task;

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/mirrors", "list_mirrors", "List the mirrors")
            .like("mirror list")
            .needs(Viewer)
            .calls(list),
        post("/mirrors", "add_mirror", "Mirror volumes, with this cluster as the primary")
            .like("mirror add")
            .calls(add),
        get("/mirrors/{mirror}", "get_mirror", "Show a mirror").needs(Viewer).shows(show),
        delete("/mirrors/{mirror}", "remove_mirror", "Remove a mirror from this cluster")
            .like("mirror remove")
            .calls(remove),
        post(
            "/mirrors/{mirror}/follow",
            "follow_mirror",
            "Make this cluster the standby of a mirror",
        )
        .like("mirror follow")
        .calls(follow),
        post("/mirrors/{mirror}/promote", "promote_mirror", "Make this cluster the primary")
            .like("mirror promote")
            .needs(Operator)
            .calls(promote),
        post(
            "/mirrors/{mirror}/demote",
            "demote_mirror",
            "Give up the role of the primary, and send the last writes",
        )
        .like("mirror demote")
        .needs(Operator)
        .begins(demote),
    ]
}

inputs! {
    struct OfMirror {
        mirror: Name,
    }

    struct MirrorCreation {
        volumes: Vec<Name>,
        /// By default, that of the first volume.
        name: Option<Name>,
        /// By default, the only one.
        store: Option<String>,
        /// The time between two copies.
        every_ms: u64,
    }

    struct Following {
        /// By default, the only one.
        store: Option<String>,
    }

    struct Failover {
        /// The other side is lost. Its writes since the last copy are given up.
        #[serde(default)]
        force: bool,
    }

    struct Demotion {
        /// Drop the writes that the other side lacks after a forced promotion.
        #[serde(default)]
        discard: bool,
    }
}

filters! {
    struct Filter {
        /// Only the mirror with this name or this volume.
        name: Option<Name>,
    }
}

lists! {
    Mirrors { mirrors: MirrorRecord }
}

impl Versioned for MirrorRecord {
    fn version(&self) -> Value {
        json!([self.name, self.role, self.store, self.volumes, self.every_ms])
    }
}

async fn records(call: &Call, names: &[String]) -> Result<Vec<MirrorRecord>, Failure> {
    let volumes = call.cluster.volumes().await?;
    let found = mirrors::list(&call.cluster, names, &volumes).await?;
    let status = BackupStatus::read(&call.cluster, &volumes).await?;
    Ok(found.iter().map(|row| mirror(row, &status)).collect())
}

async fn find(call: &Call, name: &str) -> Result<MirrorRecord, Failure> {
    let found = records(call, &[]).await?.into_iter().find(|it| it.name == name);
    Ok(found.ok_or_else(|| Error::NoSuchMirror { name: name.to_owned() })?)
}

async fn list(call: &Call, filter: Filter, _: Empty) -> Result<Mirrors, Failure> {
    let names = Vec::from_iter(filter.name.iter().map(|it| it.0.clone()));
    Ok(filter.paging().cut(records(call, &names).await?, |it| it.name.clone())?.into())
}

async fn show(call: &Call, path: OfMirror, _: Empty) -> Result<MirrorRecord, Failure> {
    find(call, &path.mirror.0).await
}

async fn add(call: &Call, _: Empty, body: MirrorCreation) -> Result<MirrorRecord, Failure> {
    let names: Vec<_> = body.volumes.into_iter().map(|it| it.0).collect();
    let volumes = selection::volumes(&call.cluster, &names).await?;
    let (name, every) = (body.name.map(|it| it.0), Duration::from_millis(body.every_ms));
    let added =
        mirrors::add(&call.cluster, &names, &volumes, body.store.as_ref(), every, name.as_ref());
    find(call, &added.await?).await
}

async fn remove(call: &Call, path: OfMirror, _: Empty) -> Result<Warnings, Failure> {
    let name = find(call, &path.mirror.0).await?.name;
    Ok(Warnings { warnings: mirrors::remove(&call.cluster, &[name]).await?.1 })
}

async fn follow(call: &Call, path: OfMirror, body: Following) -> Result<Warnings, Failure> {
    let warnings = mirrors::follow(&call.cluster, &path.mirror.0, body.store.as_ref()).await?;
    Ok(Warnings { warnings })
}

async fn promote(call: &Call, path: OfMirror, body: Failover) -> Result<MirrorRecord, Failure> {
    mirrors::promote(&call.cluster, &path.mirror.0, body.force).await?;
    find(call, &path.mirror.0).await
}

#[derive(Serialize, Deserialize)]
struct Demoting {
    mirror: String,
}

async fn demote(call: &Call, path: OfMirror, body: Demotion) -> Result<Demoting, Failure> {
    mirrors::begin_demotion(&call.cluster, &path.mirror.0, body.discard).await?;
    Ok(Demoting { mirror: path.mirror.0 })
}

impl Task for Demoting {
    type Result = MirrorRecord;

    async fn finish(&self, call: &Call) -> Result<MirrorRecord, Failure> {
        mirrors::await_demotion(&call.cluster, &self.mirror, call).await?;
        find(call, &self.mirror).await
    }
}
