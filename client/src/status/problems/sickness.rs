//! Disks and links that work, but badly.

use torus_blockstore::Complaint;
use torus_health::{BadPaths, DiskFault, SlowDisk};
use torus_metadata::{FaultLog, LinkState, Peer, Volume};

use super::classes::names;
use super::{Problem, ProblemCode};
use crate::metadata::Daemon;
use crate::status::overview::Store;
use crate::status::peers::Row;
use crate::text::some_names;

pub(super) fn of_sickness(store: &Store) -> Vec<Problem> {
    let found = store.diagnosis();
    let peers = store.metadata.peers.iter();
    let of_peers = peers.filter_map(|peer| Some(of_peer(store, peer, found.peers.get(&peer.id)?)));
    let failing = store.peers.peers.iter().filter_map(|row| of_faults(store, row));
    failing.chain(of_peers).chain(found.paths.iter().filter_map(of_paths)).collect()
}

/// A disk that is not in the ring endangers no data for long.
fn of_faults(store: &Store, row: &Row) -> Option<Problem> {
    let faults = Some(&row.faults).filter(|it| it.is_failing && row.member)?;
    let (daemon, handle) = (&row.daemon, store.metadata.name_in_commands(&row.daemon));
    let disk = row.disk().map(|disk| format!(" with {disk}")).unwrap_or_default();
    let problem = ProblemCode::DiskFailing.problem(format!(
        "disk {daemon}{disk} is failing ({} in the last {} days): replace it with 'torusctl \
         disk replace' on its host, or with 'torusctl peer replace {handle} NEW'; if the cause was a cable or \
         the like, run 'torusctl peer clear-faults {handle}'",
        faults.line().unwrap_or("no new faults".to_owned()),
        FaultLog::DAYS
    ));
    // Receivers are told again each time that the number doubles.
    Some(problem.about(daemon.handle()).with_extent(1 << faults.damaged_copies.max(1).ilog2()))
}

fn of_peer(store: &Store, peer: &Peer, fault: &DiskFault) -> Problem {
    let daemon = Daemon::from(peer);
    let slow = |what, SlowDisk { micros, usual_micros }| {
        let (ms, usual) = (micros / 1000, usual_micros.div_ceil(1000));
        ProblemCode::DiskSlow.problem(format!(
            "disk {daemon} takes {ms} ms for a {what}, and others {usual} ms: check \
             it, and replace it if it is failing"
        ))
    };
    let problem = match fault {
        DiskFault::SlowSyncs(disk) => slow("flush", *disk),
        DiskFault::SlowReads(disk) => slow("read", *disk),
        DiskFault::Busy => ProblemCode::DiskBusy.problem(format!(
            "disk {daemon} is much busier than others or was slow just now, so clients \
             avoid it: if this persists, find the busy volume with 'torusctl top', and limit it"
        )),
        DiskFault::Shunned(complaint, volumes) => {
            let volumes = store.metadata.volumes.iter().filter(|it| volumes.contains(&it.id));
            let names = names(volumes.clone());
            let problem = match complaint {
                Complaint::Unreachable => ProblemCode::PathDown.problem(format!(
                    "the clients of {names} cannot reach disk {daemon}, which is running: check \
                     the network and the firewalls between them"
                )),
                Complaint::Slow => ProblemCode::NetworkSlow.problem(format!(
                    "disk {daemon} answers the clients of {names} much later than others, although \
                     the device is quick: check its network link and the load on its host"
                )),
                Complaint::OnProbation => ProblemCode::PeerFlapping.problem(format!(
                    "disk {daemon} has held up the clients of {names} several times, so they \
                     avoid it for up to ten minutes: check its link and the device"
                )),
            };
            problem.affecting(volumes.map(|it| &it.name))
        }
    };
    problem.about(daemon.handle()).caused_by([peer.host()])
}

pub fn of_paths(paths @ BadPaths { host, others, worst }: &BadPaths) -> Option<Problem> {
    let (code, fault, task) = match worst.passage {
        LinkState::Clear => return None,
        LinkState::Lossy => (
            ProblemCode::NetworkSlow,
            format!("loses {:.1}% of its packets", f64::from(worst.loss_permille) / 10.0),
            "check the cables and the switch ports",
        ),
        LinkState::Narrow => (
            ProblemCode::PacketsTooLarge,
            format!("drops full-sized packets, and passes those of {} bytes", worst.packet_bytes),
            "set the same MTU on all hosts and switch ports",
        ),
        LinkState::Flapping => (
            ProblemCode::PeerFlapping,
            "keeps failing and returning".to_owned(),
            "check the cables and the switch ports",
        ),
        LinkState::Down => (
            ProblemCode::PathDown,
            "is down, although the hosts are running".to_owned(),
            "check the routes and the firewalls",
        ),
    };
    let to = match others.first().filter(|_| others.len() == 1) {
        Some(other) => format!("host {other}"),
        None => format!("{} other hosts", others.len()),
    };
    let problem = code.problem(format!("the network between host {host} and {to} {fault}: {task}"));
    Some(problem.about(format!("host {host}")).caused_by(paths.suspects()))
}

/// The running peers that the clients of these volumes avoid or cannot reach, such as `peer 2 (h2:40000)`.
pub(super) fn shunned_by(store: &Store, volumes: &[&Volume]) -> Option<String> {
    let mut complaints = store.symptoms.complaints.clone();
    complaints
        .retain(|it| it.lasting_ms > 0 && volumes.iter().any(|volume| volume.id == it.volume));
    let peers =
        store.metadata.peers.iter().filter(|peer| complaints.iter().any(|it| it.peer == peer.id));
    let peers: Vec<_> = peers.map(|peer| format!("disk {}", Daemon::from(peer))).collect();
    (!peers.is_empty()).then(|| some_names(peers.iter().map(String::as_str)))
}
