//! Metadata for the tests of this crate and of those above it.
#![expect(clippy::unwrap_used, reason = "only tests call this")]

use std::collections::BTreeSet;

use torus_blockstore::{BlockIndex, BlockSpec, Epoch, INodeIndex, PeerId, VolumeId};
use torus_distributor::{PeerError, Status};
use torus_metadata::{
    FeatureLevel, GlobalMetadata, Group as Members, GroupMember, GroupStatus, Head, Healing, Lock,
    LogPosition, NodeId, Parent, Peer, Revision, Ring, RingKind, RingMember, RingVersion,
    SessionId, Site, Snapshot, SnapshotId, Volume,
};
use uuid::Uuid;

use crate::metadata::Metadata;
use crate::peers::probe::Statuses;
use crate::status::group::{Group, MemberProbe};
use crate::status::overview::{Overview, Store};
use crate::status::peers::Peers;

/// A volume of 10 GiB.
pub fn volume(id: u64, name: &str, owner: Option<&str>) -> Volume {
    let lock = |owner: &str| Lock {
        session: SessionId(1),
        epoch: Epoch(2),
        owner: owner.to_owned(),
        is_wanted: false,
        is_stalled: None,
    };
    let id = VolumeId::new(id).unwrap();
    Volume {
        inode_index: INodeIndex(4),
        epoch: Epoch(2),
        lock: owner.map(lock),
        ..Volume::new(id, name.to_owned(), 10 << 30, BlockSpec::default())
    }
}

/// A volume with two snapshots of 10 GiB.
pub fn with_snapshots(id: u64, name: &str) -> Volume {
    let mut volume = volume(id, name, None);
    let position = LogPosition { inode: INodeIndex(1), block: BlockIndex(0), offset: 0 };
    let head = Head {
        volume: volume.id,
        inode: INodeIndex(2),
        blocks: 1,
        epoch: Epoch(1),
        position,
        used_bytes: 0,
        adopted: None,
        clock: None,
    };
    let snapshot = |id: u64, name: &str| Snapshot {
        id: SnapshotId(id),
        name: name.to_owned(),
        size: 10 << 30,
        head: head.clone(),
        created_ms: 1_700_000_000_000 + id,
        needs_parent: false,
        readers: BTreeSet::new(),
        is_protected: false,
        is_retired: false,
        owner: None,
        lineage: 0,
        own_bytes: None,
        new_readers: [].into(),
    };
    volume.snapshots = vec![snapshot(1, "mon"), snapshot(2, "tue")];
    volume.head = Some(head);
    volume
}

/// A clone of the first snapshot of a volume.
pub fn clone_of(parent: &Volume, id: u64, name: &str) -> Volume {
    let snapshot = parent.snapshots[0].id;
    let parent = Some(Parent { volume: parent.id, snapshot, needed_by_head: true });
    Volume { parent, ..volume(id, name, None) }
}

/// A peer of 20 GiB. Its port is 40000 plus its number.
pub fn peer(number: u16) -> Peer {
    let (id, address) =
        (PeerId(Uuid::from_u128(number.into())), format!("127.0.0.1:{}", 40000 + number));
    Peer { node: Some(NodeId(number.into())), ..Peer::new(id, address, String::new(), 40960) }
}

/// A ring of the peers with these numbers.
pub fn ring(numbers: &[u16]) -> Ring {
    let member = |number: &u16| {
        let Peer { id, size_blocks, zone, .. } = peer(*number);
        RingMember::new(id, size_blocks, zone)
    };
    let members = numbers.iter().map(member).collect();
    Ring { version: RingVersion(2), kind: RingKind::Ketama, replication: 2, members, split: None }
}

/// Peers 1 to 3 are registered and vote; those with these numbers are in the ring.
pub fn metadata(ring: &[u16]) -> Metadata {
    let peers = vec![peer(1), peer(2), peer(3)];
    let place = |peer: &Peer| GroupMember {
        node: peer.node.unwrap(),
        address: peer.address.clone(),
        votes: true,
    };
    Metadata {
        global: GlobalMetadata {
            cluster: Uuid::from_u128(7),
            block_size: 512 << 10,
            block_spec: BlockSpec::default(),
        },
        name: None,
        healing: Healing::default(),
        maintenance: [].into(),
        sacrifices: Default::default(),
        ring: self::ring(ring),
        former_rings: vec![],
        failing_fills: [].into(),
        is_stale: false,
        level: torus_metadata::FeatureLevel::OWN,
        defaults: Default::default(),
        group: Members { members: peers.iter().map(place).collect(), ..Members::default() },
        peers,
        volumes: vec![],
    }
}

/// The peers with these numbers answer, and use 5 GiB each.
pub fn up(numbers: &[u16]) -> Statuses {
    let status =
        Status { used_blocks: 10240, capacity_blocks: 40960, ring: 2, ..Status::default() };
    numbers.iter().map(|number| (peer(*number).id, Ok(status))).collect()
}

