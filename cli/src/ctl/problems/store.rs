//! Problems of the peers as stores of blocks, of the ring and of the volumes.

use std::collections::BTreeMap;

use torus_metadata::{Healing, Obstacle, Presence, heal};

use super::group::of_absent;
use super::logs::of_logs;
use super::{Code, Problem};
use crate::clock::span;
use crate::ctl::group::{Group, is_running};
use crate::ctl::metadata::Metadata;
use crate::ctl::overview::Store;
use crate::ctl::peers::Row;
use crate::ctl::report::{count, percent};
use crate::ctl::volumes::is_leftover;
use crate::size::Bytes;

/// A disk is slow if a flush takes this many times as long as on others, and at least this long.
const SLOW_FACTOR: u64 = 5;
const SLOW_MICROS: u64 = 20_000;

pub(super) fn of_store(group: &Group, store: &Store) -> Vec<Problem> {
    let mut problems: Vec<Problem> = of_ring(store).into_iter().collect();
    problems.extend(store.peers.peers.iter().filter_map(|row| of_peer(group, store, row)));
    if store.metadata.healing.is_in_maintenance {
        problems.push(Code::Maintenance.problem(
            "during maintenance, the blocks of absent peers are not copied: run 'torusctl cluster maintenance \
             off' when it is over",
        ));
    }
    problems.extend(of_logs(store));
    problems.extend(of_damage(store));
    problems.extend(of_slow_disks(&store.peers.peers));
    let (usable, provisioned) = (store.usable(), store.provisioned());
    if 0 < usable && usable < provisioned {
        problems.push(Code::Overprovisioned.problem(format!(
            "the volumes can grow to {}, and the peers have room for {}: add peers before they are full",
            Bytes(provisioned),
            Bytes(usable)
        )));
    }
    let leftovers = store.metadata.volumes.iter().filter(|volume| is_leftover(volume));
    problems.extend(leftovers.map(|volume| {
        let name = &volume.name;
        Code::ImportLeft.problem(format!(
            "volume {name} was left by an import that was killed: if no import is running, run \
             'torusctl volume delete {name}'"
        ))
    }));
    problems
}

fn of_ring(store: &Store) -> Option<Problem> {
    let ring = &store.metadata.ring;
    let (members, wanted) = (ring.members.len() as u64, u64::from(ring.replication));
    let rows = store.peers.peers.iter();
    let running = rows.filter(|row| row.member && is_running(&row.state)).count() as u64;
    // Writers continue with two copies of three, and one of two.
    let needed = wanted.div_ceil(2);
    let peers = count(members, "peer");
    if members == 0 {
        let task = "run 'torusctl peer add --all-peers'";
        Some(Code::NoStorage.problem(format!("no peer stores blocks: {task}")))
    } else if running < needed {
        Some(Code::PeersLost.problem(format!(
            "{running} of {peers} that store blocks are up, and volumes need {needed}: start the others"
        )))
    } else if members < wanted {
        Some(Code::TooFewPeers.problem(format!(
            "{wanted} copies of each block need {wanted} peers, but {peers} can store them: add peers, or \
             run 'torusctl ring set-replication {members}'"
        )))
    } else {
        None
    }
}

fn of_peer(group: &Group, store: &Store, row: &Row) -> Option<Problem> {
    if !row.is_up() {
        let mut problem = of_absent(group, &row.daemon, &row.state)?;
        problem.message.extend(outlook(&store.metadata, row));
        return Some(problem);
    }
    let name = format!("peer {}", row.daemon);
    if row.member {
        return of_fill(row, &name);
    }
    match row.used {
        // If the ring is empty, that is one problem for all of them.
        _ if !row.stores_blocks() || store.metadata.ring.members.is_empty() => None,
        Some(used @ 1..) => Some(Code::PeerDraining.problem(format!(
            "{name} is being drained: keep it running until its last {} have moved",
            Bytes(used)
        ))),
        _ => Some(Code::PeerUnused.problem(format!(
            "{name} stores no blocks: run 'torusctl peer add {}' to use it",
            row.daemon.handle()
        ))),
    }
}

