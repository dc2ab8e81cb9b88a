//! The arguments of the commands for the settings of a cluster.

use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use torus_client::clock::duration;
use torus_client::peer_name::PeerName;
use torus_client::size::{Bytes, SizeError};
use torus_client::volumes::settings::NewDefault;

use crate::ctl::dry_run::DryRun;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the settings of the cluster
    #[command(alias = "show")]
    Get,
    /// Change a setting
    #[command(subcommand)]
    Set(NewSetting),
    /// Do not rebuild the blocks of absent disks, while hosts are stopped on purpose
    ///
    /// With --host it is the lock for reboots: it is refused while that host is needed, and the host counts as
    /// down until it ends.
    Maintenance(MaintenanceArguments),
    /// Let writers of a full cluster use half of the reserve for a while, so that files can be deleted
    LendReserve {
        /// How long, up to a day; 0s ends the loan [default: 15m]
        #[arg(long = "for", value_name = "TIME", value_parser = duration)]
        time: Option<Duration>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct MaintenanceArguments {
    pub(crate) state: Switch,
    /// Only for this host, or the host of this disk; its warnings are not sent either
    #[arg(long)]
    pub(crate) host: Option<PeerName>,
    /// How long the maintenance of the host lasts [default: 1h]
    #[arg(long = "for", value_name = "TIME", value_parser = duration, requires = "host")]
    pub(crate) time: Option<Duration>,
    /// Wait until the host may stop
    #[arg(long, requires = "host", conflicts_with = "dry_run")]
    pub(crate) wait: bool,
    /// How long to wait [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "wait")]
    pub(crate) timeout: Option<Duration>,
    /// Proceed even if stopping the host interrupts volumes; with --wait, only if waiting cannot help
    #[arg(long, requires = "host")]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) dry_run: DryRun,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NewSetting {
    /// How many copies of its data each volume has, unless it has a number of its own
    Copies {
        #[arg(value_name = "COPIES")]
        copies: u32,
        #[command(flatten)]
        dry_run: DryRun,
    },
    #[command(flatten)]
    Other(Setting),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Setting {
    /// The name of the cluster in notifications and in 'torusctl status'
    Name {
        /// Up to 63 letters, digits, '.', '_' and '-'; '' removes the name
        name: String,
    },
    /// How long a disk may be absent before its blocks are copied to others
    HealAfter {
        /// Such as 10m or 2h; 'off': only 'torusctl peer remove --force' copies them
        #[arg(value_name = "TIME")]
        time: HealAfter,
    },
    /// How fast each disk copies blocks to others, after disks were added, removed or lost
    RebuildRate {
        /// Bytes a second, such as 50MiB; 'auto': as fast as possible without slowing down clients
        #[arg(value_name = "BYTES")]
        rate: RebuildRate,
    },
    /// How fast each disk copies blocks even if that slows down clients
    MinRebuildRate {
        /// Bytes a second, such as 20MiB; 'auto': copies take a third of the time while clients are busy
        #[arg(value_name = "BYTES")]
        rate: RebuildRate,
    },
    /// What writes do if a disk is slow, and no other can take its place
    SlowPeers { policy: SlowPolicy },
    /// Whether the shares of the disks are corrected when some come or go, so that unequal hosts fill evenly
    Balance { state: Switch },
    #[command(flatten)]
    OfNewVolumes(NewDefault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SlowPolicy {
    /// Go on with the other copies, on at least two hosts
    Skip,
    /// Keep all copies, at the speed of the slow disk
    Wait,
}

impl From<SlowPolicy> for torus_metadata::SlowPeers {
    fn from(policy: SlowPolicy) -> Self {
        match policy {
            SlowPolicy::Skip => Self::Skip,
            SlowPolicy::Wait => Self::Wait,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

/// A time in milliseconds, or `None` for `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HealAfter(pub(crate) Option<u64>);

/// Bytes a second, or `None` for `auto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RebuildRate(pub(crate) Option<u64>);

impl FromStr for RebuildRate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self(None)),
            _ => match text.parse().map_err(|error: SizeError| error.to_string())? {
                Bytes(rate @ 1..) => Ok(Self(Some(rate))),
                Bytes(0) => Err("write at least 1 byte, or 'auto'".to_owned()),
            },
        }
    }
}

impl FromStr for HealAfter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        if text == "off" {
            return Ok(Self(None));
        }
        let time = duration(text)?;
        Ok(Self(Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))))
    }
}
