//! Where this daemon runs: its host and machine, its data directory, its device and the class of that.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use torus_base::{Backoff, retry};
use torus_blockstore::{DiskClass, PeerId};
use torus_client::address::Address;
use torus_host::mounts::Mount;
use torus_metadata::{Command, Error, MetadataService, Queries, Refusal, Site};

use crate::mounted::mount_of;

/// Random, and the same for all namespaces of a running kernel (random(4)), unless a container hides it, as
/// systemd-nspawn does. `/etc/machine-id` differs between all containers, and is the same on cloned hosts.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The pauses between attempts to record the site.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

/// The site of a daemon. `machine` is what the operator calls its machine.
pub(crate) fn find(address: &Address, machine: Option<&str>, data_dir: &Path) -> Site {
    // Terminals show these texts.
    let text = |path: &Path| path.to_string_lossy().replace(char::is_control, "?");
    let boot_id = || Some(fs::read_to_string(BOOT_ID).ok()?.trim().to_owned());
    let data_dir = data_dir.canonicalize().ok();
    let mount = data_dir.as_deref().and_then(mount_of);
    Site {
        class: mount.as_ref().and_then(kernel_directory).and_then(|it| class_at(&it)),
        machine: machine.map(str::to_owned).or_else(boot_id).unwrap_or_default(),
        device: mount.map(|it| text(&it.source)).unwrap_or_default(),
        data_dir: data_dir.as_deref().map(text).unwrap_or_default(),
        host_name: shown_name(address, &torus_host::name()),
    }
}

/// The first part of the host's name, if it says more than the address, and commands could not take it for something else.
fn shown_name(address: &Address, name: &str) -> Option<String> {
    let name = name.split('.').next()?;
    let is_word = name.starts_with(|it: char| it.is_ascii_alphabetic())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '-');
    let is_number = address.as_str().parse::<SocketAddr>().is_ok_and(|it| !it.ip().is_loopback());
    (is_number && is_word && name != "localhost").then(|| name.to_ascii_lowercase())
}

/// Where sysfs describes the block device of a file system. `None` if it has none, like ZFS and NFS.
fn kernel_directory(mount: &Mount) -> Option<PathBuf> {
    // The services and containers have no device files, so a name like /dev/mapper/data leads nowhere.
    let by_number = Path::new("/sys/dev/block").join(&mount.device_number).canonicalize();
    // Btrfs has a number of its own.
    let by_name = || {
        Path::new("/sys/class/block")
            .join(mount.source.strip_prefix("/dev").ok()?)
            .canonicalize()
            .ok()
    };
    by_number.ok().or_else(by_name)
}

/// By `queue/rotational` (Documentation/ABI/stable/sysfs-block of Linux). A partition is a directory of its disk.
fn class_at(directory: &Path) -> Option<DiskClass> {
    let read = |disk: &Path| fs::read_to_string(disk.join("queue/rotational")).ok();
    let flag = directory.ancestors().take(2).find_map(read)?;
    Some(DiskClass::of_disk(flag.trim() != "0"))
}

/// Records the site of a registered peer, each part as soon as all members have a version that knows it.
pub(crate) async fn record(metadata: Arc<dyn MetadataService>, peer: PeerId, site: Site) {
    // An older leader would drop the name, and report success.
    if site.host_name.is_some() && !keeps_all_of(&site, &*metadata).await {
        describe(&*metadata, peer, Site { host_name: None, ..site.clone() }).await;
        let mut pauses = RETRY;
        while !keeps_all_of(&site, &*metadata).await {
            sleep(pauses.pause()).await;
        }
    }
    describe(&*metadata, peer, site).await;
}

async fn keeps_all_of(site: &Site, metadata: &dyn MetadataService) -> bool {
    metadata.level().await.is_ok_and(|level| level >= site.level())
}

async fn describe(metadata: &dyn MetadataService, peer: PeerId, site: Site) {
    let describe = || metadata.execute(Command::DescribePeer { peer, site: site.clone() });
    let should_retry = |error: &Error| {
        tracing::debug!(%error, "cannot record where this peer runs yet");
        matches!(error, Error::Refused(Refusal::Level { .. }))
            || !matches!(error, Error::Refused(_))
    };
    if let Err(refusal) = retry(RETRY, describe, should_retry).await {
        tracing::warn!(%refusal, "cannot record the machine and the disk of this peer");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_that_is_known_by_a_number_reports_its_name() {
        let name = |address: &str, name| shown_name(&address.parse().unwrap(), name);
        assert_eq!(name("10.0.0.2", "Node2.example.org").as_deref(), Some("node2"));
        assert_eq!(name("[fd00::2]:40001", "node-2").as_deref(), Some("node-2"));
        for (address, own) in [("node2", "node2"), ("127.0.0.1", "node2"), ("10.0.0.2", "7")] {
            assert_eq!(name(address, own), None);
        }
    }

    #[test]
    fn a_partition_has_the_class_of_its_disk() {
        let root = tempfile::tempdir().unwrap();
        for (disk, flag) in [("sda", "1\n"), ("nvme0n1", "0\n")] {
            fs::create_dir_all(root.path().join(disk).join("queue")).unwrap();
            fs::write(root.path().join(disk).join("queue/rotational"), flag).unwrap();
        }
        let class = |device| class_at(&root.path().join(device)).map(|class| class.to_string());
        let found = ["sda", "sda/sda1", "nvme0n1/nvme0n1p2", "other"].map(class);
        assert_eq!(
            found.each_ref().map(Option::as_deref),
            [Some("hdd"), Some("hdd"), Some("ssd"), None]
        );
    }
}
