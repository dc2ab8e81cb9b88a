//! The signatures on a device, and which of them say that it is part of something larger.

use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::Deserialize;
use torus_client::Failure;

use super::{cannot, run};

/// Where Btrfs has `num_devices`: its superblock is at 64 KiB (`struct btrfs_super_block` in linux/btrfs_tree.h).
const BTRFS_DEVICES_AT: u64 = 0x1_0088;

/// What wipefs(8) has found. The names of the kinds are those of libblkid's `superblocks`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Signature {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) uuid: Option<String>,
    pub(crate) label: Option<String>,
    /// Such as `filesystem` or `raid`.
    pub(crate) usage: Option<String>,
    /// Whether it is a Btrfs that has further devices.
    #[serde(skip)]
    pub(crate) is_spread: bool,
}

/// What a device is part of. Nothing on this host shows whether that is still wanted: it may be stopped, or run elsewhere.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Membership {
    pub(crate) role: &'static str,
    /// The command that releases the device, with `DEVICE` in place of its name.
    pub(crate) release: &'static str,
}

/// They are read from the device: what udev remembers may be outdated.
pub(crate) fn of(device: &Path) -> Result<Vec<Signature>, Failure> {
    #[derive(Deserialize)]
    struct Found {
        signatures: Vec<Signature>,
    }
    let options = ["--json", "--output=TYPE,UUID,LABEL,USAGE"].map(Path::new);
    let json = run("wipefs", options.into_iter().chain([device]))?;
    // Before util-linux 2.37, an empty table is no text at all.
    if json.trim().is_empty() {
        return Ok(Vec::new());
    }
    let mut signatures = serde_json::from_str::<Found>(&json)?.signatures;
    // Some formats repeat theirs.
    signatures.dedup();
    for btrfs in signatures.iter_mut().filter(|signature| signature.kind == "btrfs") {
        let mut count = [0; 8];
        let read =
            File::open(device).and_then(|file| file.read_exact_at(&mut count, BTRFS_DEVICES_AT));
        read.map_err(cannot("read", device))?;
        btrfs.is_spread = u64::from_le_bytes(count) > 1;
    }
    Ok(signatures)
}

impl Signature {
    pub(crate) fn membership(&self) -> Option<Membership> {
        const WIPEFS: &str = "'wipefs --all DEVICE'";
        let (role, release) = match self.kind.as_str() {
            "LVM2_member" | "LVM1_member" => (
                "a physical volume of LVM",
                "'vgreduce GROUP DEVICE' and 'pvremove DEVICE'; 'pvs DEVICE' shows its group",
            ),
            "linux_raid_member" | "isw_raid_member" | "ddf_raid_member" => {
                ("a member of a RAID", "'mdadm --zero-superblock DEVICE'")
            }
            "zfs_member" => ("a member of a ZFS pool", "'zpool labelclear DEVICE'"),
            "ceph_bluestore" => ("an OSD of Ceph", "'ceph-volume lvm zap DEVICE'"),
            "drbd" => ("the disk of a DRBD resource", "'drbdadm wipe-md RESOURCE'"),
            "btrfs" if self.is_spread => (
                "one of several devices of a Btrfs",
                "'btrfs device remove', or 'wipefs --all DEVICE' if all of them may go",
            ),
            "bcache" | "bcachefs" | "mpool" | "vdo" | "DM_integrity" | "DM_snapshot_cow"
            | "DM_verity_hash" => ("a part of a stacked device", WIPEFS),
            "jbd" | "xfs_external_log" => ("the journal of another device", WIPEFS),
            "gfs2" | "ocfs2" | "oracleasm" | "VMFS" => ("storage that hosts share", WIPEFS),
            _ if self.usage.as_deref() == Some("raid") => ("a member of a RAID or a pool", WIPEFS),
            _ => return None,
        };
        Some(Membership { role, release })
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a signature of {}", self.kind)?;
        self.label.as_ref().map_or(Ok(()), |label| write!(f, " named {label:?}"))
    }
}
