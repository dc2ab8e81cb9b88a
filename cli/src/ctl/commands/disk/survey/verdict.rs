//! Decides whether a device may be formatted, from what the survey has found.
//!
//! Whatever concerns a partition also concerns its disk, and the other way round.

use torus_client::Failure;
use torus_client::size::Bytes;

use super::boot::Reference;
use super::obstacle::{Obstacle, SIZE_MIN};
use super::users::User;
use crate::ctl::commands::disk::devices::{self, Device};
use crate::ctl::commands::disk::tenant::{Identity, Roster, Tenant};
use crate::system::signatures::Signature;

#[derive(Debug)]
pub(crate) enum Usability {
    /// `content` is what only `--wipe` erases, in words.
    Unused {
        content: Vec<String>,
    },
    Refused(Obstacle),
}

/// What is on a disk or a partition.
pub(super) struct Part<'a> {
    pub(super) device: &'a Device,
    pub(super) signatures: Vec<Signature>,
    /// Those of the data directories in its file system.
    pub(super) identities: Result<Vec<Identity>, Failure>,
}

/// What uses a device at this moment. `all` are the whole disks of the host.
pub(super) fn present_use(device: &Device, all: &[Device], users: &[User]) -> Option<Obstacle> {
    if devices::below(all, &device.number).any(|disk| disk.is_of("nbd")) {
        return Some(Obstacle::OnNbd);
    }
    direct_use(device, all, users).or_else(|| {
        let drive = device.whole(all).unwrap_or(device);
        let mut paths = all.iter().filter(|other| other.is_path_to(drive));
        let used = paths.find(|other| direct_use(other, all, users).is_some())?;
        Some(Obstacle::OtherPath(used.path.clone()))
    })
}

fn direct_use(device: &Device, all: &[Device], users: &[User]) -> Option<Obstacle> {
    let tree = device.tree();
    let mounted = tree.iter().find_map(|part| {
        let point = part.mountpoint.clone()?;
        Some(Obstacle::Mounted { part: part.path.clone(), point, tenant: None })
    });
    let upper = tree.iter().skip(1).find(|upper| !upper.is_partition());
    let below = upper.map(|it| Obstacle::Below { upper: it.path.clone(), kind: it.kind.clone() });
    let open = tree.iter().copied().chain(device.whole(all)).find_map(|part| {
        let user = users.iter().find(|user| user.number == part.number)?;
        Some(Obstacle::Open { part: part.path.clone(), holder: user.holder.clone() })
    });
    mounted.or(below).or(open)
}

/// The verdict on a device that nothing uses at this moment. `parts` are the device and its partitions, and `whole` is the
/// disk that it is a partition of. `is_zero`: its first MiB is.
pub(super) fn of(
    parts: &[Part],
    whole: Option<&Part>,
    is_zero: bool,
    references: &[Reference],
    roster: &Roster,
) -> Usability {
    let concerned = || parts.iter().chain(whole);
    let obstacle = (concerned().find_map(Part::membership))
        .or_else(|| concerned().find_map(|part| part.peer(roster)))
        .or_else(|| unfitness(parts.first()?.device))
        .or_else(|| concerned().find_map(|part| part.need(references)))
        .or_else(|| concerned().find_map(Part::doubt));
    if let Some(obstacle) = obstacle {
        return Usability::Refused(obstacle);
    }
    let mut content = Vec::new();
    for (index, part) in parts.iter().enumerate() {
        let tenants = part.tenants(roster).map(|tenant| tenant.to_string());
        let found = part.signatures.iter().map(Signature::to_string).chain(tenants);
        if index == 0 {
            content.extend(found);
        } else {
            let found: String = found.map(|thing| format!(" with {thing}")).collect();
            let (path, size) = (part.device.path.display(), Bytes(part.device.size));
            content.push(format!("the partition {path} of {size}{found}"));
        }
    }
    // Plain dm-crypt and some databases have no signature.
    if content.is_empty() && !is_zero {
        content.push("data of an unknown kind".to_owned());
    }
    Usability::Unused { content }
}

/// Why a device is of no use, whatever is on it.
pub(crate) fn unfitness(device: &Device) -> Option<Obstacle> {
    if device.is_read_only {
        return Some(Obstacle::ReadOnly);
    }
    (device.size < SIZE_MIN.0).then_some(Obstacle::TooSmall(Bytes(device.size)))
}

impl Part<'_> {
    fn membership(&self) -> Option<Obstacle> {
        self.signatures.iter().find_map(|signature| {
            let (part, membership) = (self.device.path.clone(), signature.membership()?);
            Some(Obstacle::Member { part, signature: signature.to_string(), membership })
        })
    }

    fn peer(&self, roster: &Roster) -> Option<Obstacle> {
        let tenant = self.tenants(roster).find(|tenant| !tenant.has_left())?;
        Some(Obstacle::Peer { part: self.device.path.clone(), tenant })
    }

    fn need(&self, references: &[Reference]) -> Option<Obstacle> {
        let names_it =
            |reference: &&Reference| reference.source.names(self.device, &self.signatures);
        let reference = Box::new(references.iter().find(names_it)?.clone());
        Some(Obstacle::Needed { part: self.device.path.clone(), reference })
    }

    fn doubt(&self) -> Option<Obstacle> {
        let reason = self.identities.as_ref().err()?.line();
        Some(Obstacle::Unreadable { part: self.device.path.clone(), reason })
    }

    fn tenants(&self, roster: &Roster) -> impl Iterator<Item = Tenant> {
        self.identities.iter().flatten().map(|identity| roster.tenant(*identity, None))
    }
}

#[cfg(test)]
mod tests;
