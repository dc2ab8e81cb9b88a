//! The settings of the cluster, and the maintenance of its hosts.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use torus_client::Failure;
use torus_client::cluster_settings::{Change, DEFAULT_LOAN, lend_reserve};
use torus_client::metadata::Metadata;
use torus_client::peers::maintenance;
use torus_client::records::cluster::{AllSettingsRecord, settings};
use torus_client::volumes::settings::{TABLE, row_of};
use torus_metadata::Privilege::Operator;
use torus_metadata::{Force, Group, SlowPeers, VolumeSetting};

use super::peers::OfPeers;
use crate::call::Call;
use crate::input::{Empty, NotNull, Patch, Settings, Size, inputs};
use crate::operation::{Operation, Versioned, delete, get, patch, post, put};

const MAINTENANCE: &str = "/peers/{peer}/maintenance";

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/cluster", "get_cluster", "Show the settings of the cluster")
            .like("cluster get")
            .shows(show),
        patch("/cluster", "set_cluster", "Change settings of the cluster")
            .like("cluster set")
            .like("member voters")
            .needs(Operator)
            .calls(set),
        post(
            "/cluster/lend-reserve",
            "lend_reserve",
            "Let writers use half of the reserve for a while, so that files can be deleted",
        )
        .like("cluster lend-reserve")
        .needs(Operator)
        .calls(lend),
        put(
            MAINTENANCE,
            "begin_maintenance",
            "Keep the blocks of a host in place, and send no warnings about it",
        )
        .like("cluster maintenance on")
        .needs(Operator)
        .calls(begin),
        delete(MAINTENANCE, "end_maintenance", "End the maintenance of a host")
            .like("cluster maintenance off")
            .needs(Operator)
            .calls(end),
    ]
}

inputs! {
    /// A field that is missing stays as it is, and null removes a setting.
    struct ClusterChange {
        #[serde(default)]
        cluster_name: Patch<String>,
        /// How long a peer may be absent before its blocks are copied to others; null is for ever.
        #[serde(default)]
        heal_after_ms: Patch<u64>,
        /// The most bytes per second that each peer copies to others.
        #[serde(default)]
        rebuild_rate: Patch<Size>,
        /// What it copies even if that slows down clients.
        #[serde(default)]
        min_rebuild_rate: Patch<Size>,
        #[serde(default)]
        balance: Patch<bool>,
        /// `skip` or `wait`.
        #[serde(default)]
        slow_peers: Patch<String>,
        /// For all hosts, and without an end.
        #[serde(default)]
        maintenance: Patch<bool>,
        #[serde(default)]
        voters_max: Patch<u32>,
        /// What new volumes get. Limits, labels and `replication` have no defaults here.
        #[serde(default)]
        defaults: NotNull<Settings>,
    }

    struct Maintenance {
        /// How long it lasts; by default, an hour.
        for_ms: Option<u64>,
        /// Begin it even if the host is needed at the moment.
        #[serde(default)]
        force: bool,
    }

    struct Loan {
        /// How long it lasts; by default, 15 minutes. 0 ends it.
        for_ms: Option<u64>,
    }
}

#[derive(Serialize, JsonSchema)]
struct ClusterSettings {
    #[serde(flatten)]
    settings: AllSettingsRecord,
    voters_max: u32,
}

impl Versioned for ClusterSettings {
    fn version(&self) -> Value {
        json!(self)
    }
}

async fn show(call: &Call, _: Empty, _: Empty) -> Result<ClusterSettings, Failure> {
    let metadata = Metadata::without_volumes(&call.cluster).await?;
    Ok(ClusterSettings { settings: settings(&metadata), voters_max: metadata.group.voters_max })
}

async fn set(call: &Call, _: Empty, body: ClusterChange) -> Result<ClusterSettings, Failure> {
    let policy = |name: String| {
        let found = [SlowPeers::Skip, SlowPeers::Wait].into_iter().find(|it| it.name() == name);
        found.ok_or_else(|| Failure::usage("`slow_peers` is skip or wait"))
    };
    let slow_peers = body.slow_peers.or_reset(SlowPeers::default().name().to_owned());
    let change = Change {
        name: body.cluster_name.given(),
        heal_after_ms: body.heal_after_ms.given(),
        rebuild_rate: rate(body.rebuild_rate)?,
        min_rebuild_rate: rate(body.min_rebuild_rate)?,
        balance: body.balance.or_reset(true),
        slow_peers: slow_peers.map(policy).transpose()?,
        maintenance: body.maintenance.or_reset(false),
        defaults: defaults(body.defaults.0.unwrap_or_default())?,
        voters_max: body.voters_max.or_reset(Group::VOTERS_MAX),
    };
    change.apply(&call.cluster, &Metadata::without_volumes(&call.cluster).await?).await?;
    show(call, Empty {}, Empty {}).await
}

fn rate(field: Patch<Size>) -> Result<Option<Option<u64>>, Failure> {
    let bytes = |size: Size| match size.bytes()?.0 {
        0 => Err(Failure::usage("a rate is at least 1 byte per second, or null")),
        bytes => Ok(bytes),
    };
    field.given().map(|size| size.map(bytes).transpose()).transpose()
}

fn defaults(settings: Settings) -> Result<Vec<VolumeSetting>, Failure> {
    let all = settings.with_removals(&Default::default());
    if all.iter().all(|it| row_of(it).default.is_some()) {
        return Ok(all);
    }
    let rows = TABLE.iter().filter(|row| row.default.is_some());
    let names: Vec<_> = rows.map(|row| format!("`{}`", row.field.name)).collect();
    Err(Failure::usage(format!("`defaults` can have only {}", names.join(", "))))
}

async fn lend(call: &Call, _: Empty, body: Loan) -> Result<ClusterSettings, Failure> {
    lend_reserve(&call.cluster, body.for_ms.map_or(DEFAULT_LOAN, Duration::from_millis)).await?;
    show(call, Empty {}, Empty {}).await
}

async fn begin(call: &Call, path: OfPeers, body: Maintenance) -> Result<ClusterSettings, Failure> {
    let time = body.for_ms.map_or(maintenance::DEFAULT_TIME, Duration::from_millis);
    let metadata = Metadata::without_volumes(&call.cluster).await?;
    let force = Force::of(body.force, false);
    maintenance::begin_with(&call.cluster, &metadata, &path.peer.name()?, time, force).await?;
    show(call, Empty {}, Empty {}).await
}

async fn end(call: &Call, path: OfPeers, _: Empty) -> Result<ClusterSettings, Failure> {
    let metadata = Metadata::without_volumes(&call.cluster).await?;
    maintenance::end(&call.cluster, &metadata, Some(&path.peer.name()?)).await?;
    show(call, Empty {}, Empty {}).await
}
