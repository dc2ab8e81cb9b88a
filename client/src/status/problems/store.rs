//! Problems of the peers as stores of blocks, of the ring and of the volumes.

use torus_health::VolumeHealth;
use torus_metadata::Volume;

use super::logs::of_logs;
use super::room::of_sizes;
use super::{Problem, ProblemCode, absent, sickness};
use crate::peers::rings::too_small;
use crate::size::Bytes;
use crate::status::group::Group;
use crate::status::hosts::Hosts;
use crate::status::overview::Store;
use crate::status::peers::Row;
use crate::text::{count, percent};
use crate::volumes::lineage::is_leftover;

pub(super) fn of_store(
    group: &Group,
    store: &Store,
    verdicts: &[(&Volume, VolumeHealth)],
) -> Vec<Problem> {
    let mut problems: Vec<Problem> = of_ring(store).into_iter().collect();
    problems.extend(absent::of_peers(group, store, verdicts));
    problems.extend(store.peers.peers.iter().filter(|row| row.is_up()).filter_map(|row| {
        Some(of_peer(store, row)?.about(row.daemon.handle()).caused_by(&row.host))
    }));
    if store.metadata.healing.is_in_maintenance {
        problems.push(ProblemCode::Maintenance.problem(
            "during maintenance, the blocks of absent disks are not copied: run 'torusctl cluster \
             maintenance off' when it is over",
        ));
    }
    problems.extend(of_logs(store, verdicts));
    problems.extend(of_restored_metadata(store));
    let sick = sickness::of_sickness(store);
    // A peer that answers small packets is running, so starting it would not help.
    let is_running = |hosts: &[String]| {
        sick.iter().any(|it| it.code == ProblemCode::PacketsTooLarge && it.hosts == hosts)
    };
    problems.retain(|it| it.code != ProblemCode::PeerDown || !is_running(&it.hosts));
    problems.extend(sick);
    problems.extend(of_sizes(&store.metadata));
    let leftovers = store.metadata.volumes.iter().filter(|volume| is_leftover(volume));
    problems.extend(leftovers.map(|volume| {
        let name = &volume.name;
        ProblemCode::ImportLeft.problem(format!(
            "volume {name} was left by an import that was killed: if no import is running, run \
             'torusctl volume delete {name}'"
        ))
    }));
    problems
}

/// The peers check each volume within seconds, and go on only while something is missing.
fn of_restored_metadata(store: &Store) -> Option<Problem> {
    let volumes = store.metadata.volumes.iter().filter(|it| it.compaction.lost_after.is_some());
    let names: Vec<_> = volumes.map(|volume| &*volume.name).collect();
    (!names.is_empty()).then(|| {
        ProblemCode::BlocksNotFound.problem(format!(
            "since the metadata was restored, the disks have not found all blocks of these \
             volumes and their snapshots: {}: join all disks; if this persists, copy what can \
             still be read; 'torusctl metadata forget-lost' ends the search, and destroys the \
             volumes that were created after the backup",
            names.join(", ")
        ))
    })
}

fn of_ring(store: &Store) -> Option<Problem> {
    let ring = &store.metadata.ring;
    let (members, wanted) = (ring.members.len() as u64, u64::from(ring.replication));
    if members == 0 {
        let task = "run 'torusctl peer add --all-peers'";
        return Some(ProblemCode::NoStorage.problem(format!("no disk stores blocks: {task}")));
    }
    let more = if Hosts::of(&store.metadata).storing().len() > 1 { "hosts" } else { "disks" };
    (members < wanted && too_small(ring).is_none()).then(|| ProblemCode::TooFewPeers.problem(format!(
            "{wanted} copies of each block need {wanted} disks, but {} can store them: add {more}, or \
             run 'torusctl cluster set copies {members}'",
            count(members, "disk")
        )))
}

/// The problem of a peer that is up.
fn of_peer(store: &Store, row: &Row) -> Option<Problem> {
    let name = format!("disk {}", row.daemon);
    if row.member {
        // That of a cold class is no danger to writes, and has a problem of its own.
        let (class, volumes) =
            (row.class.as_ref().and_then(|it| it.parse().ok()), &store.metadata.volumes);
        let is_cold =
            class.is_some() && volumes.iter().any(|it| it.classes.cold() == class.as_ref());
        let is_written =
            || volumes.iter().any(|it| it.layout(&store.metadata.ring).admits(class.as_ref()));
        return of_fill(row, &name).filter(|_| !is_cold || is_written());
    }
    let handle = store.metadata.name_in_commands(&row.daemon);
    let is_awaited = |other: &Row| other.member && !other.state.is_running();
    let delay = match store.peers.peers.iter().any(is_awaited) {
        true => ", which waits for the disks that are down",
        false => "",
    };
    match row.used {
        // If the ring is empty, that is one problem for all of them.
        _ if !row.stores_blocks() || store.metadata.ring.members.is_empty() => None,
        Some(used @ 1..) => Some(ProblemCode::PeerDraining.problem(format!(
            "{name} is being drained: keep it running until its last {} have moved{delay}, or undo \
             that with 'torusctl peer add {handle}'",
            Bytes(used)
        ))),
        _ => Some(ProblemCode::PeerUnused.problem(format!(
            "{name} stores no blocks: run 'torusctl peer add {handle}' to use it"
        ))),
    }
}

/// A store that is full or nearly full.
pub fn of_fill(row: &Row, name: &str) -> Option<Problem> {
    let share = percent(row.used?, row.size?);
    let more =
        "add a disk to its host, start it with a larger --size, or delete volumes and snapshots";
    if row.is_full() {
        Some(
            ProblemCode::PeerFull
                .problem(format!("{name} is full ({share:.0}%), so it takes no new data: {more}")),
        )
    } else if row.is_nearly_full() {
        Some(ProblemCode::PeerNearlyFull.problem(format!(
            "{name} is nearly full ({share:.0}%), and will soon take no new data: {more}"
        )))
    } else {
        None
    }
}
