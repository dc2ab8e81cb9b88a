//! The arguments of the commands for the settings of a cluster.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use torus_blockstore::{DiskClass, ErasureCode};
use torus_client::clock::duration;
use torus_client::size::{Bytes, SizeError};
use torus_client::volumes::settings::optional;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the settings of the cluster
    Get,
    /// Change a setting
    #[command(subcommand)]
    Set(Setting),
    /// Do not rebuild the blocks of absent peers, while hosts are stopped on purpose
    Maintenance { state: Switch },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Setting {
    /// How long a peer may be absent before its blocks are copied to others
    HealAfter {
        /// Such as 10m or 2h; 'off': only 'torusctl peer remove --force' copies them
        #[arg(value_name = "TIME")]
        time: HealAfter,
    },
    /// How fast each peer copies blocks to others, after peers were added, removed or lost
    RebuildRate {
        /// Bytes a second, such as 50MiB; 'auto': as fast as possible without slowing down clients
        #[arg(value_name = "BYTES")]
        rate: RebuildRate,
    },
    /// How fast each peer copies blocks even if that slows down clients
    MinRebuildRate {
        /// Bytes a second, such as 20MiB; 'auto': copies take a third of the time while clients are busy
        #[arg(value_name = "BYTES")]
        rate: RebuildRate,
    },
    /// Whether new volumes are compressed, unless they are encrypted. Existing ones do not change
    Compress { state: Switch },
    /// The class of peers that new volumes write to. Existing ones do not change
    Class {
        /// Such as ssd, or 'any'
        #[arg(value_name = "CLASS")]
        class: Optional<DiskClass>,
    },
    /// The class that the old data of new volumes moves to. Existing ones do not change
    ColdClass {
        /// Such as hdd, or 'off'
        #[arg(value_name = "CLASS")]
        class: Optional<DiskClass>,
    },
    /// The erasure code for the old data of new volumes. Existing ones do not change
    ColdCode {
        /// 2+1, 2+2, 4+2 or 'off'
        #[arg(value_name = "CODE")]
        code: Optional<ErasureCode>,
    },
    /// How long after it was written the data of new volumes is old
    ColdAfter {
        /// Such as 7d
        #[arg(value_name = "TIME", value_parser = duration)]
        time: Duration,
    },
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

/// A class or a code, or `None` for `any` and `off`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Optional<T>(pub(crate) Option<T>);

impl<T: FromStr<Err: Display>> FromStr for Optional<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        optional(text).map(Self)
    }
}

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
