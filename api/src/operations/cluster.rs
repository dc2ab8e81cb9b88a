//! Health, events and peers, and the caller with its jobs.

use axum::http::Method;
use schemars::JsonSchema;
use serde::Serialize;
use torus_client::Failure;
use torus_client::advice::failed;
use torus_client::peer_name::PeerName;
use torus_client::peers::{add, leave, stop};
use torus_client::records::status::{self, HealthRecord, StoreRecord};
use torus_client::status::events::{Event, Events};
use torus_client::status::overview::Overview;
use torus_client::status::peers::Row;
use torus_client::status::problems::{Severity, problems};
use torus_metadata::{FeatureLevel, NodeId};
use uuid::Uuid;

use crate::input::{Empty, inputs};
use crate::jobs::Job;
use crate::operation::{Call, Operation};

pub(super) fn all() -> Vec<Operation> {
    vec![
        Operation::new(
            (Method::GET, "/health"),
            "get_health",
            "Show the health and the problems; works without a majority",
            health,
        ),
        Operation::new(
            (Method::GET, "/status"),
            "get_status",
            "Show space, hosts, copies and backups",
            status,
        ),
        Operation::new(
            (Method::GET, "/events"),
            "list_events",
            "List events and changes, the oldest first",
            events,
        ),
        Operation::new((Method::GET, "/peers"), "list_peers", "List the peers", peers),
        Operation::new(
            (Method::GET, "/peers/{peer}/ok-to-stop"),
            "ok_to_stop",
            "Say whether a peer can be stopped now",
            ok_to_stop,
        ),
        Operation::new(
            (Method::POST, "/peers/{peer}/drain"),
            "drain_peer",
            "Move all blocks of a peer to others",
            drain,
        ),
        Operation::new(
            (Method::POST, "/peers/{peer}/add"),
            "add_peer",
            "Store blocks on a peer that has joined or was drained",
            add,
        ),
        Operation::new((Method::GET, "/user"), "get_user", "Show whose token this is", user),
        Operation::new((Method::GET, "/jobs/{job}"), "get_job", "Show a job of this user", job),
    ]
}

inputs! {
    struct Filter {
        #[serde(default)]
        since_ms: u64,
        /// Only events that are at least this severe.
        severity: Option<Severity>,
    }

    struct OfPeer {
        peer: u64,
    }

    struct OfJob {
        job: Uuid,
    }
}

#[derive(Serialize, JsonSchema)]
struct Status {
    #[serde(flatten)]
    health: HealthRecord,
    #[serde(flatten)]
    store: StoreRecord,
}

#[derive(Serialize, JsonSchema)]
struct EventList {
    events: Vec<Event>,
}

#[derive(Serialize, JsonSchema)]
struct Peers {
    peers: Vec<Row>,
}

#[derive(Serialize, JsonSchema)]
struct Verdict {
    ok_to_stop: bool,
    reasons: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct Warnings {
    warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct User {
    /// The role and the name, like `operator/ann`.
    user: String,
}

impl OfPeer {
    /// Never an address: the daemon would invite whoever listens there, with its own rights.
    fn names(&self) -> [PeerName; 1] {
        [PeerName::Id(NodeId(self.peer))]
    }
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

async fn events(call: &Call, filter: Filter, _: Empty) -> Result<EventList, Failure> {
    let mut events =
        Events::default().next(&*call.cluster.meta()).await.map_err(|error| failed(&error))?;
    events.retain(|it| it.at_ms >= filter.since_ms && Some(it.severity) >= filter.severity);
    Ok(EventList { events })
}

async fn peers(call: &Call, _: Empty, _: Empty) -> Result<Peers, Failure> {
    Ok(Peers { peers: Overview::read(&call.cluster).await?.known()?.peers.peers.clone() })
}

async fn ok_to_stop(call: &Call, path: OfPeer, _: Empty) -> Result<Verdict, Failure> {
    let reasons = stop::check(&call.cluster, &path.names()).await?.reasons;
    Ok(Verdict { ok_to_stop: reasons.is_empty(), reasons })
}

async fn drain(call: &Call, path: OfPeer, _: Empty) -> Result<Empty, Failure> {
    leave::drain(&call.cluster, &path.names(), true, call).await.map(|_| Empty {})
}

async fn add(call: &Call, path: OfPeer, _: Empty) -> Result<Warnings, Failure> {
    Ok(Warnings {
        warnings: Vec::from_iter(add::named(&call.cluster, &path.names()).await?.shortage),
    })
}

async fn user(call: &Call, _: Empty, _: Empty) -> Result<User, Failure> {
    Ok(User { user: call.caller.to_string() })
}

async fn job(call: &Call, OfJob { job }: OfJob, _: Empty) -> Result<Job, Failure> {
    call.cluster.require(FeatureLevel::API).await?;
    call.jobs.find(job).await?.job(job)
}
