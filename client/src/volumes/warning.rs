//! What a user should know about an operation that has succeeded. `docs/reference/warnings.md` is generated from this file.

use std::fmt::Display;

use schemars::JsonSchema;
use serde::Serialize;

use crate::status::problem::Severity;

/// What kind of warning it is. Programs use the names, such as `too-few-peers`, so these never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, strum::Display)]
#[cfg_attr(test, derive(strum::EnumIter, strum::EnumMessage))]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum WarningCode {
    /// The cluster has fewer peers than the volume has copies. With fewer than half of them, it cannot be written.
    TooFewPeers,
    /// Some copies are on the same host or machine.
    CopiesShareHost,
    /// The volume has one copy and no home, so it fails with any host.
    SingleCopyWithoutHome,
    /// The class of the volume is in fewer zones than the cluster.
    TooFewZones,
    /// The peers may have no room for the data with its new settings.
    MayLackRoom,
    /// A clone shares data that has fewer copies than its own.
    SharedDataHasFewerCopies,
    /// New data survives fewer failures than the erasure code does.
    CopiesWeakerThanCode,
    /// The erasure code does not survive the loss of a zone.
    CodeNeedsEveryZone,
    /// A setting for cold data has no effect without another one.
    NoColdData,
    /// Compression waits for older programs that may use the volume or its clones.
    CompressionDelayed,
    /// The volume exists already, and is smaller than requested.
    SmallerThanRequested,
    /// The volume was made smaller, which can damage its file system.
    Shrunk,
    /// An evicted program may still write until the volume is opened again.
    NotFenced,
    /// The volume exists now, but the cluster did not answer the checks for these warnings.
    NotChecked,
    /// The clock of the volume's client differs from this one, so times of its history are off.
    ClockDiffers,
    /// The second that was chosen needs a page that is lost.
    HistoryDamaged,
    /// The chart of a history ends at its last point.
    LastWritesNotShown,
    /// A part of the request has no effect without another one, and was ignored.
    Ignored,
    /// The peers move or copy data in the background.
    DataMoves,
    /// Existing data stays in its class until it is cold.
    DataStays,
    /// Says what the history would take at the recent rate of writes.
    HistorySpace,
    /// Says which failures cold data survives with its new erasure code.
    CodeSurvives,
    /// The change does not apply to the data that a clone shares with its parent.
    ParentKeepsSettings,
    /// The change also applies to the data that clones share with the volume.
    AppliesToClones,
    /// Snapshots of a flattened clone still need its parent.
    SnapshotsNeedParent,
    /// A clone in the trash was purged with the snapshot that it needed.
    ClonePurged,
    /// A new schedule separates the volume from those that it was taken together with.
    LeftGroup,
    /// The disks have room for only a part of a new volume. Only `torusctl` on a terminal checks this.
    LargerThanDisks,
}

impl WarningCode {
    /// A notice describes an effect of the operation. A warning is something that the user may have to mend.
    pub fn severity(self) -> Severity {
        match self {
            Self::TooFewPeers
            | Self::CopiesShareHost
            | Self::SingleCopyWithoutHome
            | Self::TooFewZones
            | Self::MayLackRoom
            | Self::SharedDataHasFewerCopies
            | Self::CopiesWeakerThanCode
            | Self::CodeNeedsEveryZone
            | Self::NoColdData
            | Self::CompressionDelayed
            | Self::SmallerThanRequested
            | Self::Shrunk
            | Self::NotFenced
            | Self::NotChecked
            | Self::ClockDiffers
            | Self::HistoryDamaged
            | Self::LastWritesNotShown
            | Self::Ignored => Severity::Warning,
            Self::DataMoves
            | Self::DataStays
            | Self::HistorySpace
            | Self::CodeSurvives
            | Self::ParentKeepsSettings
            | Self::AppliesToClones
            | Self::SnapshotsNeedParent
            | Self::ClonePurged
            | Self::LeftGroup
            | Self::LargerThanDisks => Severity::Notice,
        }
    }
}

/// Something to know about a request that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Warning {
    /// Like `too-few-peers`. Later versions may add codes.
    #[schemars(with = "String")]
    pub code: WarningCode,
    pub severity: Severity,
    /// One line for people, which includes the hint.
    pub text: String,
    /// What to do.
    pub hint: Option<String>,
}

impl Warning {
    /// `fact` is written like an error: in lower case, and without a full stop.
    pub(super) fn new(code: WarningCode, fact: impl Display) -> Self {
        Self { code, severity: code.severity(), text: format!("{fact}."), hint: None }
    }

    /// `lead` ends with the punctuation that introduces the hint.
    pub(super) fn with_hint(code: WarningCode, lead: impl Display, hint: impl Display) -> Self {
        Self { hint: Some(hint.to_string()), ..Self::new(code, format_args!("{lead} {hint}")) }
    }

    /// The text with a capital letter.
    pub fn sentence(&self) -> String {
        let mut letters = self.text.chars();
        letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
    }
}

/// The result of an operation, with the warnings that its front end must pass on.
#[derive(Debug)]
#[must_use]
pub struct Warned<T> {
    pub value: T,
    pub warnings: Vec<Warning>,
}

impl<T> Warned<T> {
    pub(super) fn new(value: T, warnings: impl IntoIterator<Item = Warning>) -> Self {
        Self { value, warnings: warnings.into_iter().collect() }
    }
}

/// The warnings of a change, or of a single volume. Both fields are left out if there are none.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct WarningsRecord {
    /// The text of each of the `warning_details`.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    warning_details: Vec<Warning>,
}

impl From<Vec<Warning>> for WarningsRecord {
    fn from(warning_details: Vec<Warning>) -> Self {
        let warnings = warning_details.iter().map(|it| it.text.clone()).collect();
        Self { warnings, warning_details }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;
    use strum::{EnumMessage, IntoEnumIterator};

    use super::*;

    const INTRODUCTION: &str = r#"# Warning codes

<!-- Generated from client/src/volumes/warning.rs. Update it with UPDATE_EXPECT=1 make check. -->

A change of a volume can succeed with warnings. `torusctl --json` and the [API](../api.md) then add two fields to
their answer: `warnings` has the texts, and `warning_details` has an object for each. The CSI driver and the
Proxmox plugin log them. `volume info` and `GET /volumes/{volume}` repeat `compression-delayed` and `shared-data-has-fewer-copies` while they hold.

| field | meaning |
|---|---|
| `code` | The kind of warning, from the table below. Scripts should test this field. Later versions may add codes. |
| `severity` | `warning` for something that you may have to mend, and `notice` for an effect of the change. |
| `text` | The complete message. Its wording may change. |
| `hint` | The part of the message that says what to do, or null. |

| code | severity | meaning |
|---|---|---|
"#;

    #[test]
    fn the_reference_lists_all_codes() {
        let row = |code: WarningCode| {
            format!("| `{code}` | {} | {} |\n", code.severity(), code.get_documentation().unwrap())
        };
        let page = INTRODUCTION.to_owned() + &WarningCode::iter().map(row).collect::<String>();
        expect_file!["../../../docs/reference/warnings.md"].assert_eq(&page);
    }
}
