//! `torusctl wait`: returns when the cluster is healthy and every block has its copies in place.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use crate::ctl::arguments::WaitArguments;
use crate::ctl::cluster::{Cluster, wait_for};
use crate::ctl::overview::Overview;
use crate::ctl::problems::{Code, Severity, exposed, problems};
use crate::ctl::report::Report;
use crate::ctl::volumes::recover_left;
use crate::failure::Failure;

/// Peers learn of a change in the metadata a little later than this program, and only then that their counts are outdated.
/// So the cluster must still be healthy after this time.
const STATUS_LAG: Duration = Duration::from_millis(300);

pub(super) async fn run(cluster: &Cluster, arguments: &WaitArguments) -> Result<Report, Failure> {
    let limit = arguments.timeout.unwrap_or(Duration::MAX);
    let mut reason = String::new();
    let healthy = wait_for(limit, async || {
        let mut found = look(cluster).await;
        if found.is_none() {
            sleep(STATUS_LAG).await;
            found = look(cluster).await;
        }
        reason = found.unwrap_or_default();
        Ok(reason.is_empty().then_some(()))
    });
    match healthy.await? {
        Some(()) => Ok(Report::new("The cluster is healthy.\n", json!({ "health": "healthy" }))),
        None => Err(Failure::failed(format!("the cluster is not healthy yet: {reason}"))),
    }
}

/// Why the cluster is not healthy now.
async fn look(cluster: &Cluster) -> Option<String> {
    match Overview::read(cluster).await {
        Ok(overview) => {
            recover_exposed(cluster, &overview).await;
            obstacle(&overview)
        }
        // The daemons may be starting.
        Err(failure) => Some(failure.line()),
    }
}

/// Moves the last writes of dead clients to all peers that they should be on. Nobody else would before the volume is
/// opened again, perhaps never.
async fn recover_exposed(cluster: &Cluster, overview: &Overview) {
    let exposed = overview.store.as_ref().map(exposed).unwrap_or_default();
    let left: Vec<_> = exposed.into_iter().filter(|it| it.lock.is_none()).cloned().collect();
    if !left.is_empty()
        && let Err(failure) = recover_left(cluster, &left).await
    {
        // The cluster is not healthy then, which says what to do.
        tracing::debug!(error = failure.line(), "cannot recover what dead clients have left");
    }
}

/// Why the cluster is not healthy.
fn obstacle(overview: &Overview) -> Option<String> {
    let mut problems = problems(overview);
    // Hosts are restarted one by one during maintenance, and scripts wait for the copies in between.
    problems.retain(|problem| problem.code != Code::Maintenance);
    // Nor do they depend on a backup store or on another cluster.
    problems.retain(|problem| !(Code::JobFailing..=Code::MirrorSuperseded).contains(&problem.code));
    if Severity::of(&problems) > Severity::Notice {
        return problems.into_iter().next().map(|problem| problem.message);
    }
    let store = overview.store.as_ref()?;
    let is_complete = store.peers.safety.redundancy.incomplete == 0;
    if !is_complete {
        return Some(store.peers.safety.line());
    }
    (!store.peers.balanced).then(|| store.peers.summary())
}
