//! The settings of a volume as users write and see them: as options of commands, as parameters of a storage class, as
//! text and as JSON. `torus_metadata::VolumeSetting` says what they mean.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::num::NonZero;
use std::str::FromStr;

use clap::Args;
use torus_blockstore::DiskClass;
use torus_metadata::{Classes, Limits, Volume, VolumeSetting};

use crate::clock::{duration, span};
use crate::declare::record;
use crate::records::to_json;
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
    #[command(flatten)]
    tiers: Tiers,
}

/// Where new and old data is stored, and how.
#[derive(Debug, Args)]
pub struct Tiers {
    /// Store new data on peers of this class, like ssd, or on 'any'.
    #[arg(long, value_name = "CLASS", value_parser = class)]
    class: Option<VolumeSetting>,
    /// Move old data to peers of this class, like hdd; 'off' moves it back.
    #[arg(long, value_name = "CLASS", value_parser = cold_class)]
    cold_class: Option<VolumeSetting>,
    /// Store old data with the erasure code 2+1, 2+2 or 4+2; 'off' makes copies again.
    #[arg(long, value_name = "CODE", value_parser = cold_code)]
    cold_code: Option<VolumeSetting>,
    /// How long after it was written data is old [default: 7d]
    #[arg(long, value_name = "TIME", value_parser = cold_after)]
    cold_after: Option<VolumeSetting>,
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
    pub const OPTIONS: [&str; 10] = [
        "iops",
        "bandwidth",
        "burst",
        "label",
        "compress",
        "no_compress",
        "class",
        "cold_class",
        "cold_code",
        "cold_after",
    ];

    pub fn all(&self) -> Vec<VolumeSetting> {
        let Self { iops, bandwidth, burst, label, compression, tiers } = self;
        let compress = &compression.wanted().map(VolumeSetting::Compress);
        [iops, bandwidth, burst, compress]
            .into_iter()
            .flatten()
            .cloned()
            .chain(tiers.all())
            .chain(label.clone())
            .collect()
    }
}

impl Tiers {
    pub fn all(&self) -> Vec<VolumeSetting> {
        let Self { class, cold_class, cold_code, cold_after } = self;
        [class, cold_class, cold_code, cold_after].into_iter().flatten().cloned().collect()
    }
}

/// Parses the value of a setting.
pub type Parser = fn(&str) -> Result<VolumeSetting, String>;

/// The settings that a storage class can have.
pub const PARAMETERS: [(&str, Parser); 8] = [
    ("iops", iops),
    ("bandwidth", bandwidth),
    ("burst", burst),
    ("compress", compress),
    ("class", class),
    ("coldClass", cold_class),
    ("coldCode", cold_code),
    ("coldAfter", cold_after),
];

/// A setting as a parameter with a plain number. The CSI driver stores a digest of these texts, so they never change.
pub fn as_parameter(setting: &VolumeSetting) -> Option<String> {
    match setting {
        VolumeSetting::Iops(iops) => Some(format!("iops={iops}")),
        VolumeSetting::BytesPerSecond(bytes) => Some(format!("bandwidth={bytes}")),
        VolumeSetting::BurstMs(ms) => Some(format!("burst={ms}")),
        VolumeSetting::Compress(is_on) => Some(format!("compress={is_on}")),
        VolumeSetting::Class(class) => Some(format!("class={}", or_word(class.as_ref(), "any"))),
        VolumeSetting::ColdClass(class) => {
            Some(format!("coldClass={}", or_word(class.as_ref(), "off")))
        }
        VolumeSetting::ColdCode(code) => {
            Some(format!("coldCode={}", or_word(code.as_ref(), "off")))
        }
        VolumeSetting::ColdAfterMs(ms) => Some(format!("coldAfter={ms}")),
        VolumeSetting::Label(..) | VolumeSetting::Copies(_) => None,
    }
}

/// The name and the value of each kind of setting. The value is `None` if nothing is set.
pub fn describe(volume: &Volume) -> [(&'static str, Option<String>); 6] {
    let Classes { class, cold_class, cold_code, .. } = &volume.classes;
    let after = span(volume.classes.period_ms());
    let labels = volume.labels.iter().map(|(key, value)| format!("{key}={value}"));
    [
        ("Limits", volume.limits.are_set().then(|| volume.limits.to_string())),
        ("Labels", labels.reduce(|all, label| format!("{all} {label}"))),
        ("Compression", volume.is_compressed.then(|| "zstd".to_owned())),
        ("Class", class.as_ref().map(ToString::to_string)),
        ("Cold class", cold_class.as_ref().map(|class| format!("{class}, after {after}"))),
        ("Cold code", cold_code.map(|code| format!("{code}, after {after}"))),
    ]
}

/// Whether any setting differs.
pub fn differ(one: &Volume, other: &Volume) -> bool {
    one.block_spec != other.block_spec || to_json(record(one)) != to_json(record(other))
}

/// A class or a code, or the word that stands for none.
pub fn or_word(value: Option<&impl Display>, word: &str) -> String {
    value.map_or_else(|| word.to_owned(), ToString::to_string)
}

record! {
    pub fn record(volume: &Volume) -> SettingsRecord {
        limits: LimitsRecord = limits(volume.limits),
        labels: BTreeMap<String, String> = volume.labels.clone(),
        compress: bool = volume.is_compressed,
        #[serde(flatten)]
        classes: ClassesRecord = classes(&volume.classes),
    }
}

record! {
    pub fn classes(classes: &Classes) -> ClassesRecord {
        class: Option<String> = classes.class.as_ref().map(ToString::to_string),
        cold_class: Option<String> = classes.cold_class.as_ref().map(ToString::to_string),
        cold_code: Option<String> = classes.cold_code.as_ref().map(ToString::to_string),
        cold_after_ms: u64 = classes.period_ms(),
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

/// Parses a class or a code, or a word that stands for none.
pub fn optional<T: FromStr<Err: Display>>(text: &str) -> Result<Option<T>, String> {
    match DiskClass::NONE.iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
        true => Ok(None),
        false => text.parse::<T>().map(Some).map_err(|error| error.to_string()),
    }
}

fn class(text: &str) -> Result<VolumeSetting, String> {
    optional(text).map(VolumeSetting::Class)
}

fn cold_class(text: &str) -> Result<VolumeSetting, String> {
    optional(text).map(VolumeSetting::ColdClass)
}

fn cold_code(text: &str) -> Result<VolumeSetting, String> {
    optional(text).map(VolumeSetting::ColdCode)
}

fn cold_after(text: &str) -> Result<VolumeSetting, String> {
    let time = duration(text.trim())?;
    Ok(VolumeSetting::ColdAfterMs(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
}

/// Parses a number of copies, or `default`.
pub fn copies(text: &str) -> Result<VolumeSetting, &'static str> {
    match text.trim() {
        "default" => Ok(None),
        number => number.parse().map(Some).map_err(|_| "write a number like 3, or 'default'"),
    }
    .map(VolumeSetting::Copies)
}

fn label(text: &str) -> Result<VolumeSetting, &'static str> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE, like team=web")?;
    Ok(VolumeSetting::Label(key.trim().to_owned(), value.trim().to_owned()))
}
