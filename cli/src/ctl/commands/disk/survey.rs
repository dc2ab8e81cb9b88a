//! Finds out who uses or needs a device, and what is on it. Devices are only opened for reading.
//!
//! This file gathers the facts, and `verdict` decides.

mod boot;
mod files;
mod obstacle;
mod users;
mod verdict;

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use torus_client::{Code, Failure};

use self::boot::{Reference, Source};
pub(super) use self::obstacle::Obstacle;
use self::users::User;
use self::verdict::Part;
pub(super) use self::verdict::{Usability, unfitness};
use super::devices::{self, Device};
use super::directory::{self, Content};
use super::fstab;
use super::tenant::{Identity, Roster};
use crate::system::{self, cannot, signatures};

/// How much of a device without a signature must be zero for it to count as blank, in bytes.
pub(super) const BLANK_START: u64 = 1 << 20;

/// The host at one moment.
pub(super) struct Survey {
    /// The whole disks.
    pub(super) devices: Vec<Device>,
    users: Vec<User>,
    references: Vec<Reference>,
    roster: Roster,
}

/// A device that `torusctl disk` has formatted and put in `/etc/fstab`, with its mount point.
pub(super) enum Formatted {
    Mounted(PathBuf),
    Unmounted(PathBuf, Option<Identity>),
}

impl Survey {
    pub(super) fn take(roster: Roster) -> Result<Self, Failure> {
        let (devices, users, references) = (devices::all()?, users::all()?, boot::references()?);
        Ok(Self { devices, users, references, roster })
    }

    /// Whether a device may be formatted. One that cannot be examined may not.
    pub(super) fn examine(&self, device: &Device) -> Usability {
        if let Some(obstacle) = self.present_use(device) {
            return Usability::Refused(obstacle);
        }
        let decide = || {
            let mut parts = Vec::new();
            for part in device.tree() {
                parts.push(read(part)?);
            }
            let whole = device.whole(&self.devices).map(read).transpose()?;
            let is_zero = begins_blank(&device.path)?;
            Ok(verdict::of(&parts, whole.as_ref(), is_zero, &self.references, &self.roster))
        };
        decide().unwrap_or_else(|failure| Usability::Refused(Obstacle::Unknown(failure)))
    }

    /// `None` unless the device is one of those. A copy of one that is mounted is not.
    pub(super) fn formatted(&self, device: &Device) -> Result<Option<Formatted>, Failure> {
        let signatures = signatures::of(&device.path)?;
        let own = self.references.iter().find(|reference| {
            reference.point.as_deref().is_some_and(fstab::is_own)
                && reference.source.names(device, &signatures)
        });
        let Some(Reference { source, point: Some(point), mounted, .. }) = own else {
            return Ok(None);
        };
        if let Some(mounted) = mounted {
            let is_it = devices::number_at(mounted).as_ref() == Some(&device.number);
            return Ok(is_it.then(|| Formatted::Mounted(point.clone())));
        }
        if self.present_use(device).is_some() {
            return Ok(None);
        }
        if let Source::Uuid(uuid) = source {
            self.check_unique(device, uuid)?;
        }
        let identity = read(device)?.identities?.first().copied();
        Ok(Some(Formatted::Unmounted(point.clone(), identity)))
    }

    /// What uses the device at this moment. Nothing is read from it, so an idle drive does not spin up for this.
    fn present_use(&self, device: &Device) -> Option<Obstacle> {
        let mut obstacle = verdict::present_use(device, &self.devices, &self.users);
        if let Some(Obstacle::Mounted { point, tenant, .. }) = &mut obstacle {
            let dir = Path::new(point);
            let has_peer = directory::content(dir).is_ok_and(|content| content == Content::Peer);
            let identity = has_peer.then(|| Identity::in_dir(dir).unwrap_or_default());
            *tenant = identity.map(|identity| self.roster.tenant(identity, Some(dir)));
        }
        // This also finds mounts in other namespaces, and pools of ZFS (open(2), `O_EXCL`).
        let open =
            || File::options().read(true).custom_flags(OFlag::O_EXCL.bits()).open(&device.path);
        obstacle.or_else(|| match open() {
            Ok(_) => None,
            Err(error) if error.kind() == ErrorKind::ResourceBusy => Some(Obstacle::Busy),
            Err(error) => Some(Obstacle::Unknown(cannot("open", &device.path)(error))),
        })
    }

    /// Fails if another device has the same UUID. Only their owner knows which is the outdated copy.
    fn check_unique(&self, device: &Device, uuid: &str) -> Result<(), Failure> {
        // The paths of a multipath device and the members of a mirror show the UUID too, but have children.
        let all = self.devices.iter().flat_map(Device::tree);
        let ends = all.filter(|other| other.children.is_empty()).map(|other| &*other.path);
        let token = format!("--match-token=UUID={uuid}");
        let options = ["--cache-file=/dev/null", "--output=device", &token].map(Path::new);
        let found = system::output("blkid", options.into_iter().chain(ends))?.stdout;
        let found = String::from_utf8_lossy(&found);
        let Some(twin) = found.lines().find(|other| Path::new(other) != device.path) else {
            return Ok(());
        };
        let path = device.path.display();
        let why = format!("{path} and {twin} have the same UUID, so one is a copy of the other");
        Err(Failure::new(Code::Ambiguous, why)
            .with_hint("detach the copy, or erase it with 'wipefs --all'"))
    }
}

fn read(device: &Device) -> Result<Part<'_>, Failure> {
    let signatures = signatures::of(&device.path)?;
    let found = signatures.iter().map(|signature| files::identities(&device.path, &signature.kind));
    let identities = found.collect::<Result<Vec<_>, _>>().map(|found| found.concat());
    Ok(Part { device, signatures, identities })
}

fn begins_blank(device: &Path) -> Result<bool, Failure> {
    let mut start = Vec::new();
    let read = File::open(device).and_then(|file| file.take(BLANK_START).read_to_end(&mut start));
    read.map_err(cannot("read", device))?;
    Ok(start.iter().all(|byte| *byte == 0))
}
