//! Values that several operations take.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use torus_client::Failure;
use torus_client::size::Bytes;
use torus_client::volumes::settings::optional;
use torus_metadata::VolumeSetting;

/// Declares the parameters or the bodies of requests. A misspelt field is refused.
macro_rules! inputs {
    ($($item:item)*) => {$(
        #[derive(serde::Deserialize, schemars::JsonSchema)]
        #[serde(deny_unknown_fields)]
        $item
    )*};
}
pub(crate) use inputs;

/// No parameters, no body, or no result.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Empty {}

/// One name, never a pattern. A volume can also be named by its ID, like `id:42`.
#[derive(Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline, extend("pattern" = "^[A-Za-z0-9._:-]+$", "maxLength" = 255))]
pub(crate) struct Name(pub(crate) String);

impl TryFrom<String> for Name {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._:-".contains(&byte);
        let is_valid = (1..=255).contains(&name.len()) && name.bytes().all(is_allowed);
        is_valid.then_some(Self(name)).ok_or("a name consists of letters, digits, '.', '_' and '-'")
    }
}

/// A number of bytes, or a text like `10GiB`.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "a size is a number of bytes, or a text like \"10GiB\"")]
#[schemars(inline)]
pub(crate) enum Size {
    Bytes(u64),
    Text(String),
}

impl Size {
    pub(crate) fn bytes(self) -> Result<Bytes, Failure> {
        match self {
            Self::Bytes(bytes) => Ok(Bytes(bytes)),
            Self::Text(text) => text.parse().map_err(Failure::usage),
        }
    }
}

/// The settings of a volume. Those that are missing or null stay as they are.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    /// The most requests per second; 0 is no limit.
    iops: Option<u64>,
    /// The most bytes per second; 0 is no limit.
    bytes_per_second: Option<Size>,
    burst_ms: Option<u64>,
    /// An empty value removes a label.
    labels: Option<BTreeMap<String, String>>,
    compress: Option<bool>,
    /// A class of disks, or `any`.
    class: Option<String>,
    /// A class of disks, or `off`.
    cold_class: Option<String>,
    /// `2+1`, `2+2`, `4+2` or `off`.
    cold_code: Option<String>,
    cold_after_ms: Option<u64>,
    /// The number of copies; 0 is that of the cluster.
    replication: Option<u32>,
}

impl Settings {
    pub(crate) fn all(self) -> Result<Vec<VolumeSetting>, Failure> {
        let class = |text: Option<String>| {
            text.as_deref().map(optional).transpose().map_err(Failure::usage)
        };
        let single = [
            self.iops.map(VolumeSetting::Iops),
            self.bytes_per_second
                .map(Size::bytes)
                .transpose()?
                .map(|it| VolumeSetting::BytesPerSecond(it.0)),
            self.burst_ms.map(VolumeSetting::BurstMs),
            self.compress.map(VolumeSetting::Compress),
            class(self.class)?.map(VolumeSetting::Class),
            class(self.cold_class)?.map(VolumeSetting::ColdClass),
            self.cold_code
                .as_deref()
                .map(optional)
                .transpose()
                .map_err(Failure::usage)?
                .map(VolumeSetting::ColdCode),
            self.cold_after_ms.map(VolumeSetting::ColdAfterMs),
            self.replication.map(|copies| VolumeSetting::Copies((copies > 0).then_some(copies))),
        ];
        let labels =
            self.labels.into_iter().flatten().map(|(key, value)| VolumeSetting::Label(key, value));
        Ok(single.into_iter().flatten().chain(labels).collect())
    }
}
