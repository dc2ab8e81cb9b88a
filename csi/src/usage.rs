//! How a volume is used: as a raw disk or with a file system, and by whom.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::missing;
use crate::wire::capability::Kind;
use crate::wire::{Capability, Mode};

/// A capability of a request that the driver supports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// With the options for mounting it. `None`: a raw disk.
    pub file_system: Option<(FileSystem, Vec<String>)>,
    pub sharing: Sharing,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileSystem {
    #[default]
    Ext4,
    Xfs,
}

/// Who uses a volume at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sharing {
    OnePod,
    OneNode,
    OneNodeReads,
    /// All read the same snapshot.
    ManyRead,
    /// Nodes hand the lock to each other, as for the migration of a virtual machine.
    ManyWrite,
}

impl Usage {
    /// `default` is for a request that names no file system.
    pub fn of(capability: Option<&Capability>, default: FileSystem) -> Result<Self, Status> {
        let Capability { kind, access } = capability.ok_or_else(|| missing("volume capability"))?;
        let file_system = match kind.as_ref().ok_or_else(|| missing("access type"))? {
            Kind::Block(_) => None,
            Kind::Mount(mount) if mount.file_system.is_empty() => {
                Some((default, mount.flags.clone()))
            }
            Kind::Mount(mount) => Some((
                mount.file_system.parse().map_err(Status::invalid_argument)?,
                mount.flags.clone(),
            )),
        };
        let sharing = match access.unwrap_or_default().mode() {
            Mode::Unknown => return Err(missing("access mode")),
            Mode::OnePod => Sharing::OnePod,
            Mode::OneNode | Mode::PodsOfOneNode => Sharing::OneNode,
            Mode::OneNodeReads => Sharing::OneNodeReads,
            Mode::ManyNodesRead => Sharing::ManyRead,
            Mode::ManyNodes | Mode::ManyNodesOneWrites if file_system.is_none() => {
                Sharing::ManyWrite
            }
            Mode::ManyNodes | Mode::ManyNodesOneWrites => {
                return Err(Status::invalid_argument(
                    "two nodes would destroy a file system: use ReadWriteOnce, or 'volumeMode: Block'",
                ));
            }
        };
        Ok(Self { file_system, sharing })
    }

    pub(crate) fn is_mounted_read_only(&self) -> bool {
        self.file_system.iter().any(|(_, options)| options.iter().any(|it| it == "ro"))
    }

    /// Whether a volume that is staged like this also serves `other`, which may ask for fewer mount options, except for `ro`.
    /// kubelet stages it once for all PersistentVolumes that have its handle.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        let is_mount_included = match (&self.file_system, &other.file_system) {
            (Some((kind, options)), Some((other_kind, wanted))) => {
                kind == other_kind && wanted.iter().all(|it| options.contains(it))
            }
            (own, other) => own == other,
        };
        is_mount_included
            && self.sharing == other.sharing
            && self.is_mounted_read_only() == other.is_mounted_read_only()
    }

    /// Checks all ways in which a volume is to be used. Returns whether it is for many readers.
    pub fn check_all(capabilities: &[Capability]) -> Result<bool, Status> {
        let mut readers = 0;
        for capability in capabilities {
            readers += usize::from(
                Self::of(Some(capability), FileSystem::default())?.sharing == Sharing::ManyRead,
            );
        }
        match readers {
            _ if capabilities.is_empty() => Err(missing("volume capabilities")),
            0 => Ok(false),
            all if all == capabilities.len() => Ok(true),
            _ => Err(Status::invalid_argument(
                "ReadOnlyMany cannot be combined with another access mode: make a second claim \
                 from a snapshot for the readers",
            )),
        }
    }
}

impl FileSystem {
    /// As `mount` knows it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

impl FromStr for FileSystem {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found =
            [Self::Ext4, Self::Xfs].into_iter().find(|it| name.eq_ignore_ascii_case(it.name()));
        found.ok_or_else(|| format!("the file system {name:?} is not supported: use ext4 or xfs"))
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::wire::{Access, Mount, Nothing};

    fn capability(file_system: &str, mode: Mode) -> Capability {
        let kind = match file_system {
            "raw" => Kind::Block(Nothing {}),
            name => Kind::Mount(Mount { file_system: name.to_owned(), flags: Vec::new() }),
        };
        Capability { kind: Some(kind), access: Some(Access { mode: mode.into() }) }
    }

    #[test]
    fn a_second_use_may_lack_mount_options_but_cannot_write_to_a_read_only_mount() {
        let usage = |options: &[&str]| Usage {
            file_system: Some((FileSystem::Xfs, options.iter().map(|&it| it.into()).collect())),
            sharing: Sharing::OneNode,
        };
        assert!(usage(&["noatime"]).includes(&usage(&[])));
        assert!(usage(&["noatime", "ro"]).includes(&usage(&["ro"])));
        assert!(!usage(&[]).includes(&usage(&["noatime"])));
        assert!(!usage(&["ro"]).includes(&usage(&[])));
    }

    #[test]
    fn only_raw_disks_have_writers_on_several_nodes() {
        let requests: [&[_]; 7] = [
            &[("", Mode::OnePod), ("XFS", Mode::OneNode)],
            &[("raw", Mode::ManyNodes)],
            &[("ext4", Mode::ManyNodesRead)],
            &[("ext4", Mode::ManyNodes)],
            &[("ntfs", Mode::OneNode)],
            &[("", Mode::ManyNodesRead), ("", Mode::OneNode)],
            &[],
        ];
        let lines = requests.map(|request| {
            let all: Vec<_> = request.iter().map(|(kind, mode)| capability(kind, *mode)).collect();
            Usage::check_all(&all)
                .map_or_else(|error| error.message().to_owned(), |it| format!("readers: {it}"))
        });
        expect![[r#"
            readers: false
            readers: false
            readers: true
            two nodes would destroy a file system: use ReadWriteOnce, or 'volumeMode: Block'
            the file system "ntfs" is not supported: use ext4 or xfs
            ReadOnlyMany cannot be combined with another access mode: make a second claim from a snapshot for the readers
            the request has no volume capabilities"#]].assert_eq(&lines.join("\n"));
    }
}
