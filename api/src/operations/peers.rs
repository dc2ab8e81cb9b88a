//! Lists, adds, drains and removes peers, and moves their votes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use torus_client::admission::{Rehearsal, dry_run};
use torus_client::cluster::Cluster;
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::leave::{self, Departure, Force};
use torus_client::peers::{add, faults, stop};
use torus_client::status::group::Group;
use torus_client::status::overview::Overview;
use torus_client::status::peers::Row;
use torus_client::{Code, Failure};
use torus_metadata::Privilege::Operator;

use crate::call::Call;
use crate::input::{self, Empty, inputs};
use crate::operation::{Operation, Versioned, delete, get, post};
use crate::paging::{filters, lists, passes};
use crate::task::Task;

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/peers", "list_peers", "List the peers").like("peer list").calls(list),
        get("/peers/{peer}", "get_peer", "Show a peer").shows(show),
        get(
            "/peers/{peer}/ok-to-stop",
            "ok_to_stop",
            "Say whether a peer or a host can be stopped now",
        )
        .like("peer ok-to-stop")
        .calls(ok_to_stop),
        post(
            "/peers/{peer}/check-removal",
            "check_removal",
            "Say whether a removal would be accepted, and what it would cost",
        )
        .like("peer remove --dry-run")
        .needs(Operator)
        .calls(check_removal),
        post("/peers/{peer}/drain", "drain_peer", "Move all blocks of a peer or a host to others")
            .like("peer drain")
            .needs(Operator)
            .begins(drain),
        post(
            "/peers/{peer}/add",
            "add_peer",
            "Store blocks on a peer that has joined or was drained",
        )
        .like("peer add")
        .needs(Operator)
        .calls(add),
        delete(
            "/peers/{peer}",
            "remove_peer",
            "Drain a peer or a host, and remove it from the cluster",
        )
        .like("peer remove")
        .needs(Operator)
        .begins(remove),
        post(
            "/peers/{peer}/replace",
            "replace_peer",
            "Remove a peer, and add another in the same step",
        )
        .like("peer replace")
        .needs(Operator)
        .begins(replace),
        post("/peers/{peer}/clear-faults", "clear_faults", "Forget the faults of a peer's disk")
            .like("peer clear-faults")
            .needs(Operator)
            .calls(clear_faults),
        post("/peers/{peer}/promote", "promote_peer", "Give a peer a vote")
            .like("peer promote")
            .needs(Operator)
            .calls(promote),
        post("/peers/{peer}/lead", "transfer_leader", "Make a peer the leader")
            .like("member transfer-leader")
            .needs(Operator)
            .calls(lead),
        get("/members", "get_members", "Show the Raft group")
            .like("member list")
            .like("member status")
            .calls(members),
    ]
}

inputs! {
    pub(super) struct OfPeers {
        pub(super) peer: input::Peers,
    }

    struct Removal {
        peer: input::Peers,
        /// Remove it even if it is down, as long as other peers have all its blocks.
        #[serde(default)]
        force: bool,
        /// With `force`: give up the blocks that only it has.
        #[serde(default)]
        lose_data: bool,
    }

    struct Replacement {
        /// A peer that has joined, and stores no blocks.
        new: input::Peers,
        /// As for a removal.
        #[serde(default)]
        force: bool,
        #[serde(default)]
        lose_data: bool,
    }

    struct Promotion {
        /// The voter that gives up its vote.
        instead_of: Option<input::Peers>,
    }
}

filters! {
    struct Filter {
        host: Option<String>,
        /// Like `up`.
        state: Option<String>,
    }
}

