//! What an operator can set for a volume.

use std::fmt;
use std::time::Duration;

use minicbor::{Decode, Encode};
use torus_blockstore::{BlockSpec, DiskClass, ErasureCode, Size, VolumeId};

use super::{
    Classes, FeatureLevel, History, HomePolicy, Limits, ProtectedKey, Refusal, SnapshotId, Tenancy,
    Volume,
};

const LABELS_MAX: usize = 32;
/// The lowest bandwidth limit. Below it, one large request could stall a volume for hours.
const BANDWIDTH_MIN: u64 = 64 << 10;
const BURST_MAX_MS: u64 = 3_600_000;

/// What new volumes get unless they say otherwise. Clones and restored volumes have the settings of their source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct VolumeDefaults {
    /// Does not apply to encrypted volumes.
    #[n(0)]
    pub is_compressed: bool,
    /// Also applies to restored volumes whose source had no classes.
    #[n(1)]
    #[cbor(default)]
    pub classes: Classes,
    /// Also applies to restored volumes. In a command, `None` keeps the setting, as older programs do not know it.
    #[n(2)]
    pub home: Option<HomePolicy>,
    /// The history period; 0 is no history. It is inherited like `home`, and `None` has the same meaning.
    #[n(3)]
    pub history_ms: Option<u64>,
}

