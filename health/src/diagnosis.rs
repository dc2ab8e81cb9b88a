//! Names the disks, hosts and paths that are sick. Pure.
//!
//! Daemons time their own disks and probe the paths between hosts. Clients only know which peer delays them, so their
//! complaints are attributed to the faults that the daemons have found. If the disk is fast, the network is the cause.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use torus_blockstore::{Complaint, PeerId, VolumeId, slow};
use torus_metadata_core::{HealthReports, LinkState, Path, Peer};

/// Shorter faults are ignored, because a restart can cause them.
const LASTING_MS: u64 = 10_000;
/// How long a complaint must last to be reported. By then, a slow disk shows in its own latencies.
const UNEXPLAINED_MS: u64 = 35_000;

/// A peer and the latencies of its disk in microseconds; 0 if unknown.
#[derive(Clone, Copy, Debug)]
pub struct DiskStats<'a> {
    pub peer: &'a Peer,
    pub recent_sync_micros: u64,
    /// The sync and read latencies, without brief spikes and without the time that large transfers explain.
    pub sync_micros: u64,
    pub read_micros: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    pub peers: BTreeMap<PeerId, DiskFault>,
    pub paths: Vec<BadPaths>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskFault {
    SlowSyncs(SlowDisk),
    SlowReads(SlowDisk),
    /// Clients avoid the peer because its recent syncs were slow, although its disk is healthy now.
    Busy,
    /// The clients of these volumes complain about the peer, and no other fault explains it.
    Shunned(Complaint, BTreeSet<VolumeId>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowDisk {
    pub micros: u64,
    pub usual_micros: u64,
}

/// The paths from one host to others that have the same fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadPaths {
    pub host: String,
    pub others: BTreeSet<String>,
    pub worst: Path,
}

impl BadPaths {
    /// The hosts that may cause the fault. For a single path, these are both ends.
    pub fn suspects(&self) -> impl Iterator<Item = &String> {
        [&self.host].into_iter().chain(self.others.iter().filter(|_| self.others.len() == 1))
    }
}

pub fn diagnose(disks: &[DiskStats<'_>], symptoms: &HealthReports) -> Diagnosis {
    let paths = bad_paths(disks.iter().map(|it| it.peer), symptoms, LASTING_MS);
    let [syncs, reads, recent] = [
        slow_disks(
            disks,
            |it| (it.sync_micros, it.sync_micros.max(it.recent_sync_micros)),
            micros(slow::TOLERATED),
        ),
        slow_disks(disks, |it| (it.read_micros, it.read_micros), micros(slow::TOLERATED_READ)),
        slow_disks(
            disks,
            |it| (it.recent_sync_micros, it.recent_sync_micros),
            micros(slow::TOLERATED),
        ),
    ];
    let fault = |peer: &Peer| {
        let is_explained = || paths.iter().flat_map(BadPaths::suspects).any(|it| it == peer.host());
        match (syncs.get(&peer.id), reads.get(&peer.id)) {
            (Some(disk), _) => Some(DiskFault::SlowSyncs(*disk)),
            (_, Some(disk)) => Some(DiskFault::SlowReads(*disk)),
            _ => match worst_complaint(peer.id, symptoms).filter(|_| !is_explained())? {
                (Complaint::Slow | Complaint::OnProbation, _) if recent.contains_key(&peer.id) => {
                    Some(DiskFault::Busy)
                }
                (complaint, volumes) => Some(DiskFault::Shunned(complaint, volumes)),
            },
        }
    };
    let peers = disks.iter().filter_map(|it| Some((it.peer.id, fault(it.peer)?))).collect();
    Diagnosis { peers, paths }
}

/// Finds the slow disks. `time` returns a lower and an upper bound of a disk's latency. The lower bound of each disk is
/// compared with the median upper bound of its class.
fn slow_disks(
    disks: &[DiskStats<'_>],
    time: fn(&DiskStats<'_>) -> (u64, u64),
    least_micros: u64,
) -> BTreeMap<PeerId, SlowDisk> {
    let mut classes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for disk in disks.iter().filter(|it| time(it).0 > 0) {
        classes.entry(disk.peer.class()).or_default().push((time(disk), disk.peer.id));
    }
    let slow = classes.into_values().flat_map(|mut disks| {
        disks.sort_unstable_by_key(|((_, most), _)| *most);
        let ((_, usual_micros), _) = disks[(disks.len() - 1) / 2];
        disks.retain(|((micros, _), _)| {
            *micros >= least_micros.max(u64::from(slow::FACTOR) * usual_micros)
        });
        disks.into_iter().map(move |((micros, _), peer)| (peer, SlowDisk { micros, usual_micros }))
    });
    slow.collect()
}

fn worst_complaint(
    peer: PeerId,
    symptoms: &HealthReports,
) -> Option<(Complaint, BTreeSet<VolumeId>)> {
    let lasting = symptoms.complaints.iter().filter(|it| {
        let least =
            if it.complaint == Complaint::Unreachable { LASTING_MS } else { UNEXPLAINED_MS };
        it.peer == peer && it.lasting_ms >= least
    });
    let worst = lasting.clone().map(|it| it.complaint).min()?;
    Some((worst, lasting.filter(|it| it.complaint == worst).map(|it| it.volume).collect()))
}

/// Groups the paths that have been bad for `least_ms` by the hosts that most of them have in common.
pub fn bad_paths<'a>(
    peers: impl Iterator<Item = &'a Peer>,
    symptoms: &HealthReports,
    least_ms: u64,
) -> Vec<BadPaths> {
    let hosts: BTreeMap<_, _> = peers.map(|it| (it.id, it.host())).collect();
    let mut groups: BTreeMap<(LinkState, &str), BTreeMap<&str, Path>> = BTreeMap::new();
    for (from, path) in &symptoms.paths {
        if path.passage != LinkState::Clear
            && path.lasting_ms >= least_ms
            && let Some((&from, &to)) = hosts.get(from).zip(hosts.get(&path.to))
        {
            groups.entry((path.passage, from)).or_default().insert(to, *path);
            groups.entry((path.passage, to)).or_default().insert(from, *path);
        }
    }
    let mut found = Vec::new();
    while let Some((&(passage, host), paths)) = groups.iter().rev().max_by_key(|(_, it)| it.len())
        && let Some(&worst) = paths.values().max_by_key(|it| it.loss_permille)
    {
        let others = paths.keys().map(|it| (*it).to_owned()).collect();
        found.push(BadPaths { host: host.to_owned(), others, worst });
        groups.remove(&(passage, host));
        groups
            .iter_mut()
            .filter(|(key, _)| key.0 == passage)
            .for_each(|(_, it)| _ = it.remove(host));
    }
    found
}

/// The peers whose counts of copies are too low. Peers on an isolated host see only the copies of that host. A peer
/// that clients avoid still has blocks that the others have deleted.
pub fn miscounting(peers: &[Peer], symptoms: &HealthReports) -> BTreeSet<PeerId> {
    let is_cut_off = |prober: &&Peer| {
        let paths = || symptoms.paths.iter().filter(|(from, _)| *from == prober.id);
        paths().next().is_some() && paths().all(|(_, it)| it.passage == LinkState::Down)
    };
    let hosts: BTreeSet<_> = peers.iter().filter(is_cut_off).map(Peer::host).collect();
    let cut_off = peers.iter().filter(|it| hosts.contains(it.host())).map(|it| it.id);
    let avoided =
        peers.iter().filter(|peer| symptoms.complaints.iter().any(|it| it.peer == peer.id));
    // If clients avoid several hosts, the fault is more likely on the side of the clients.
    let is_one_host = BTreeSet::from_iter(avoided.clone().map(Peer::host)).len() == 1;
    cut_off.chain(avoided.filter(|_| is_one_host).map(|it| it.id)).collect()
}

fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}