/// The status of a group of which member 1 is the leader, and 3 is a learner.
pub(crate) fn group_status() -> GroupStatus {
    let member = |number: u16, votes| GroupMember {
        node: NodeId(number.into()),
        address: peer(number).address,
        votes,
    };
    GroupStatus {
        cluster: Uuid::from_u128(7),
        node: NodeId(1),
        term: 2,
        last_log: 120,
        applied: 120,
        committed: 120,
        quorum_acked_ms: Some(40),
        snapshot: 100,
        snapshot_age_ms: Some(65_000),
        snapshot_after: None,
        slow_vote_ms: None,
        is_full: false,
        is_exhausted: false,
        revision: Revision(9),
        sessions: 4,
        members: vec![member(1, true), member(2, true), member(3, false)],
        leader: Some(NodeId(1)),
        matched: [(NodeId(1), 120), (NodeId(2), 119)].into(),
        joint: false,
        voters_max: 5,
        generation: 1,
        level: FeatureLevel::OWN,
        known_level: FeatureLevel::OWN,
        version: "0.1.0".to_owned(),
        clock_ms: 0,
        late: Vec::new(),
        global: None,
        rolled_back: Vec::new(),
        undecided: Vec::new(),
        first_contact_age_ms: None,
        majority_age_ms: None,
        recovery_age_ms: None,
        is_removed: false,
        certificates: [].into(),
        workers: Default::default(),
        files: Default::default(),
    }
}

/// The group of [`group_status`], of which these members answer.
pub fn group(up: &[bool]) -> Group {
    let status = group_status();
    let answer = |(&up, number): (&bool, u64)| match up {
        true => MemberProbe::Member(GroupStatus { node: NodeId(number), ..status.clone() }),
        false => MemberProbe::Silent,
    };
    Group::new(&status, &up.iter().zip(1..).map(answer).collect::<Vec<_>>())
}

/// Peers 1 to 3 are registered, those of `ring` are in the ring, and those of `answer` answer.
pub fn store(ring: &[u16], answer: &[u16]) -> Store {
    let volumes = vec![volume(1, "myVolume", None), volume(2, "disk", Some("host-1, process 77"))];
    let metadata = Metadata { volumes, ..metadata(ring) };
    let states = [1, 2, 3].map(|number| answer.contains(&number));
    let peers = Peers::new(&metadata, &group(&states), &up(answer));
    Store {
        symptoms: Default::default(),
        metadata,
        peers,
        backups: Default::default(),
        receivers: Vec::new(),
        credentials: Vec::new(),
        unconfirmed: 0,
    }
}

/// A cluster with `copies` copies and without volumes. `peers` has a word for each daemon, from the leader on: its zone and
/// host, `@` and its machine if it has reported one, `:` and its class, then `*` if it votes, `0` if it only votes, and `!` if it is down.
pub fn cluster(copies: u32, peers: &str) -> Overview {
    let (mut metadata, mut status) = (metadata(&[]), group_status());
    (metadata.ring.replication, metadata.peers, status.members) = (copies, Vec::new(), Vec::new());
    let (mut answers, mut statuses) = (Vec::new(), Statuses::new());
    for (number, word) in (1..).zip(peers.split_whitespace()) {
        let place = word.trim_end_matches(['*', '0', '!']);
        let (place, class) = place.split_once(':').unwrap_or((place, ""));
        let (place, machine) = place.split_once('@').unwrap_or((place, ""));
        let (zone, host) = place.rsplit_once('/').unwrap_or(("", place));
        let (data_dir, device) = (format!("/srv/{number}"), format!("/dev/vd{number}"));
        let peer = Peer {
            address: format!("{host}:{}", 40000 + number),
            zone: zone.to_owned(),
            size_blocks: if word.contains('0') { 0 } else { 40960 },
            site: Some(Site {
                machine: machine.to_owned(),
                data_dir,
                device,
                class: class.parse().ok(),
                host_name: None,
            }),
            ..peer(number)
        };
        let (node, is_down) = (NodeId(number.into()), word.contains('!'));
        status.members.push(GroupMember {
            node,
            address: peer.address.clone(),
            votes: word.contains('*'),
        });
        answers.push(match is_down {
            true => MemberProbe::Silent,
            false => MemberProbe::Member(GroupStatus { node, ..group_status() }),
        });
        if peer.stores_blocks() {
            metadata.ring.members.push(RingMember::new(peer.id, 40960, peer.failure_domain()));
            statuses.extend(if is_down {
                [(peer.id, Err(PeerError::NoReply))].into()
            } else {
                up(&[number])
            });
        }
        metadata.peers.push(peer);
    }
    metadata.ring.take_classes(|id| metadata.peers.iter().find(|peer| peer.id == id));
    metadata.group.members.clone_from(&status.members);
    let group = Group::new(&status, &answers);
    let peers = Peers::new(&metadata, &group, &statuses);
    let store = Some(Store {
        symptoms: Default::default(),
        metadata,
        peers,
        backups: Default::default(),
        receivers: Vec::new(),
        credentials: Vec::new(),
        unconfirmed: 0,
    });
    Overview { group, store, is_old: false, is_silent: false }
}
