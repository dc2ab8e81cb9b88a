//! Begins and ends the maintenance of single hosts.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use torus_metadata::Command;

use crate::Failure;
use crate::clock::now_ms;
use crate::cluster::Cluster;
use crate::metadata::{Daemon, Metadata};
use crate::peer_name::PeerName;
use crate::status::hosts::Hosts;

/// How long it lasts unless the user says so.
pub const DEFAULT_TIME: Duration = Duration::from_secs(3600);
const TIMES: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3600);

/// Puts a host in maintenance for `time` from now, also if it is already.
pub async fn begin(
    cluster: &Cluster,
    metadata: &Metadata,
    host: &PeerName,
    time: Duration,
) -> Result<(), Failure> {
    if !TIMES.contains(&time) {
        return Err(Failure::usage("maintenance can last from 1 second to 30 days"));
    }
    let until_ms = Some(now_ms() + time.as_secs() * 1000);
    for host in machine(metadata, host)? {
        cluster.execute(Command::SetMaintenance { host, until_ms }).await?;
    }
    Ok(())
}

/// Ends the maintenance of a host, or of all.
pub async fn end(
    cluster: &Cluster,
    metadata: &Metadata,
    host: Option<&PeerName>,
) -> Result<(), Failure> {
    let hosts = match host.map(|name| (name.to_string(), machine(metadata, name))) {
        None => metadata.maintenance.keys().cloned().collect(),
        // Its peers were removed meanwhile.
        Some((name, Err(_))) if metadata.maintenance.contains_key(&name) => [name].into(),
        Some((_, hosts)) => hosts?,
    };
    for host in hosts {
        cluster.execute(Command::SetMaintenance { host, until_ms: None }).await?;
    }
    Ok(())
}

/// The host with this name or this peer, and the other addresses of its machine.
fn machine(metadata: &Metadata, name: &PeerName) -> Result<BTreeSet<String>, Failure> {
    let daemons = metadata.find_all(std::slice::from_ref(name))?;
    let hosts = Hosts::of(metadata);
    let named = daemons.iter().filter_map(Daemon::host);
    Ok(named.flat_map(|host| hosts.machine(host)).map(str::to_owned).collect())
}
