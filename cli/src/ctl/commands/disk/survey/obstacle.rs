//! Why a device is not formatted, not even with `--wipe`, and how to release it.

use std::fmt;
use std::path::PathBuf;

use torus_client::size::Bytes;
use torus_client::{Code, Failure};

use super::boot::Reference;
use super::users::Holder;
use crate::ctl::commands::disk::tenant::Tenant;
use crate::system::signatures::Membership;

/// A fifth of this holds the metadata and what the file system needs for itself.
pub(super) const SIZE_MIN: Bytes = Bytes(1 << 30);

/// `part` is the device itself, one of its partitions, or the disk that it is a partition of.
#[derive(Debug)]
pub(crate) enum Obstacle {
    ReadOnly,
    TooSmall(Bytes),
    OnNbd,
    Mounted {
        part: PathBuf,
        point: String,
        tenant: Option<Tenant>,
    },
    /// The kernel has built another device on it.
    Below {
        upper: PathBuf,
        kind: String,
    },
    Open {
        part: PathBuf,
        holder: Holder,
    },
    /// The same drive is in use under this name.
    OtherPath(PathBuf),
    /// Something has claimed it that this process cannot see.
    Busy,
    Member {
        part: PathBuf,
        signature: String,
        membership: Membership,
    },
    Peer {
        part: PathBuf,
        tenant: Tenant,
    },
    Needed {
        part: PathBuf,
        reference: Box<Reference>,
    },
    /// It has a file system that may contain the data of a peer.
    Unreadable {
        part: PathBuf,
        reason: String,
    },
    Unknown(Failure),
}

impl Obstacle {
    pub(crate) fn failure(&self) -> Failure {
        let code = match self {
            Self::Peer { .. } | Self::Unreadable { .. } => Code::Unsafe,
            Self::Unknown(failure) => failure.code(),
            _ => Code::InUse,
        };
        self.advice().into_iter().fold(Failure::new(code, self.to_string()), Failure::with_hint)
    }

    /// The peer whose data is on the device.
    pub(crate) fn tenant(&self) -> Option<&Tenant> {
        match self {
            Self::Mounted { tenant, .. } => tenant.as_ref(),
            Self::Peer { tenant, .. } => Some(tenant),
            _ => None,
        }
    }

    pub(crate) fn advice(&self) -> Option<String> {
        let erase = |part: &PathBuf| format!("erase it with 'wipefs --all {}'", part.display());
        Some(match self {
            Self::Open { holder: Holder::Process { .. }, .. } => {
                "stop that program, or take the device away from it".to_owned()
            }
            Self::Open { holder: Holder::Loop(upper), .. } => {
                format!("release it with 'losetup --detach {}'", upper.display())
            }
            Self::Member { part, membership, .. } => {
                let release = membership.release.replace("DEVICE", &part.to_string_lossy());
                format!("if it is no longer needed, release it with {release}")
            }
            Self::Peer { part, tenant } => tenant.advice(&erase(part)),
            Self::Needed { part, reference } if reference.mounted.is_some() => format!(
                "the next boot may mount either; if this is a copy that nobody needs, {}",
                erase(part)
            ),
            Self::Needed { reference, .. } if reference.point.is_some() => {
                "remove that line first, or the next boot may fail".to_owned()
            }
            Self::Needed { .. } => "remove it there first, or the next boot may fail".to_owned(),
            Self::Unreadable { part, .. } => format!("if nobody needs its data, {}", erase(part)),
            Self::Below { kind, .. } => {
                let tool = match kind.as_str() {
                    "lvm" => "vgchange --activate n",
                    "crypt" => "cryptsetup close",
                    "mpath" => return Some("name the multipath device instead".to_owned()),
                    raid if raid.starts_with("raid") => "mdadm --stop",
                    _ => return None,
                };
                format!("if that is no longer needed, stop it with '{tool}'")
            }
            Self::ReadOnly
            | Self::TooSmall(_)
            | Self::OnNbd
            | Self::Mounted { .. }
            | Self::OtherPath(_)
            | Self::Busy
            | Self::Unknown(_) => return None,
        })
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ReadOnly => f.write_str("it is read-only"),
            Self::TooSmall(size) => write!(f, "it has {size}, and needs at least {SIZE_MIN}"),
            Self::OnNbd => f.write_str("it is on an NBD disk, which may depend on this cluster"),
            Self::Mounted { part, point, tenant } => {
                write!(f, "{} is in use as {point}", part.display())?;
                tenant.as_ref().map_or(Ok(()), |tenant| write!(f, ", and has {tenant}"))
            }
            Self::Below { upper, kind } => write!(f, "it belongs to {} ({kind})", upper.display()),
            Self::Open { part, holder: Holder::Process { id, name } } => {
                write!(f, "process {id} ({}) has {} open", name.escape_debug(), part.display())
            }
            Self::Open { part, holder: Holder::Loop(upper) } => {
                write!(f, "{} is below the loop device {}", part.display(), upper.display())
            }
            Self::OtherPath(used) => {
                write!(f, "it is another path to {}, which is in use", used.display())
            }
            Self::Busy => f.write_str("the kernel or a program is using it"),
            Self::Member { part, signature, membership } => {
                write!(f, "{} is {}, with {signature}", part.display(), membership.role)
            }
            Self::Peer { part, tenant } => write!(f, "{} has {tenant}", part.display()),
            Self::Needed { part, reference } => {
                let Reference { origin, purpose, mounted, .. } = &**reference;
                write!(f, "{origin} has {} as {purpose}", part.display())?;
                mounted
                    .as_ref()
                    .map_or(Ok(()), |other| write!(f, ", where {} is mounted", other.display()))
            }
            Self::Unreadable { part, reason } => {
                write!(
                    f,
                    "{} may have data of Torus, but cannot be searched ({reason})",
                    part.display()
                )
            }
            Self::Unknown(failure) => write!(f, "it cannot be examined: {}", failure.line()),
        }
    }
}
