//! Names of volumes and snapshots as users write them: `disk`, `disk@monday`.

use std::fmt;
use std::str::FromStr;

/// Length at which error messages truncate a name, in characters.
const MAX_SHOWN: usize = 64;

/// The text is not the name of a volume or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    #[error("{text} is not a snapshot; write VOLUME@SNAPSHOT")]
    NoSnapshot { text: String },
    #[error("{text} has no volume name; write VOLUME@SNAPSHOT")]
    NoVolume { text: String },
    #[error("{text} has more than one @; write VOLUME@SNAPSHOT")]
    TwoSnapshots { text: String },
}

/// A snapshot: `VOLUME@SNAPSHOT`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    pub volume: String,
    pub snapshot: String,
}

/// A volume or a snapshot of one: `VOLUME[@SNAPSHOT]`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Volume(String),
    Snapshot(SnapshotName),
}

impl Source {
    /// The volume's name.
    pub fn volume(&self) -> &str {
        match self {
            Self::Volume(volume) => volume,
            Self::Snapshot(name) => &name.volume,
        }
    }
}

impl FromStr for SnapshotName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        match text.parse()? {
            Source::Snapshot(name) => Ok(name),
            Source::Volume(_) => Err(NameError::NoSnapshot { text: shown(text) }),
        }
    }
}

impl FromStr for Source {
    type Err = NameError;

    /// The metadata service checks the names themselves.
    fn from_str(text: &str) -> Result<Self, NameError> {
        let shown = || shown(text);
        let (volume, snapshot) = match text.split_once('@') {
            None => (text, None),
            Some((volume, snapshot)) => (volume, Some(snapshot)),
        };
        match (volume, snapshot) {
            (_, Some(snapshot)) if snapshot.contains('@') => {
                Err(NameError::TwoSnapshots { text: shown() })
            }
            ("", _) => Err(NameError::NoVolume { text: shown() }),
            (_, Some("")) => Err(NameError::NoSnapshot { text: shown() }),
            (_, Some(snapshot)) => {
                let volume = volume.to_owned();
                let snapshot = snapshot.to_owned();
                Ok(Self::Snapshot(SnapshotName { volume, snapshot }))
            }
            (_, None) => Ok(Self::Volume(volume.to_owned())),
        }
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.volume, self.snapshot)
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(volume) => f.write_str(volume),
            Self::Snapshot(name) => name.fmt(f),
        }
    }
}

/// Formats a name for an error message: quoted, and truncated if it is very long.
pub fn shown(name: &str) -> String {
    let length = name.chars().count();
    match length {
        0 => "\"\" (empty)".to_owned(),
        1..=MAX_SHOWN => format!("{name:?}"),
        _ => {
            let start: String = name.chars().take(MAX_SHOWN).collect();
            format!("{start:?}… ({length} characters)")
        }
    }
}

/// A name like `id:42`, which no other volume ever gets.
pub fn by_id(volume: &crate::Volume) -> String {
    format!("id:{}", volume.id.get())
}

/// The volume that a text like `id:42` stands for. No name has a colon.
pub fn id_in(text: &str) -> Option<torus_blockstore::VolumeId> {
    torus_blockstore::VolumeId::new(text.strip_prefix("id:")?.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    #[track_caller]
    fn check(text: &str, expected: Expect) {
        let source = text.parse::<Source>().map_or_else(|e| e.to_string(), |it| format!("{it:?}"));
        let name = text.parse::<SnapshotName>().map_or_else(|e| e.to_string(), |it| it.to_string());
        expected.assert_eq(&format!("{source}\n{name}"));
    }

    #[test]
    fn volume_and_snapshot_names_are_parsed() {
        check(
            "disk",
            expect![[r#"
                Volume("disk")
                "disk" is not a snapshot; write VOLUME@SNAPSHOT"#]],
        );
        check(
            "disk@monday",
            expect![[r#"
            Snapshot(SnapshotName { volume: "disk", snapshot: "monday" })
            disk@monday"#]],
        );
    }

    #[test]
    fn errors_say_what_is_missing() {
        check(
            "",
            expect![[r#"
                "" (empty) has no volume name; write VOLUME@SNAPSHOT
                "" (empty) has no volume name; write VOLUME@SNAPSHOT"#]],
        );
        check(
            "disk@",
            expect![[r#"
                "disk@" is not a snapshot; write VOLUME@SNAPSHOT
                "disk@" is not a snapshot; write VOLUME@SNAPSHOT"#]],
        );
        check(
            "@monday",
            expect![[r#"
                "@monday" has no volume name; write VOLUME@SNAPSHOT
                "@monday" has no volume name; write VOLUME@SNAPSHOT"#]],
        );
        check(
            "@",
            expect![[r#"
                "@" has no volume name; write VOLUME@SNAPSHOT
                "@" has no volume name; write VOLUME@SNAPSHOT"#]],
        );
        check(
            "disk@a@b",
            expect![[r#"
            "disk@a@b" has more than one @; write VOLUME@SNAPSHOT
            "disk@a@b" has more than one @; write VOLUME@SNAPSHOT"#]],
        );
        check(
            "disk@@",
            expect![[r#"
            "disk@@" has more than one @; write VOLUME@SNAPSHOT
            "disk@@" has more than one @; write VOLUME@SNAPSHOT"#]],
        );
        check(
            &"x".repeat(300),
            expect![[r#"
                Volume("xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx")
                "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"… (300 characters) is not a snapshot; write VOLUME@SNAPSHOT"#]],
        );
    }
}
