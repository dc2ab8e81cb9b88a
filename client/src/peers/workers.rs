//! Lists and controls the workers of peers. That works without a majority.

use std::collections::BTreeSet;
use std::slice;
use std::time::Duration;

use futures::future::join_all;
use serde::Serialize;
use tokio::time::timeout;
use torus_base::WorkerStatus;
use torus_metadata::{WorkerAction, WorkersReply};

use crate::cluster::{Cluster, STATUS_TIMEOUT};
use crate::metadata::{Daemon, Metadata};
use crate::peer_name::PeerName;
use crate::{Code, Failure};

/// The workers of one peer.
#[derive(Debug, Serialize)]
pub struct PeerWorkers {
    #[serde(flatten)]
    pub daemon: Daemon,
    pub workers: Vec<Worker>,
    /// Why they are not known, or why an action has failed there.
    #[serde(serialize_with = "line")]
    pub error: Option<Failure>,
}

#[derive(Debug, Serialize)]
pub struct Worker {
    pub name: String,
    pub state: WorkerState,
    /// Why work is left undone now.
    pub reason: Option<String>,
    pub runs: u64,
    pub failures: u64,
    pub last_success_age_ms: Option<u64>,
    pub last_error: Option<String>,
    pub last_error_age_ms: Option<u64>,
}

/// The first of these that is true.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, strum::Display)]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
pub enum WorkerState {
    Paused,
    /// It keeps failing.
    Failing,
    Running,
    /// It has left work undone, and will try again.
    Retrying,
    Idle,
}

/// The workers of the peers with this name, or of all. A peer that cannot list them has an error.
pub async fn list(cluster: &Cluster, peer: Option<&PeerName>) -> Result<Vec<PeerWorkers>, Failure> {
    ask_all(cluster, peer, None, STATUS_TIMEOUT).await
}

/// Acts on a worker of those peers, and waits for up to `limit`. Returns that worker of each peer that may have it.
pub async fn act(
    cluster: &Cluster,
    peer: Option<&PeerName>,
    action: WorkerAction,
    name: &str,
    limit: Duration,
) -> Result<Vec<PeerWorkers>, Failure> {
    let mut peers = ask_all(cluster, peer, Some((action, name.to_owned())), limit).await?;
    let mut others = BTreeSet::new();
    for peer in &mut peers {
        others.extend(peer.workers.extract_if(.., |it| it.name != name).map(|it| it.name));
    }
    // A peer without a store has only some.
    peers.retain(|peer| !peer.workers.is_empty() || peer.error.is_some());
    if peers.is_empty() {
        return Err(Failure::new(Code::NotFound, format!("there is no worker {name:?}"))
            .with_hint(format!("name one of {}", Vec::from_iter(others).join(", "))));
    }
    Ok(peers)
}

async fn ask_all(
    cluster: &Cluster,
    peer: Option<&PeerName>,
    action: Option<(WorkerAction, String)>,
    limit: Duration,
) -> Result<Vec<PeerWorkers>, Failure> {
    let metadata = Metadata::without_volumes(&cluster.stale()).await?;
    let daemons = match peer {
        Some(peer) => metadata.find_all(slice::from_ref(peer))?,
        None => metadata.daemons(),
    };
    let ask = async |daemon: Daemon| match ask(cluster, &daemon, action.clone(), limit).await {
        Ok(WorkersReply { workers, undone }) => Ok(PeerWorkers {
            daemon,
            workers: workers.into_iter().map(Worker::from).collect(),
            error: undone.map(Failure::failed),
        }),
        // All peers would say the same.
        Err(failure) if failure.code() == Code::Forbidden => Err(failure),
        Err(failure) => Ok(PeerWorkers { daemon, workers: Vec::new(), error: Some(failure) }),
    };
    join_all(daemons.into_iter().map(ask)).await.into_iter().collect()
}

async fn ask(
    cluster: &Cluster,
    daemon: &Daemon,
    action: Option<(WorkerAction, String)>,
    limit: Duration,
) -> Result<WorkersReply, Failure> {
    let silent =
        || Failure::new(Code::Unavailable, "it does not answer").with_hint("see 'torusctl status'");
    let late = match action {
        Some(_) => Failure::new(Code::TimedOut, "the run has not ended yet, and goes on"),
        None => silent(),
    };
    let call = cluster.admin.workers(daemon.address.as_ref().ok_or_else(silent)?, action);
    match timeout(limit, call).await.map_err(|_| late)? {
        Ok(Some(reply)) => Ok(reply),
        Ok(None) => {
            Err(Failure::new(Code::UpgradeNeeded, "its version cannot show or control workers")
                .with_hint("upgrade it"))
        }
        Err(torus_metadata::Error::Unavailable { .. }) => Err(silent()),
        Err(error) => Err(error.into()),
    }
}

impl From<WorkerStatus> for Worker {
    fn from(status: WorkerStatus) -> Self {
        let state = match status {
            WorkerStatus { is_paused: true, .. } => WorkerState::Paused,
            WorkerStatus { keeps_failing: true, .. } => WorkerState::Failing,
            WorkerStatus { is_running: true, .. } => WorkerState::Running,
            WorkerStatus { setback: Some(_), .. } => WorkerState::Retrying,
            _ => WorkerState::Idle,
        };
        Self {
            name: status.name,
            state,
            reason: status.setback,
            runs: status.runs,
            failures: status.failures,
            last_success_age_ms: status.success_age_ms,
            last_error: status.last_error,
            last_error_age_ms: status.error_age_ms,
        }
    }
}

fn line<S: serde::Serializer>(failure: &Option<Failure>, to: S) -> Result<S::Ok, S::Error> {
    failure.as_ref().map(Failure::line).serialize(to)
}