/// Disks that take much longer than most others.
fn of_slow_disks(peers: &[Row]) -> Vec<Problem> {
    let time = |row: &Row| row.work.as_ref().map_or(0, |work| work.sync_micros);
    let mut times: Vec<u64> = peers.iter().map(time).filter(|time| *time > 0).collect();
    times.sort_unstable();
    let usual = times.get((times.len().saturating_sub(1)) / 2).copied().unwrap_or_default();
    let is_slow = |row: &&Row| time(row) >= SLOW_MICROS.max(SLOW_FACTOR * usual);
    let problem = |row: &Row| {
        Code::DiskSlow.problem(format!(
            "the disk of peer {} takes {} ms for a flush, and others {} ms: check it, and replace it if it is \
             failing",
            row.daemon,
            time(row) / 1000,
            usual.div_ceil(1000)
        ))
    };
    let slow = peers.iter().filter(|_| times.len() > 1).filter(is_slow);
    slow.map(problem).collect()
}

/// What happens to the blocks of an absent peer.
fn outlook(metadata: &Metadata, row: &Row) -> Option<String> {
    let peer = row.daemon.peer()?;
    let member = metadata.ring.members.iter().find(|member| member.peer == peer)?;
    let Presence::Absent { ms } = metadata.presence(peer) else { return None };
    let Healing { after_ms: Some(after_ms), is_in_maintenance: false, .. } = metadata.healing
    else {
        return None;
    };
    // As it will be when the time is over.
    let presence = |peer| match metadata.presence(peer) {
        Presence::Absent { ms } => Presence::Absent { ms: ms.max(after_ms) },
        present => present,
    };
    let outlook = match heal(&metadata.ring, presence, metadata.copies_max(), metadata.healing) {
        _ if member.is_away => "its blocks have other places until it returns".to_owned(),
        Ok(_) if ms < after_ms => {
            format!("otherwise its blocks are copied to other peers in {}", span(after_ms - ms))
        }
        Ok(_) => "its blocks are being copied to other peers".to_owned(),
        Err(Obstacle::ManyAbsent { absent, members }) => format!(
            "its blocks are not copied to others, because {absent} of {members} peers are absent"
        ),
        Err(Obstacle::TooFewPlaces { left, needed }) => format!(
            "its blocks cannot be copied, because {needed} copies need as many peers or zones, and {left} \
             are left"
        ),
    };
    Some(format!("; {outlook}"))
}

/// Whether a store takes no new data, as `torus_distributor::Usage` defines it.
pub(super) fn is_full(row: &Row) -> bool {
    let fill = row.size.zip(row.used).zip(row.reserve);
    fill.is_some_and(|((size, used), reserve)| size > 0 && size.saturating_sub(used) <= reserve)
}

/// A store that is full or nearly full.
pub(crate) fn of_fill(row: &Row, name: &str) -> Option<Problem> {
    let (used, size, reserve) = (row.used?, row.size?, row.reserve?);
    let (free, share) = (size.saturating_sub(used), percent(used, size));
    let more = "add peers, start it with a larger --size, or delete volumes and snapshots";
    if is_full(row) {
        Some(Code::PeerFull.problem(format!(
            "the store of {name} is full ({share:.0}%), and volumes that need it refuse writes: {more}"
        )))
    } else if size > 0 && free <= 2 * reserve {
        Some(Code::PeerNearlyFull.problem(format!(
            "the store of {name} is nearly full ({share:.0}%), and writes will soon be refused: {more}"
        )))
    } else {
        None
    }
}

/// Volumes that have lost data. Each peer names one of them.
fn of_damage(store: &Store) -> impl Iterator<Item = Problem> {
    let mut blocks = BTreeMap::new();
    for work in store.peers.peers.iter().filter_map(|row| row.work.as_ref()) {
        if let Some(volume) = work.damaged_volume {
            let most = blocks.entry(volume).or_insert(0);
            *most = work.damaged_blocks.max(*most);
        }
    }
    blocks.into_iter().map(|(volume, damaged)| {
        let known = store.metadata.volumes.iter().find(|known| known.id.get() == volume);
        let name = known.map_or_else(|| format!("number {volume}"), |known| known.name.clone());
        let which = known.map(|_| format!("; 'torusctl scrub --volume {name}' says which bytes"));
        Code::DataDamaged.problem(format!(
            "{} of volume {name} cannot be read, as no peer that is up has an intact copy: start peers \
             that are down, or restore the data from a backup{}",
            count(damaged, "block"),
            which.unwrap_or_default()
        ))
    })
}