lists! {
    Peers { peers: Row }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Verdict")]
struct StopCheck {
    ok_to_stop: bool,
    reasons: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Warnings {
    pub(super) warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Removed {
    /// Those that stay in the list, because the log of a volume may end on them.
    still_listed: Vec<Daemon>,
    warnings: Vec<String>,
}

impl Versioned for Row {
    fn version(&self) -> Value {
        json!([self.daemon, self.member])
    }
}

/// The IDs of known peers, and never an address: the daemon would invite whoever listens there, with its own rights.
async fn handles(call: &Call, peers: &input::Peers) -> Result<Vec<String>, Failure> {
    let found = Metadata::without_volumes(&call.cluster).await?.find_all(&[peers.name()?])?;
    Ok(found.iter().map(Daemon::handle).collect())
}

async fn only_name(call: &Call, peer: &input::Peers) -> Result<PeerName, Failure> {
    let found = Metadata::without_volumes(&call.cluster).await?.find(&peer.name()?)?;
    found.handle().parse().map_err(Failure::usage)
}

fn names(handles: &[String]) -> Result<Vec<PeerName>, Failure> {
    handles.iter().map(|it| it.parse().map_err(Failure::usage)).collect()
}

async fn list(call: &Call, filter: Filter, _: Empty) -> Result<Peers, Failure> {
    let mut rows = Overview::read(&call.cluster).await?.known()?.peers.peers.clone();
    rows.retain(|row| {
        passes(filter.host.as_ref(), row.host.as_deref().unwrap_or_default())
            && passes(filter.state.as_ref(), &row.state.to_string())
    });
    Ok(filter.paging().cut(rows, |row| format!("{:0>20}", row.daemon.handle()))?.into())
}

async fn show(call: &Call, path: OfPeers, _: Empty) -> Result<Row, Failure> {
    let overview = Overview::read(&call.cluster).await?;
    let store = overview.known()?;
    let daemon = store.metadata.find(&path.peer.name()?)?;
    let row = store.peers.peers.iter().find(|row| row.daemon == daemon).cloned();
    row.ok_or_else(|| Failure::new(Code::NotFound, format!("there is no disk {daemon}")))
}

async fn ok_to_stop(call: &Call, path: OfPeers, _: Empty) -> Result<StopCheck, Failure> {
    let reasons = stop::check(&call.cluster, &[path.peer.name()?]).await?.reasons;
    Ok(StopCheck { ok_to_stop: reasons.is_empty(), reasons })
}

/// A removal that would be refused fails in the same way.
async fn check_removal(call: &Call, path: Removal, _: Empty) -> Result<Warnings, Failure> {
    let force = force(path.force, path.lose_data)?;
    let peers = names(&handles(call, &path.peer).await?)?;
    let check = async |cluster: &Cluster| leave::check_removal(cluster, &peers, force).await;
    let warnings = match dry_run(&call.cluster, check).await? {
        Rehearsal::Admitted(overruled) => overruled.into_iter().map(|it| it.reason).collect(),
        Rehearsal::Needless(()) => Vec::new(),
    };
    Ok(Warnings { warnings })
}

async fn add(call: &Call, path: OfPeers, _: Empty) -> Result<Warnings, Failure> {
    let added = add::named(&call.cluster, &names(&handles(call, &path.peer).await?)?).await?;
    Ok(Warnings { warnings: Vec::from_iter(added.shortage) })
}

#[derive(Serialize, Deserialize)]
struct Draining {
    peers: Vec<String>,
    /// Those that were in the ring.
    members: Vec<String>,
}

async fn drain(call: &Call, path: OfPeers, _: Empty) -> Result<Draining, Failure> {
    let before = Metadata::without_volumes(&call.cluster).await?;
    let peers = leave::drain(&call.cluster, &[path.peer.name()?], false, call).await?.peers;
    let members = peers.iter().filter(|it| it.peer().is_some_and(|id| before.is_in_ring(id)));
    let members = members.map(Daemon::handle).collect();
    Ok(Draining { peers: peers.iter().map(Daemon::handle).collect(), members })
}

impl Task for Draining {
    type Result = Empty;

    async fn finish(&self, call: &Call) -> Result<Empty, Failure> {
        leave::await_drain(&call.cluster, &names(&self.peers)?, call).await.map(|()| Empty {})
    }

    async fn cancel(&self, call: &Call, _: bool) -> Result<(), Failure> {
        add::named(&call.cluster, &names(&self.members)?).await.map(drop)
    }
}

fn force(force: bool, lose_data: bool) -> Result<Force, Failure> {
    match (force, lose_data) {
        (false, true) => Err(Failure::usage("`lose_data` needs `force`")),
        _ => Ok(Force::of(force, lose_data)),
    }
}

/// The Raft group is changed with the rights of the daemon, so that entry does not name the caller.
async fn audited(call: &Call, departure: Departure) -> Departure {
    call.audit(format!("remove peer {}", departure.peers.join(", "))).await;
    departure
}

async fn remove(call: &Call, path: Removal, _: Empty) -> Result<Departure, Failure> {
    let force = force(path.force, path.lose_data)?;
    let peers = names(&handles(call, &path.peer).await?)?;
    Ok(audited(call, Departure::of_removal(&call.cluster, &peers, force).await?).await)
}

async fn replace(call: &Call, path: OfPeers, body: Replacement) -> Result<Departure, Failure> {
    let force = force(body.force, body.lose_data)?;
    let (old, new) = (only_name(call, &path.peer).await?, only_name(call, &body.new).await?);
    Ok(audited(call, Departure::of_replacement(&call.cluster, &old, &new, force).await?).await)
}

impl Task for Departure {
    type Result = Removed;

    async fn finish(&self, call: &Call) -> Result<Removed, Failure> {
        let leave::Removed { still_listed, shortage, .. } =
            self.complete(&call.cluster, call).await?;
        let needed = still_listed.iter().map(|daemon| {
            format!(
                "disk {daemon} may have the last writes to some volumes: keep its daemon and its disk \
                 until all volumes that were open have been written or closed, and then remove it again"
            )
        });
        Ok(Removed { warnings: needed.chain(shortage).collect(), still_listed })
    }
}

async fn clear_faults(call: &Call, path: OfPeers, _: Empty) -> Result<Empty, Failure> {
    faults::clear(&call.cluster, &path.peer.name()?).await.map(|_| Empty {})
}

async fn promote(call: &Call, path: OfPeers, body: Promotion) -> Result<Empty, Failure> {
    let (cluster, metadata) = (&call.cluster, Metadata::without_volumes(&call.cluster).await?);
    let member = |peer: &input::Peers| metadata.member(&peer.name()?);
    let (id, other) = (member(&path.peer)?, body.instead_of.as_ref().map(member).transpose()?);
    add::promote(cluster, id, other).await?;
    call.audit(format!("give member {id} a vote")).await;
    Ok(Empty {})
}

async fn lead(call: &Call, path: OfPeers, _: Empty) -> Result<Empty, Failure> {
    let id = Metadata::without_volumes(&call.cluster).await?.member(&path.peer.name()?)?;
    call.cluster.administer(call.cluster.admin.transfer_leader(Some(id))).await?;
    call.audit(format!("make member {id} the leader")).await;
    Ok(Empty {})
}

async fn members(call: &Call, _: Empty, _: Empty) -> Result<Group, Failure> {
    Group::read(&call.cluster).await
}
