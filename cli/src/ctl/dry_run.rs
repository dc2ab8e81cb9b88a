//! The option `--dry-run` of the commands that the leader has to admit.

use clap::Args;
use torus_client::Failure;
use torus_client::admission::{Rehearsal, dry_run};
use torus_client::cluster::Cluster;
use torus_client::records::peers::PeerResult;
use torus_metadata::Objection;

use crate::report::Report;

const ACCEPTED: &str = "The cluster would accept this";

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct DryRun {
    /// Only say whether the cluster would accept this, and what it would cost
    #[arg(long)]
    dry_run: bool,
}

impl DryRun {
    /// Runs a command, or only its check. A refusal is the same failure in both cases.
    pub(crate) async fn run(
        self,
        cluster: &Cluster,
        command: impl AsyncFnOnce(&Cluster) -> Result<Report, Failure>,
    ) -> Result<Report, Failure> {
        if !self.dry_run {
            return command(cluster).await;
        }
        Ok(match dry_run(cluster, command).await? {
            Rehearsal::Admitted(costs) => report(ACCEPTED, costs),
            Rehearsal::Needless(_) => report("There would be nothing to do", Vec::new()),
        })
    }

    /// For a command that also changes this host. `check` changes nothing, and runs only in a dry run.
    pub(crate) async fn check(
        self,
        cluster: &Cluster,
        check: impl AsyncFnOnce(&Cluster) -> Result<(), Failure>,
    ) -> Result<Option<Report>, Failure> {
        if !self.dry_run {
            return Ok(None);
        }
        Ok(Some(match dry_run(cluster, check).await? {
            Rehearsal::Admitted(costs) => report(ACCEPTED, costs),
            Rehearsal::Needless(()) => report(ACCEPTED, Vec::new()),
        }))
    }
}

fn report(verdict: &str, costs: Vec<Objection>) -> Report {
    let text = format!("{verdict}. Nothing was changed.\n");
    let report = Report::new(text, PeerResult::Rehearsed { dry_run: true });
    report.with_warnings_in_text(costs.into_iter().map(|objection| objection.reason))
}