/// One change of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum VolumeSetting {
    #[n(0)]
    Iops(#[n(0)] u64),
    #[n(1)]
    BytesPerSecond(#[n(0)] u64),
    #[n(2)]
    BurstMs(#[n(0)] u64),
    /// A key and its value. An empty value removes the label.
    #[n(3)]
    Label(#[n(0)] String, #[n(1)] String),
    #[n(4)]
    Compress(#[n(0)] bool),
    #[n(5)]
    Class(#[n(0)] Option<DiskClass>),
    #[n(6)]
    ColdClass(#[n(0)] Option<DiskClass>),
    #[n(7)]
    ColdAfterMs(#[n(0)] u64),
    /// The number of copies. `None`: the replication of the ring.
    #[n(8)]
    Copies(#[n(0)] Option<u32>),
    #[n(9)]
    ColdCode(#[n(0)] Option<ErasureCode>),
    #[n(10)]
    Home(#[n(0)] HomePolicy),
    /// 0 turns the history off, and deletes it.
    #[n(11)]
    HistoryMs(#[n(0)] u64),
    /// 0: all of the history may give way.
    #[n(12)]
    HistoryMinMs(#[n(0)] u64),
    /// In bytes of one copy. 0: as many as the volume has data.
    #[n(13)]
    HistoryBudget(#[n(0)] u64),
}

/// A volume that is created together with its settings.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Provision {
    #[n(0)]
    pub name: String,
    /// A clone is at least as large as its snapshot.
    #[n(1)]
    pub size: u64,
    /// `None`: the cluster's block spec. A clone inherits the spec of its parent.
    #[n(2)]
    pub spec: Option<BlockSpec>,
    /// The snapshot to clone. One that was taken [for a clone](super::Snapshot::FOR_CLONE) is retired.
    #[n(3)]
    pub source: Option<(VolumeId, SnapshotId)>,
    #[n(4)]
    pub settings: Vec<VolumeSetting>,
    /// The owning controller. Daemons set it when the caller is one.
    #[n(5)]
    pub tenancy: Option<Tenancy>,
    /// The encryption key. A clone inherits the key of its parent.
    #[n(6)]
    pub key: Option<ProtectedKey>,
    /// Clones the source as it was at this second. Its history determines the snapshot.
    #[n(7)]
    pub as_of: Option<u64>,
}

impl VolumeSetting {
    /// The feature level that this setting requires. The match has no default arm, as a new setting needs a new level.
    pub fn level(&self) -> FeatureLevel {
        match self {
            Self::Iops(_) | Self::BytesPerSecond(_) | Self::BurstMs(_) | Self::Label(..) => {
                FeatureLevel(6)
            }
            Self::Compress(_) => FeatureLevel::COMPRESSION,
            Self::Class(_)
            | Self::ColdClass(_)
            | Self::ColdAfterMs(_)
            | Self::ColdCode(_)
            | Self::Copies(_) => FeatureLevel::CLASSES,
            Self::Home(_) => FeatureLevel::ROOM,
            Self::HistoryMs(_) => FeatureLevel::HISTORY,
            Self::HistoryMinMs(_) | Self::HistoryBudget(_) => FeatureLevel::HOLDS,
        }
    }
}

impl Volume {
    /// Checks settings, and applies them in their order.
    ///
    /// # Errors
    /// [`Refusal::Invalid`] for a value that is not allowed. The settings before it stay applied.
    pub fn apply(&mut self, settings: Vec<VolumeSetting>) -> Result<(), Refusal> {
        // They need a period, which may follow.
        let (mut min_ms, mut budget) = (None, None);
        for setting in settings {
            match setting {
                VolumeSetting::HistoryMinMs(ms) => min_ms = Some(ms),
                VolumeSetting::HistoryBudget(bytes) => budget = Some(bytes),
                VolumeSetting::Iops(iops) => self.limits.iops = iops,
                VolumeSetting::BytesPerSecond(1..BANDWIDTH_MIN) => return Err(Refusal::BANDWIDTH),
                VolumeSetting::BytesPerSecond(bytes) => self.limits.bytes_per_second = bytes,
                VolumeSetting::BurstMs(ms @ ..=BURST_MAX_MS) => self.limits.burst_ms = ms,
                VolumeSetting::BurstMs(_) => return Err(Refusal::BURST),
                VolumeSetting::Label(key, value)
                    if key.is_empty() || !is_word(&key) || !is_word(&value) =>
                {
                    return Err(Refusal::LABEL);
                }
                VolumeSetting::Label(key, value) if value.is_empty() => {
                    _ = self.labels.remove(&key)
                }
                VolumeSetting::Label(key, value) => _ = self.labels.insert(key, value),
                VolumeSetting::Compress(true) if self.key.is_some() => {
                    return Err(Refusal::COMPRESS_ENCRYPTED);
                }
                VolumeSetting::Compress(is_on) => self.is_compressed = is_on,
                VolumeSetting::Class(class) => self.classes.class = class,
                VolumeSetting::ColdClass(class) => self.classes.cold_class = class,
                VolumeSetting::ColdCode(code) => self.classes.cold_code = code,
                VolumeSetting::ColdAfterMs(ms) => self.classes.cold_after_ms = Some(ms),
                VolumeSetting::Home(policy) => self.set_home_policy(policy),
                VolumeSetting::HistoryMs(ms) => self.set_history(ms)?,
                VolumeSetting::Copies(copies) if copies == self.block_spec.copies() => {}
                VolumeSetting::Copies(copies) => {
                    let spec = self.block_spec.with_copies(copies).or(Err(Refusal::REPLICATION))?;
                    self.original_spec.get_or_insert(std::mem::replace(&mut self.block_spec, spec));
                }
            }
        }
        self.limit_history(min_ms, budget)?;
        self.classes.check()?;
        if self.labels.len() > LABELS_MAX {
            return Err(Refusal::LABEL_LIMIT);
        }
        Ok(())
    }

    /// `None` keeps a setting, and 0 removes it.
    fn limit_history(&mut self, min_ms: Option<u64>, budget: Option<u64>) -> Result<(), Refusal> {
        let Some(history) = &mut self.history else {
            return if min_ms.max(budget) > Some(0) { Err(Refusal::HISTORY_OFF) } else { Ok(()) };
        };
        history.min_ms = min_ms.or(history.min_ms).filter(|it| *it > 0);
        history.budget = budget.or(history.budget).filter(|it| *it > 0);
        if history.min_ms > Some(history.period_ms) { Err(Refusal::HISTORY_MIN) } else { Ok(()) }
    }

    /// The period of the volume's history; 0 if it has none.
    pub fn history_ms(&self) -> u64 {
        self.history.as_ref().map_or(0, |it| it.period_ms)
    }

    /// Sets the history period. This also clears the note that the history was shortened, as the operator has seen it.
    pub(crate) fn set_history(&mut self, period_ms: u64) -> Result<(), Refusal> {
        History::check(period_ms)?;
        let history = History {
            period_ms,
            shortened_at_ms: None,
            ..*self.history.take().unwrap_or_default()
        };
        self.history = (period_ms > 0).then(|| Box::new(history));
        Ok(())
    }
}

impl VolumeDefaults {
    /// Makes this the setting of new volumes, if it is one that has a default.
    pub fn apply(&mut self, setting: VolumeSetting) {
        match setting {
            VolumeSetting::Compress(is_on) => self.is_compressed = is_on,
            VolumeSetting::Class(class) => self.classes.class = class,
            VolumeSetting::ColdClass(class) => self.classes.cold_class = class,
            VolumeSetting::ColdCode(code) => self.classes.cold_code = code,
            VolumeSetting::ColdAfterMs(ms) => self.classes.cold_after_ms = Some(ms),
            VolumeSetting::Home(HomePolicy::None) if self.home.is_none() => {}
            VolumeSetting::Home(policy) => self.home = Some(policy),
            VolumeSetting::HistoryMs(0) if self.history_ms.is_none() => {}
            VolumeSetting::HistoryMs(ms) => self.history_ms = Some(ms),
            VolumeSetting::Iops(_)
            | VolumeSetting::BytesPerSecond(_)
            | VolumeSetting::BurstMs(_)
            | VolumeSetting::Label(..)
            | VolumeSetting::HistoryMinMs(_)
            | VolumeSetting::HistoryBudget(_)
            | VolumeSetting::Copies(_) => {}
        }
    }

    pub fn home_policy(&self) -> HomePolicy {
        self.home.clone().unwrap_or_default()
    }

    /// The settings that apply these defaults to a volume.
    pub(crate) fn settings(&self) -> [VolumeSetting; 7] {
        [
            VolumeSetting::Compress(self.is_compressed),
            VolumeSetting::Class(self.classes.class.clone()),
            VolumeSetting::ColdClass(self.classes.cold_class.clone()),
            VolumeSetting::ColdAfterMs(self.classes.period_ms()),
            VolumeSetting::ColdCode(self.classes.cold_code),
            VolumeSetting::Home(self.home_policy()),
            VolumeSetting::HistoryMs(self.history_ms.unwrap_or(0)),
        ]
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [VolumeSetting::Iops, VolumeSetting::BytesPerSecond, VolumeSetting::BurstMs];
        let all = kinds.into_iter().zip([self.iops, self.bytes_per_second, self.burst_ms]);
        let set: Vec<_> =
            all.filter(|it| it.1 > 0).map(|(kind, value)| kind(value).to_string()).collect();
        if self.are_set() { f.write_str(&set.join(", ")) } else { f.write_str("none") }
    }
}

impl fmt::Display for VolumeSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Iops(0) => write!(f, "any IOPS"),
            Self::Iops(iops) => write!(f, "{iops} IOPS"),
            Self::BytesPerSecond(0) => write!(f, "any bandwidth"),
            Self::BytesPerSecond(bytes) => write!(f, "{}/s", Size(*bytes)),
            Self::BurstMs(0) => write!(f, "no burst"),
            Self::BurstMs(ms) => write!(f, "burst {:?}", Duration::from_millis(*ms)),
            Self::Label(key, value) => write!(f, "label {key}={value}"),
            Self::Compress(true) => write!(f, "compression"),
            Self::Compress(false) => write!(f, "no compression"),
            Self::Class(None) => write!(f, "any class"),
            Self::Class(Some(class)) => write!(f, "class {class}"),
            Self::ColdClass(None) => write!(f, "no cold class"),
            Self::ColdClass(Some(class)) => write!(f, "cold class {class}"),
            Self::ColdAfterMs(ms) => write!(f, "cold after {:?}", Duration::from_millis(*ms)),
            Self::ColdCode(None) => write!(f, "no cold code"),
            Self::ColdCode(Some(code)) => write!(f, "cold code {code}"),
            Self::Home(policy) => write!(f, "home {policy}"),
            Self::HistoryMs(0) => write!(f, "no history"),
            Self::HistoryMs(ms) => write!(f, "history {:?}", Duration::from_millis(*ms)),
            Self::HistoryMinMs(0) => write!(f, "no minimum of history"),
            Self::HistoryMinMs(ms) => {
                write!(f, "history of at least {:?}", Duration::from_millis(*ms))
            }
            Self::HistoryBudget(0) => write!(f, "the default budget for history"),
            Self::HistoryBudget(bytes) => write!(f, "a budget of {} for history", Size(*bytes)),
            Self::Copies(None) => write!(f, "the cluster's replication"),
            Self::Copies(Some(copies)) => write!(f, "replication {copies}"),
        }
    }
}

fn is_word(text: &str) -> bool {
    text.len() <= 63
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte))
}
