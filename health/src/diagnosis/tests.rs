//! Four hosts with a peer each. The disk and the complaints are those of peer 3.

use torus_metadata_core::LastingComplaint;

use super::*;

const QUICK: [u64; 3] = [2, 2, 1];

fn id(number: u8) -> PeerId {
    PeerId::decode([number; 16])
}

fn peers() -> [Peer; 4] {
    [1, 2, 3, 4].map(|it| Peer::new(id(it), format!("h{it}:1"), String::new(), 9))
}

fn path(to: u8, passage: LinkState) -> Path {
    Path {
        to: id(to),
        passage,
        lasting_ms: LASTING_MS,
        round_trip_micros: 1,
        loss_permille: 50,
        packet_bytes: 1500,
    }
}

/// `disk`: the milliseconds of recent syncs, of syncs and of reads. `slow_for`: the seconds of a complaint.
fn found(disk: [u64; 3], slow_for: u64, lossy: &[(u8, u8)]) -> String {
    let peers = peers();
    let disks = peers.each_ref().map(|peer| {
        let millis = if peer.id == id(3) { disk } else { QUICK };
        let [recent_sync_micros, sync_micros, read_micros] = millis.map(|it| it * 1000);
        DiskStats { peer, recent_sync_micros, sync_micros, read_micros }
    });
    let complaint = LastingComplaint {
        volume: VolumeId::new(1).unwrap(),
        peer: id(3),
        complaint: Complaint::Slow,
        lasting_ms: slow_for * 1000,
    };
    let paths = lossy.iter().map(|(from, to)| (id(*from), path(*to, LinkState::Lossy))).collect();
    let diagnosis = diagnose(
        &disks,
        &HealthReports { paths, complaints: vec![complaint], wrong_clocks: Vec::new() },
    );
    assert!(diagnosis.peers.keys().all(|peer| *peer == id(3)));
    let ailments = diagnosis.peers.values().map(|it| match it {
        DiskFault::SlowSyncs(_) => "syncs",
        DiskFault::SlowReads(_) => "reads",
        DiskFault::Busy => "busy",
        DiskFault::Shunned(..) => "network",
    });
    let hosts = diagnosis.paths.iter().flat_map(BadPaths::suspects).map(String::as_str);
    ailments.chain(hosts).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_disk_is_named_by_its_own_times() {
    assert_eq!(found([500, 500, 1], 60, &[]), "syncs");
    assert_eq!(found([2, 2, 500], 0, &[]), "reads");
    assert_eq!(found([500, 19, 30], 0, &[]), "");
}

#[test]
fn a_complaint_is_put_down_to_its_cause() {
    assert_eq!(found(QUICK, 20, &[]), "");
    assert_eq!(found(QUICK, 60, &[]), "network");
    assert_eq!(found([500, 2, 1], 60, &[]), "busy");
    assert_eq!(found(QUICK, 60, &[(1, 3), (3, 2)]), "h3");
}

#[test]
fn a_single_bad_path_names_both_ends() {
    assert_eq!(found(QUICK, 0, &[(1, 2), (2, 1)]), "h1 h2");
    assert_eq!(found(QUICK, 0, &[(1, 2), (1, 4), (2, 4), (3, 4)]), "h4 h1 h2");
}

#[test]
fn a_peer_miscounts_only_if_it_has_no_detour() {
    use LinkState::{Clear, Down};
    let paths = [(1, 2, Down), (1, 3, Down), (2, 1, Down), (2, 3, Clear)];
    let paths = paths.map(|(from, to, passage)| (id(from), path(to, passage))).into();
    assert_eq!(
        miscounting(&peers(), &HealthReports { paths, ..HealthReports::default() }),
        [id(1)].into()
    );
}
