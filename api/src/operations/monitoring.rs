//! Health, space, load, events and the audit trail.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use torus_client::Failure;
use torus_client::advice::failed;
use torus_client::clock::now_ms;
use torus_client::peers::network::{HostPath, paths};
use torus_client::records::status::{self, HealthRecord, StoreRecord};
use torus_client::records::to_json;
use torus_client::records::users::{ChangeRecord, change};
use torus_client::status::events::{Event, Events};
use torus_client::status::load::Load;
use torus_client::status::overview::Overview;
use torus_client::status::problems::{Severity, problems};
use torus_client::status::space::Space;
use torus_client::volumes::selection::matches;
use torus_client::volumes::settings::optional;
use torus_dial::fingerprint_of;
use torus_metadata::Privilege::Viewer;
use torus_metadata::{AuditEntry, Queries};

use crate::call::Call;
use crate::input::{Empty, inputs};
use crate::operation::{Operation, get};
use crate::paging::{Page, Paging, filters, lists, passes, timed};

/// The audit trail may have many more entries than a response should.
const AUDIT_PAGE: u16 = 1000;

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/health", "get_health", "Show the health and the problems; works without a majority")
            .like("health")
            .calls(health),
        get("/status", "get_status", "Show space, hosts, copies and backups")
            .like("status")
            .like("backup status")
            .calls(status),
        get(
            "/space",
            "get_space",
            "Show the space for new volumes; quick even while hosts are down",
        )
        .like("space")
        .calls(space),
        get("/load", "list_loads", "List the requests, throughput and latency of volumes")
            .like("iostat")
            .like("top")
            .calls(load),
        get("/network", "list_paths", "List the paths between hosts")
            .like("network")
            .calls(network),
        get("/events", "list_events", "List events and changes, the oldest first")
            .like("events")
            .needs(Viewer)
            .calls(events),
        get(
            "/audit",
            "list_changes",
            "List the audit trail, the oldest first; by default 1,000 changes",
        )
        .like("audit")
        .needs(Viewer)
        .calls(audit),
    ]
}

inputs! {
    struct Layout {
        /// A class of disks, or `any`; by default, that of new volumes.
        class: Option<String>,
        /// By default, that of the cluster.
        replication: Option<u32>,
    }
}

filters! {
    struct LoadFilter {
        /// Only volumes with this label: `KEY` or `KEY=VALUE`.
        label: Option<String>,
        /// Only those whose names match, like `db-*`.
        name: Option<String>,
    }

    struct PathFilter {
        /// Only paths from or to this host.
        host: Option<String>,
    }

    struct EventFilter {
        #[serde(default)]
        since_ms: u64,
        /// Only events that are at least this severe.
        severity: Option<Severity>,
        /// Like `peer-lost`.
        kind: Option<String>,
    }

    struct AuditFilter {
        #[serde(default)]
        since_ms: u64,
        /// Like `operator/ann`.
        user: Option<String>,
    }
}

lists! {
    Paths { paths: HostPath }
    EventList { events: Event }
    AuditTrail { changes: ChangeRecord }
}

#[derive(Serialize, JsonSchema)]
struct Status {
    #[serde(flatten)]
    health: HealthRecord,
    #[serde(flatten)]
    store: StoreRecord,
}

/// The figures of about the last second.
#[derive(Serialize, JsonSchema)]
struct Loads {
    at_ms: u64,
    #[schemars(with = "Vec<Load<'static>>")]
    volumes: Value,
    /// The value of `after` for the next page. The last page lacks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

async fn health(call: &Call, _: Empty, _: Empty) -> Result<HealthRecord, Failure> {
    Ok(status::health(&problems(&Overview::read(&call.cluster).await?)))
}

async fn status(call: &Call, _: Empty, _: Empty) -> Result<Status, Failure> {
    let overview = Overview::read(&call.cluster).await?;
    Ok(Status {
        health: status::health(&problems(&overview)),
        store: status::store(&overview, overview.known()?),
    })
}

async fn space(call: &Call, layout: Layout, _: Empty) -> Result<Space, Failure> {
    let class = layout.class.as_deref().map(optional).transpose().map_err(Failure::usage)?;
    Space::read(&call.cluster, class, layout.replication).await
}

async fn load(call: &Call, filter: LoadFilter, _: Empty) -> Result<Loads, Failure> {
    let (volumes, activity) = (call.cluster.volumes().await?, call.cluster.activity().await?);
    let chosen = volumes.iter().filter(|volume| {
        filter.label.iter().all(|label| volume.has_label(label))
            && filter.name.iter().all(|pattern| matches(pattern, &volume.name))
    });
    let Page { items, next } = filter.paging().cut(chosen, |it| it.id.get())?;
    let loads: Vec<_> = items.into_iter().map(|it| Load::of(it, &activity, None)).collect();
    Ok(Loads { at_ms: now_ms(), volumes: to_json(loads), next })
}

async fn network(call: &Call, filter: PathFilter, _: Empty) -> Result<Paths, Failure> {
    let (mut found, host) = (paths(&call.cluster).await?, filter.host.as_ref());
    found.retain(|it| passes(host, &it.from) || passes(host, &it.to));
    Ok(filter.paging().cut(found, |it| format!("{},{}", it.from, it.to))?.into())
}

async fn events(call: &Call, filter: EventFilter, _: Empty) -> Result<EventList, Failure> {
    let mut events =
        Events::default().next(&*call.cluster.meta()).await.map_err(|error| failed(&error))?;
    events.retain(|it| {
        it.at_ms >= filter.since_ms
            && Some(it.severity) >= filter.severity
            && passes(filter.kind.as_ref(), &it.kind)
    });
    let key = |it: &Event| timed(it.at_ms, fingerprint_of(it.message.as_bytes()));
    Ok(filter.paging().cut(events, key)?.into())
}

async fn audit(call: &Call, filter: AuditFilter, _: Empty) -> Result<AuditTrail, Failure> {
    let limit = filter.limit.map_or(AUDIT_PAGE, |it| it.get());
    let (mut after, mut found) = (filter.paging().after()?.unwrap_or(0), Vec::new());
    while found.len() <= limit.into() {
        let (before, entries) = call.cluster.query(|meta| meta.audit(Some(after))).await?;
        if entries.is_empty() {
            break;
        }
        after = before + entries.len() as u64;
        let records =
            AuditEntry::numbered(before, &entries).map(|(number, entry)| change(number, entry));
        found
            .extend(records.filter(|it| {
                it.at_ms >= filter.since_ms && passes(filter.user.as_ref(), &it.user)
            }));
    }
    Ok(Paging { limit: limit.try_into().ok(), after: None }.cut(found, |it| it.number)?.into())
}
