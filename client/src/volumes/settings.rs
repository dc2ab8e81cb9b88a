//! The settings of a volume as users write and see them: as options of commands, as parameters of a storage class, as
//! text and as JSON. `torus_metadata::VolumeSetting` says what they mean.

use std::collections::BTreeMap;
use std::num::NonZero;

use clap::Args;
use torus_metadata::{Limits, Volume, VolumeSetting};

use crate::clock::duration;
use crate::declare::record;
use crate::size::Bytes;

/// What `volume create`, `clone` and `set` can all set.
#[derive(Debug, Args)]
pub struct Settings {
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
    #[command(flatten)]
    compression: Compression,
}

/// Whether new data is compressed.
#[derive(Clone, Copy, Debug, Args)]
pub struct Compression {
    /// Compress the data that is written from now on. Not for encrypted volumes.
    #[arg(long)]
    compress: bool,
    /// Do not compress new data, even if the cluster or the source of a clone does.
    #[arg(long, conflicts_with = "compress")]
    no_compress: bool,
}

impl Compression {
    /// `None` if neither option is given.
    pub fn wanted(self) -> Option<bool> {
        (self.compress || self.no_compress).then_some(self.compress)
    }
}

impl Settings {
    pub const OPTIONS: [&str; 6] =
        ["iops", "bandwidth", "burst", "label", "compress", "no_compress"];

    pub fn all(&self) -> Vec<VolumeSetting> {
        let Self { iops, bandwidth, burst, label, compression } = self;
        let compress = &compression.wanted().map(VolumeSetting::Compress);
        [iops, bandwidth, burst, compress].into_iter().flatten().chain(label).cloned().collect()
    }
}

/// Parses the value of a setting.
pub type Parser = fn(&str) -> Result<VolumeSetting, String>;

/// The settings that a storage class can have.
pub const PARAMETERS: [(&str, Parser); 4] =
    [("iops", iops), ("bandwidth", bandwidth), ("burst", burst), ("compress", compress)];

/// A setting as a parameter with a plain number. The CSI driver stores a digest of these texts, so they never change.
pub fn as_parameter(setting: &VolumeSetting) -> Option<String> {
    match setting {
        VolumeSetting::Iops(iops) => Some(format!("iops={iops}")),
        VolumeSetting::BytesPerSecond(bytes) => Some(format!("bandwidth={bytes}")),
        VolumeSetting::BurstMs(ms) => Some(format!("burst={ms}")),
        VolumeSetting::Compress(is_on) => Some(format!("compress={is_on}")),
        VolumeSetting::Label(..) => None,
    }
}

/// The name and the value of each kind of setting. The value is `None` if nothing is set.
pub fn describe(volume: &Volume) -> [(&'static str, Option<String>); 3] {
    let labels = volume.labels.iter().map(|(key, value)| format!("{key}={value}"));
    [
        ("Limits", volume.limits.are_set().then(|| volume.limits.to_string())),
        ("Labels", labels.reduce(|all, label| format!("{all} {label}"))),
        ("Compression", volume.is_compressed.then(|| "zstd".to_owned())),
    ]
}

record! {
    pub fn record(volume: &Volume) -> SettingsRecord {
        limits: LimitsRecord = limits(volume.limits),
        labels: BTreeMap<String, String> = volume.labels.clone(),
        compress: bool = volume.is_compressed,
    }
}

record! {
    pub fn limits(limits: Limits) -> LimitsRecord {
        iops: Option<NonZero<u64>> = NonZero::new(limits.iops),
        bytes_per_second: Option<NonZero<u64>> = NonZero::new(limits.bytes_per_second),
        burst_ms: Option<NonZero<u64>> = NonZero::new(limits.burst_ms),
    }
}

/// Parses a rate; 0 stands for `off`.
pub fn bytes_per_second(text: &str) -> Result<u64, String> {
    or_off(text, |text| {
        Ok(text.trim_end_matches("/s").parse::<Bytes>().map_err(|it| it.to_string())?.0)
    })
}

fn or_off(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<u64, String> {
    if matches!(text.trim(), "off" | "0") { Ok(0) } else { parse(text.trim()) }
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

fn compress(text: &str) -> Result<VolumeSetting, String> {
    text.parse().map(VolumeSetting::Compress).map_err(|_| r#"write "true" or "false""#.into())
}

fn label(text: &str) -> Result<VolumeSetting, &'static str> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE, like team=web")?;
    Ok(VolumeSetting::Label(key.trim().to_owned(), value.trim().to_owned()))
}
