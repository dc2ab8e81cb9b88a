//! `torusctl peer workers`.

use std::time::Duration;

use serde::Serialize;
use torus_client::clock::span;
use torus_client::cluster::Cluster;
use torus_client::metadata::handles;
use torus_client::peer_name::PeerName;
use torus_client::peers::workers::{self, PeerWorkers, Worker};
use torus_client::{Code, Failure};
use torus_metadata::WorkerAction;

use crate::report::{Report, cell, table};

#[derive(Serialize)]
struct WorkersResult<'a> {
    peers: &'a [PeerWorkers],
}

pub(super) async fn list(cluster: &Cluster, peer: Option<&PeerName>) -> Result<Report, Failure> {
    let peers = workers::list(cluster, peer).await?;
    let mut report = Report::new(text(&peers), WorkersResult { peers: &peers });
    if peers.iter().all(|it| it.error.is_some()) {
        report.failure = Some(Failure::new(Code::Unavailable, "no disk has listed its workers"));
    }
    Ok(report)
}

pub(super) async fn act(
    cluster: &Cluster,
    peer: Option<&PeerName>,
    action: WorkerAction,
    name: &str,
    limit: Option<Duration>,
) -> Result<Report, Failure> {
    let peers = workers::act(cluster, peer, action, name, limit.unwrap_or(Duration::MAX)).await?;
    let done = handles(peers.iter().filter(|it| it.error.is_none()).map(|it| &it.daemon));
    let text = match action {
        _ if done.is_empty() => String::new(),
        WorkerAction::Pause => {
            format!(
                "Paused the worker {name} on disk {done}. No other disk takes over its work, and the jobs \
                 that it has started go on. A restart of its daemon resumes it.\n"
            )
        }
        WorkerAction::Resume => format!("Resumed the worker {name} on disk {done}.\n"),
        WorkerAction::Run => format!("The worker {name} has done its work on disk {done}.\n"),
    };
    let mut report = Report::new(text, WorkersResult { peers: &peers });
    let mut failures = peers.into_iter().filter_map(|PeerWorkers { daemon, error, .. }| {
        Some(error?.context(format!("worker {name} on disk {daemon}")))
    });
    report.failure = failures.next();
    report.text.extend(failures.map(|failure| format!("Failed: {}\n", failure.line())));
    Ok(report)
}

fn text(peers: &[PeerWorkers]) -> String {
    let ago = |ms: u64| format!("{} ago", span(ms));
    let row = |peer: &PeerWorkers, worker: &Worker| {
        let former = worker.last_error.as_ref().zip(worker.last_error_age_ms);
        let former = former.map(|(error, ms)| format!("failed {}: {error}", ago(ms)));
        vec![
            handles([&peer.daemon]),
            worker.name.clone(),
            worker.state.to_string(),
            cell(worker.last_success_age_ms.map(ago), "-"),
            worker.failures.to_string(),
            cell(worker.reason.clone().or(former), ""),
        ]
    };
    let rows = peers.iter().flat_map(|peer| peer.workers.iter().map(move |it| row(peer, it)));
    let mut text = table(&["DISK", "WORKER", "STATE", "?LAST SUCCESS", ">FAILURES", "NOTE"], rows);
    for PeerWorkers { daemon, error, .. } in peers {
        text.extend(
            error.iter().map(|error| format!("Disk {daemon} is not listed: {}\n", error.line())),
        );
    }
    text
}
