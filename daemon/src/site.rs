//! Where this daemon runs: its machine, its data directory and its device.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use torus_base::{Backoff, retry};
use torus_blockstore::PeerId;
use torus_metadata::{Command, Error, MetadataService, Refusal, Site};

use crate::mounted::device_of;

/// Random, and the same for all namespaces of a running kernel (random(4)), unless a container hides it, as
/// systemd-nspawn does. `/etc/machine-id` differs between all containers, and is the same on cloned hosts.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The pauses between attempts to record the site.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

/// The site of a daemon. `machine` is what the operator calls its machine.
pub(crate) fn find(machine: Option<&str>, data_dir: &Path) -> Site {
    // Terminals show these texts.
    let text = |path: &Path| path.to_string_lossy().replace(char::is_control, "?");
    let boot_id = || Some(fs::read_to_string(BOOT_ID).ok()?.trim().to_owned());
    let data_dir = data_dir.canonicalize().ok();
    Site {
        machine: machine.map(str::to_owned).or_else(boot_id).unwrap_or_default(),
        device: data_dir.as_deref().and_then(device_of).as_deref().map(text).unwrap_or_default(),
        data_dir: data_dir.as_deref().map(text).unwrap_or_default(),
    }
}

/// Records the site of a registered peer, as soon as all members have a version that knows sites.
pub(crate) async fn record(metadata: Arc<dyn MetadataService>, peer: PeerId, site: Site) {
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
