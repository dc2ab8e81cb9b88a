//! The state of one volume, after what has happened since its census.

use torus_blockstore::{BlockIndex, BlockSpec, Epoch, INodeIndex, VolumeId};
use torus_metadata_core::{
    Findings, Head, LogPosition, Loss, Peer, Revision, Ring, RingKind, RingMember, RingVersion,
    SessionId, StoreReport,
};
use uuid::Uuid;

use super::*;

pub(crate) fn id(number: u128) -> PeerId {
    PeerId(Uuid::from_u128(number))
}

/// A word for each peer: its host, then `!` if it is down, `+` if it has restarted since the census, `#` if it is full.
pub(crate) fn situation(copies: u32, peers: &str) -> ClusterState {
    let peer = |(word, number): (&str, u128)| Peer {
        presence: match word.contains('!') {
            true => Presence::Absent { ms: 0 },
            false => Presence::Present(SessionId(if word.contains('+') { 11 } else { 10 })),
        },
        store: Some(StoreReport { is_full: word.contains('#'), damage: 0 }),
        ..Peer::new(id(number), format!("{}:{number}", &word[..1]), String::new(), 100)
    };
    let peers: Vec<_> = peers.split(' ').zip(0..).map(peer).collect();
    let members = peers.iter().map(|it| RingMember::new(it.id, 100, it.failure_domain())).collect();
    ClusterState::new(
        Ring {
            version: RingVersion(0),
            kind: RingKind::Ketama,
            replication: copies,
            members,
            split: None,
        },
        peers,
    )
}

pub(crate) fn counted(hosts: usize, disks: usize) -> Findings {
    let census =
        Census { revision: Revision(10), margin: Margin { hosts, disks }, ..Census::default() };
    Findings { census, ..Findings::default() }
}

pub(crate) fn volume_with(findings: Option<Findings>) -> Volume {
    let (volume, inode) = (VolumeId::new(1).unwrap(), INodeIndex(1));
    let position = LogPosition { inode, block: BlockIndex(0), offset: 0 };
    Volume {
        head: Some(Head {
            volume,
            inode,
            blocks: 1,
            epoch: Epoch(1),
            position,
            used_bytes: 0,
            adopted: None,
            clock: None,
        }),
        findings: findings.map(Box::new),
        ..Volume::new(volume, "db".to_owned(), 1 << 20, BlockSpec::default())
    }
}

#[track_caller]
fn check(copies: u32, peers: &str, findings: impl Into<Option<Findings>>, expected: &str) {
    let verdict = judge(&situation(copies, peers), [&volume_with(findings.into())]).remove(0);
    let may_fail = verdict.may_fail().map_or("?".to_owned(), |it| it.to_string());
    assert_eq!(format!("{}, {may_fail} may fail", verdict.state()), expected);
}

#[test]
fn a_failure_needs_no_new_census() {
    check(3, "a b c d", counted(2, 2), "healthy, 2 may fail");
    check(3, "a b c d!", counted(2, 2), "degraded, 1 may fail");
    check(3, "a b c! c! c! d", counted(2, 2), "degraded, 1 may fail");
    check(3, "a b c! d!", counted(1, 2), "degraded, 0 may fail");
    check(2, "a b c! d!", counted(1, 1), "unavailable, 0 may fail");
}

#[test]
fn writes_need_hosts_and_room() {
    check(3, "a b c", counted(2, 2), "healthy, 1 may fail");
    check(3, "a b! c!", None, "unavailable, ? may fail");
    check(3, "a b c#", counted(2, 2), "full, 0 may fail");
    check(2, "a b c#", counted(1, 1), "healthy, 0 may fail");
    check(3, "a a b", counted(1, 2), "degraded, 0 may fail");
    check(3, "a a a", counted(0, 2), "healthy, 0 may fail");
}

#[test]
fn an_outdated_census_neither_calms_nor_alarms() {
    check(2, "a b c", None, "unknown, ? may fail");
    check(2, "a+ b c", counted(1, 1), "unknown, 0 may fail");
    let mut cut_off = counted(0, 0);
    cut_off.census.gap = Some(Gap::Blocks);
    (cut_off.census.silent, cut_off.census.awaited) = ([id(0)].into(), [id(0)].into());
    check(1, "a! b c", cut_off.clone(), "unavailable, 0 may fail");
    check(1, "a b c", cut_off, "unknown, 0 may fail");
}

#[test]
fn a_loss_counts_until_it_is_acknowledged() {
    let lost = |is_acknowledged| Findings {
        loss: Some(Loss { is_acknowledged, ..Loss::default() }),
        ..counted(1, 1)
    };
    check(2, "a+ b+ c+", lost(false), "damaged, 0 may fail");
    check(2, "a b c", lost(true), "healthy, 1 may fail");
}
