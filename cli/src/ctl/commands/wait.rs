//! `torusctl wait`: returns when the cluster is healthy and every block has its copies in place.

use std::time::Duration;

use tokio::time::sleep;
use torus_client::cluster::{Cluster, wait_for};
use torus_client::records::cluster::ClusterResult;
use torus_client::status::exposure::exposed;
use torus_client::status::overview::Overview;
use torus_client::status::peers::Peers;
use torus_client::status::problems::{ProblemCode, Severity, problems};
use torus_client::volumes::opening::recover_left;
use torus_client::{Code, Failure};
use torus_host::output;

use crate::ctl::arguments::WaitArguments;
use crate::report::Report;

/// Peers of older versions do not say which revision their count is for, and learn of a change a little later than this
/// program. So with those the cluster must still be healthy after this time.
const STATUS_LAG: Duration = Duration::from_millis(300);
/// The pause after a recovery has failed. Other clients can open the volume meanwhile.
const RECOVERY_PAUSE: Duration = Duration::from_secs(5);

pub(super) async fn run(cluster: &Cluster, arguments: &WaitArguments) -> Result<Report, Failure> {
    let limit = arguments.timeout.unwrap_or(Duration::MAX);
    let (mut reason, mut since, mut workers) = (String::new(), None, Vec::new());
    let healthy = wait_for(limit, async || {
        let mut found = look(cluster, &mut since, &mut workers).await;
        if found.as_ref().is_ok_and(|counts| *counts == Counts::MayBeOutdated) {
            sleep(STATUS_LAG).await;
            found = look(cluster, &mut since, &mut workers).await;
        }
        reason = found.err().unwrap_or_default();
        Ok(reason.is_empty().then_some(()))
    });
    match healthy.await? {
        Some(()) => {
            let but = if workers.is_empty() { "" } else { ", apart from its workers" };
            let text = format!("The cluster is healthy{but}.\n");
            Ok(Report::new(text, ClusterResult::Healthy { health: "healthy" }))
        }
        None => {
            let reasons = [vec![reason], workers].concat().join("; ");
            Err(Failure::new(Code::TimedOut, format!("the cluster is not healthy yet: {reasons}")))
        }
    }
}

/// What is known about the peers' counts of the copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Counts {
    Current,
    MayBeOutdated,
}

/// An error says why the cluster is not healthy now. `since` is the revision from which on it has seemed to be. `workers`
/// has their problems as of the last look.
async fn look(
    cluster: &Cluster,
    since: &mut Option<u64>,
    workers: &mut Vec<String>,
) -> Result<Counts, String> {
    let earlier = since.take();
    // The daemons may be starting.
    let overview = Overview::read(cluster).await.map_err(|failure| failure.line())?;
    warn_of_workers(&overview, workers);
    recover_exposed(cluster, &overview).await;
    obstacle(&overview).map_or(Ok(()), Err)?;
    if let Some(peers) = overview.store.as_ref().map(|it| &it.peers).filter(|it| !it.balanced) {
        recover_misplaced(cluster, peers).await?;
        return Err(peers.summary());
    }
    // Not the newest one each time: in a busy cluster, some peer is always a moment behind.
    counts(&overview, *since.insert(earlier.unwrap_or(overview.group.revision)))
}

/// A worker that is paused or fails is no obstacle, but may be the reason why one never ends. Each is mentioned once.
fn warn_of_workers(overview: &Overview, known: &mut Vec<String>) {
    let problems = problems(overview).into_iter().filter(|problem| problem.code.is_about_workers());
    let found: Vec<_> = problems.map(|problem| problem.message).collect();
    for message in found.iter().filter(|message| !known.contains(message)) {
        output::print_error(&format!("warning: {message}\n"));
    }
    *known = found;
}

/// Checks that the counts of all peers hold for `revision`.
fn counts(overview: &Overview, revision: u64) -> Result<Counts, String> {
    let mut counts = Counts::Current;
    for row in overview.store.iter().flat_map(|store| &store.peers.peers) {
        match row.work.as_ref().map(|work| work.counted_revision) {
            Some(Some(counted)) if counted < revision => {
                return Err(format!(
                    "disk {} has not counted its copies since the last change",
                    row.daemon
                ));
            }
            Some(None) => counts = Counts::MayBeOutdated,
            _ => {}
        }
    }
    Ok(counts)
}

/// Moves the last writes of dead clients to all peers that they should be on. Nobody else would before the volume is
/// opened again, perhaps never.
///
/// A volume that another client still shares is left alone: that one tells by the open log that a client has crashed.
async fn recover_exposed(cluster: &Cluster, overview: &Overview) {
    let exposed = overview.store.as_ref().map(exposed).unwrap_or_default();
    let left: Vec<_> = exposed.into_iter().filter(|it| it.user().is_none()).cloned().collect();
    if !left.is_empty()
        && let Err(failure) = recover_left(cluster, &left).await
    {
        // The cluster is not healthy then, which says what to do.
        tracing::debug!(
            error = failure.line(),
            "cannot recover the volumes that dead clients left open"
        );
    }
}

/// The same for last writes that have all their copies, but in other places. That is not worth a prompt for a key.
async fn recover_misplaced(cluster: &Cluster, peers: &Peers) -> Result<(), String> {
    let left = peers.left_open.iter().filter(|it| it.user().is_none() && it.key.is_none());
    let left: Vec<_> = left.cloned().collect();
    if peers.blocks_to_move > 0
        && !left.is_empty()
        && let Err(failure) = recover_left(cluster, &left).await
    {
        sleep(RECOVERY_PAUSE).await;
        return Err(failure.line());
    }
    Ok(())
}

/// Why the cluster is not healthy, apart from blocks that have yet to move.
fn obstacle(overview: &Overview) -> Option<String> {
    let mut problems = problems(overview);
    // Hosts are restarted one by one during maintenance, and scripts wait for the copies in between.
    problems.retain(|problem| problem.code != ProblemCode::Maintenance);
    // Nor do they depend on a backup store, on another cluster, or on a worker that the restart may mend.
    problems.retain(|problem| !problem.code.is_about_backups() && !problem.code.is_about_workers());
    // A forecast says nothing about the copies, and neither does the past of a disk.
    problems
        .retain(|it| !matches!(it.code, ProblemCode::SpaceRunningOut | ProblemCode::DiskFailing));
    if Severity::of(&problems) > Severity::Notice {
        return problems.into_iter().next().map(|problem| problem.message);
    }
    if let Some(unknown) = problems.into_iter().find(|it| it.code == ProblemCode::StateUnknown) {
        return Some(unknown.message);
    }
    let safety = &overview.store.as_ref()?.peers.safety;
    (!safety.is_complete()).then(|| safety.line())
}

#[cfg(test)]
mod tests {
    use torus_client::fixtures::cluster;

    use super::*;

    #[test]
    fn counts_must_be_for_the_revision() {
        let check = |counted: [Option<u64>; 2]| {
            let mut overview = cluster(2, "a* b*");
            for (row, counted) in
                overview.store.as_mut().unwrap().peers.peers.iter_mut().zip(counted)
            {
                row.work.as_mut().unwrap().counted_revision = counted;
            }
            counts(&overview, 9).ok()
        };
        assert_eq!(check([Some(9), Some(10)]), Some(Counts::Current));
        assert_eq!(check([Some(9), None]), Some(Counts::MayBeOutdated));
        assert_eq!(check([None, Some(8)]), None);
    }
}
