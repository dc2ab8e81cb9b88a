//! The arguments of the commands that show and limit what volumes do.

use std::time::Duration;

use clap::{ArgGroup, Args};
use torus_client::clock::duration;
use torus_metadata::{Volume, VolumeSetting};

use super::backups::{Destination, NewSchedule};
use super::limits::{bytes_per_second, or_off};

/// The options of `volume set`, of which it needs at least one.
const CHANGES: [&str; 6] = ["iops", "bandwidth", "burst", "label", "snapshots", "backups"];

/// What `volume create`, `clone` and `set` can all set.
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Limit the reads, writes and trims per second, or 'off'.
    #[arg(long, value_name = "NUMBER", value_parser = iops)]
    iops: Option<VolumeSetting>,
    /// Limit the bytes per second, like 100MiB, or 'off'.
    #[arg(long, value_name = "SIZE", value_parser = bandwidth)]
    bandwidth: Option<VolumeSetting>,
    /// Let an idle volume accumulate up to this much burst credit, like 10s, or 'off'.
    #[arg(long, value_name = "TIME", value_parser = burst)]
    burst: Option<VolumeSetting>,
    /// Add or change a label; KEY= removes it.
    #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
    label: Vec<VolumeSetting>,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("setting").args(CHANGES).required(true).multiple(true)))]
pub(crate) struct VolumeSettings {
    /// Names, or patterns like 'test-*'.
    #[arg(value_name = "VOLUME", required = true)]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) settings: Settings,
    /// When to take snapshots and how many to keep, like "hourly:24 daily:7 weekly:4", or 'off'.
    #[arg(long, value_name = "SCHEDULE")]
    pub(crate) snapshots: Option<NewSchedule>,
    /// When to make backups and how many to keep, in the same form.
    #[arg(long, value_name = "SCHEDULE")]
    pub(crate) backups: Option<NewSchedule>,
    #[command(flatten)]
    pub(crate) target: Destination,
}

#[derive(Debug, Args)]
pub(crate) struct LabelFilter {
    /// Only volumes with this label. With several, a volume needs all.
    #[arg(long, value_name = "KEY[=VALUE]")]
    label: Vec<String>,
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
    /// Only events within this period, like 2h
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// Print one line for each event, and wait for more
    #[arg(short, long)]
    pub(crate) follow: bool,
}

impl Settings {
    pub(crate) fn all(&self) -> Vec<VolumeSetting> {
        let Self { iops, bandwidth, burst, label } = self;
        [iops, bandwidth, burst].into_iter().flatten().chain(label).cloned().collect()
    }
}

impl LabelFilter {
    pub(crate) fn matches(&self, volume: &Volume) -> bool {
        self.label.iter().all(|label| match label.split_once('=') {
            Some((key, value)) => volume.labels.get(key.trim()).map_or("", |it| it) == value.trim(),
            None => volume.labels.contains_key(label.trim()),
        })
    }
}

fn iops(text: &str) -> Result<VolumeSetting, String> {
    or_off(text, |text| text.parse().map_err(|_| "write a number like 2000, or 'off'".into()))
        .map(VolumeSetting::Iops)
}

fn bandwidth(text: &str) -> Result<VolumeSetting, String> {
    bytes_per_second(text).map(VolumeSetting::BytesPerSecond)
}

fn burst(text: &str) -> Result<VolumeSetting, String> {
    or_off(text, |text| Ok(u64::try_from(duration(text)?.as_millis()).unwrap_or(u64::MAX)))
        .map(VolumeSetting::BurstMs)
}

fn label(text: &str) -> Result<VolumeSetting, &'static str> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE, like team=web")?;
    Ok(VolumeSetting::Label(key.trim().to_owned(), value.trim().to_owned()))
}
