//! The arguments of the commands that show and limit what volumes do.

use clap::{ArgGroup, Args};
use torus_client::clock::since;
use torus_client::status::problems::Severity;
use torus_client::volumes::settings::{Replication, Settings};

use super::backups::{Destination, Schedules};
use crate::ctl::batch::{Batch, LabelFilter};

/// The options of `volume set`, of which it needs at least one.
fn changes() -> ArgGroup {
    let all = Settings::OPTIONS.into_iter().chain(["replication", "snapshots", "backups"]);
    ArgGroup::new("setting").args(all).required(true).multiple(true)
}

#[derive(Debug, Args)]
#[command(group(changes()))]
pub(crate) struct VolumeSettings {
    /// Names, or patterns like 'test-*'.
    #[arg(value_name = "VOLUME", required = true)]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) settings: Settings,
    #[command(flatten)]
    pub(crate) replication: Replication,
    #[command(flatten)]
    pub(crate) schedules: Schedules,
    #[command(flatten)]
    pub(crate) target: Destination,
    /// Only volumes with this label. With several, a volume needs all.
    #[arg(long, value_name = "KEY[=VALUE]")]
    with_label: Vec<String>,
    /// Only list what the names select, and fail if the cluster would refuse the change.
    #[arg(long)]
    dry_run: bool,
}

impl VolumeSettings {
    /// Its `--label` sets one, so it cannot have the usual options.
    pub(crate) fn batch(&self) -> Batch {
        Batch { labels: LabelFilter { label: self.with_label.clone() }, dry_run: self.dry_run }
    }
}

#[derive(Debug, Args)]
pub(crate) struct IostatArguments {
    /// A name, or a pattern like 'db-*' [default: those in use]
    pub(crate) volume: Option<String>,
    /// Print again after each such time [default: print once]
    pub(crate) seconds: Option<String>,
    /// Stop after this many times
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// The sums of the last hour; the volume that wrote most comes first
    #[arg(long)]
    pub(crate) last_hour: bool,
    #[command(flatten)]
    pub(crate) labels: LabelFilter,
}

#[derive(Debug, Args)]
pub(crate) struct EventsArguments {
    /// Only events since then, like 2h, yesterday or '2027-01-02 14:03'
    #[arg(long, value_name = "TIME", value_parser = since)]
    pub(crate) since: Option<u64>,
    /// Only events that are at least this severe
    #[arg(long)]
    pub(crate) severity: Option<Severity>,
    /// Print one line for each event, and wait for more
    #[arg(short, long)]
    pub(crate) follow: bool,
}
