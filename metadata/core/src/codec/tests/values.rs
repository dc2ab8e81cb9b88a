//! Strategies for random values of all types that are sent or stored.

mod findings;

use self::findings::{STORE, findings};
use crate::model::{Clock, History, Home, HomePolicy, WriterSite};

use proptest::prelude::*;
use torus_blockstore::{BlockIndex, BlockSpec, Epoch, INodeIndex, Layout, PeerId, VolumeId};

use crate::fixtures;
use crate::model::{
    Classes, Command, Cooling, Event, Group, GroupMember, Head, Healing, Lock, LogPosition, Mark,
    NodeId, Outcome, Parent, Peer, Presence, ProtectedKey, Query, Ring, RingKind, RingMember,
    RingVersion, Session, SessionId, Site, Snapshot, SnapshotId, Task, Volume, Window,
    WriterAnswer, WriterId, WriterRequest, WriterRequestId,
};

fn peers() -> impl Strategy<Value = PeerId> {
    any::<u128>().prop_map(fixtures::peer_id)
}

pub(super) fn volume_ids() -> impl Strategy<Value = VolumeId> {
    (1u64..1 << 40).prop_map(|raw| VolumeId::new(raw).unwrap())
}

fn writer() -> impl Strategy<Value = Option<WriterId>> {
    any::<Option<u64>>().prop_map(|id| id.map(WriterId))
}

fn keys() -> impl Strategy<Value = ProtectedKey> {
    any::<([u8; 16], u32, u32, u8)>().prop_map(|(salt, memory_kib, passes, fill)| ProtectedKey {
        salt,
        memory_kib,
        passes,
        encrypted: [fill; 48],
    })
}

fn specs() -> impl Strategy<Value = BlockSpec> {
    prop_oneof![Just("crc"), Just("base"), Just("crc,rep=3")].prop_map(|text| text.parse().unwrap())
}

fn positions() -> impl Strategy<Value = LogPosition> {
    any::<(u64, u64, u32)>().prop_map(|(inode, block, offset)| LogPosition {
        inode: INodeIndex(inode),
        block: BlockIndex(block),
        offset,
    })
}

prop_compose! {
    fn heads()(
        volume in volume_ids(),
        numbers: (u64, u64, u64, u64),
        position in positions(),
    ) -> Head {
        let (inode, blocks, epoch, used_bytes) = numbers;
        Head {
            volume,
            inode: INodeIndex(inode),
            blocks,
            epoch: Epoch(epoch),
            position,
            used_bytes,
            adopted: (inode % 2 == 0).then_some(INodeIndex(blocks)),
            clock: (inode % 3 == 0).then_some(Clock { series: 1, second: epoch, blocks, written: 2, trimmed: 3 }),
        }
    }
}

prop_compose! {
    fn snapshots()(
        numbers: (u64, u64, u64),
        name in "[a-z]{0,4}",
        head in heads(),
        needs_parent: bool,
        readers in proptest::collection::btree_set(any::<u64>().prop_map(SessionId), 0..3),
    ) -> Snapshot {
        let (id, size, created_ms) = numbers;
        Snapshot {
            id: SnapshotId(id),
            name,
            size,
            head,
            created_ms,
            needs_parent,
            readers,
            is_protected: id % 2 == 0,
            is_retired: id % 3 == 0,
            owner: (id % 5 == 0).then_some(crate::model::SnapshotOwner::Fill),
            lineage: size,
            own_bytes: size.checked_sub(id),
            new_readers: [SessionId(id)].into(),
        }
    }
}

fn tasks() -> impl Strategy<Value = Task> {
    prop_oneof![
        (".*", any::<u64>()).prop_map(|(name, created_ms)| Task::Snapshot { name, created_ms }),
        any::<(u64, bool)>().prop_map(|(size, discard)| Task::Resize { size, discard }),
        Just(Task::Flatten),
    ]
}

prop_compose! {
    fn requests()(
        id: u64,
        task in tasks(),
        group in proptest::collection::vec(volume_ids(), 0..3),
    ) -> WriterRequest {
        let steps = group.first().map(|volume| [(*volume, crate::model::Step::Paused)].into());
        WriterRequest { id: WriterRequestId(id), task, group, steps }
    }
}

fn writer_answers() -> impl Strategy<Value = WriterAnswer> {
    let error = proptest::option::of(".*");
    (any::<u64>(), error).prop_map(|(id, error)| WriterAnswer { id: WriterRequestId(id), error })
}

fn parents() -> impl Strategy<Value = Parent> {
    (volume_ids(), any::<(u64, bool)>()).prop_map(|(volume, (snapshot, needed_by_head))| Parent {
        volume,
        snapshot: SnapshotId(snapshot),
        needed_by_head,
    })
}

pub(super) fn defaults() -> crate::model::VolumeDefaults {
    crate::model::VolumeDefaults {
        is_compressed: true,
        classes: classes(),
        home: Some(HomePolicy::Follow),
        history_ms: Some(60_000),
    }
}

pub(super) fn classes() -> Classes {
    Classes {
        class: "ssd".parse().ok(),
        cold_class: "hdd".parse().ok(),
        cold_code: "4+2".parse().ok(),
        cold_after_ms: Some(60_000),
    }
}

fn cooling(number: u64) -> Cooling {
    let mark = Mark { log: (INodeIndex(number), BlockIndex(7)), reserved: INodeIndex(9) };
    Cooling { cold: Some(mark), next: vec![(mark, number)], staying: Some((mark, None)) }
}

prop_compose! {
    fn windows()(
        numbers: (u64, u64, u64, u64, u64),
        excluded in proptest::collection::btree_set(peers(), 0..3),
        after in proptest::option::of(positions()),
    ) -> Window {
        let (epoch, inode, ring, first, count) = numbers;
        Window {
            epoch: Epoch(epoch),
            inode: INodeIndex(inode),
            ring: RingVersion(ring),
            excluded,
            first: BlockIndex(first),
            count,
            after,
            layout: count.is_multiple_of(2).then(|| Layout::on(classes().class, 3)),
        }
    }
}

prop_compose! {
    pub(super) fn volumes()(
        id in volume_ids(),
        name in "[a-z]{1,9}",
        numbers: (u64, u64, u64),
        block_spec in specs(),
        head in proptest::option::of(heads()),
        windows in proptest::collection::vec(windows(), 0..3),
        lock in proptest::option::of((any::<(u64, u64)>(), "[a-z]{1,9}")),
        (last_snapshot_id, snapshots) in (
            any::<u64>().prop_map(SnapshotId),
            proptest::collection::vec(snapshots(), 0..3),
        ),
        parent in proptest::option::of(parents()),
        requests in proptest::collection::vec(requests(), 0..3),
        (answers, is_clean, writer, key) in (
            proptest::collection::vec(writer_answers(), 0..3),
            any::<bool>(),
            writer(),
            proptest::option::of(keys()),
        ),
    ) -> Volume {
        let (size, inode_index, epoch) = numbers;
        let lock = lock.map(|((session, epoch), owner)| {
            Lock { session: SessionId(session), epoch: Epoch(epoch), owner, is_wanted: epoch % 2 == 0,
                is_stalled: Some(true) }
        });
        let (inode_index, epoch) = (INodeIndex(inode_index), Epoch(epoch));
        Volume {
            trashed: None,
            limits: crate::model::Limits { iops: size, bytes_per_second: epoch.0, burst_ms: inode_index.0 },
            labels: [("team".to_owned(), name.clone())].into(),
            feed: Some(crate::model::Feed::Filling { snapshot: SnapshotId(size), wanted: vec![epoch.0] }),
            has_copied_pages: true,
            mirror: Some(name.clone()),
            claims: vec![(name.clone(), crate::model::SnapshotOwner::Backup(name.clone()))],
            sharers: [(SessionId(size), name.clone())].into(),
            continuous_since: Some(epoch),
            is_incomplete: true,
            format: crate::model::VolumeFormat::Upgradable,
            is_compressed: true,
            classes: classes(),
            cooling: cooling(size),
            original_spec: Some(BlockSpec::default()),
            lineage: size,
            compaction: crate::model::Compaction { running: Some(INodeIndex(size)), ..Default::default() },
            unswept: [last_snapshot_id].into(),
            findings: Some(Box::new(findings(size))),
            home: Some(Box::new(Home { follows: true, host: Some("a".to_owned()), former: None })),
            writer_site: Some(WriterSite::default()),
            history: Some(Box::new(History {
                period_ms: size, log_from: Some(last_snapshot_id), ..History::default()
            })),
            snapshot_bytes: Some(size),
            writer_level: Some(crate::FeatureLevel::OWN),
            holds: Some(vec![crate::Hold {
                moment: crate::Moment { base: last_snapshot_id, end: last_snapshot_id, second: size },
                holder: crate::Holder::Clone(id),
            }]),
            lost_client: Some(Box::new(crate::LostClient { owner: name.clone(), cause: crate::Disconnect::Revoked })),
            retired: Some(crate::model::Retired { name: name.clone(), at_ms: size, kept: [last_snapshot_id].into() }),
            tenancy: Some(crate::model::Tenancy {
                controller: torus_dial::Name::from_text(&name),
                ticket: uuid::Uuid::from_u128(size.into()),
            }),
            id,
            name,
            size,
            block_spec,
            inode_index,
            head,
            windows,
            epoch,
            lock,
            last_snapshot_id,
            snapshots,
            parent,
            requests,
            answers,
            is_clean,
            writer,
            key,
        }
    }
}

fn kinds() -> impl Strategy<Value = RingKind> {
    prop_oneof![
        Just(RingKind::Empty),
        Just(RingKind::Single),
        Just(RingKind::Mod),
        Just(RingKind::Ketama)
    ]
}

prop_compose! {
    pub(super) fn rings()(
        version: u64,
        kind in kinds(),
        replication: u32,
        members in proptest::collection::vec((peers(), any::<u64>(), "[a-z]{0,4}", any::<bool>()), 0..4),
    ) -> Ring {
        let members = members.into_iter().map(|(peer, weight, zone, is_away)| {
            let (class, size) = (classes().class.filter(|_| is_away), weight.checked_mul(2));
            RingMember { peer, weight, zone, is_away, class, size, is_failing: is_away.then_some(true) }
        }).collect();
        Ring { version: RingVersion(version), kind, replication, members, split: None }
    }
}

prop_compose! {
    pub(super) fn registered()(
        id in peers(),
        address in "[a-z:0-9]{0,9}",
        zone in "[a-z]{0,4}",
        size_blocks: u64,
        node: Option<u64>,
        presence in presences(),
        site in proptest::option::of(sites()),
        went_back in proptest::option::of(any::<u64>().prop_map(RingVersion)),
    ) -> Peer {
        let faults = node.map(|ms| crate::FaultLog::default().with(crate::Faults::sick_at(ms), ms));
        let (node, store) = (node.map(NodeId), Some(STORE));
        Peer { id, address, zone, size_blocks, node, presence, site, went_back, store, faults }
    }
}

prop_compose! {
    fn sites()(machine in "[a-z]{0,4}", data_dir in ".{0,9}", device in "[a-z/]{0,9}") -> Site {
        let host_name = Some(machine.clone()).filter(|it| !it.is_empty());
        Site { machine, data_dir, device, class: classes().cold_class, host_name }
    }
}

fn presences() -> impl Strategy<Value = Presence> {
    prop_oneof![
        Just(Presence::Unknown),
        any::<u64>().prop_map(|id| Presence::Present(SessionId(id))),
        any::<u64>().prop_map(|ms| Presence::Absent { ms }),
    ]
}

fn healing() -> impl Strategy<Value = Healing> {
    any::<(Option<u64>, bool, Option<u64>)>().prop_map(
        |(after_ms, is_in_maintenance, rebuild_rate)| Healing {
            after_ms,
            is_in_maintenance,
            rebuild_rate,
            rebuild_rate_min: after_ms,
            balance: after_ms.map(|_| false),
            reserve_lent_until_ms: rebuild_rate,
            slow_peers: after_ms.map(|_| crate::SlowPeers::Wait),
        },
    )
}

pub(super) fn sessions() -> impl Strategy<Value = Session> {
    (any::<u64>(), "[a-z]{0,9}", any::<u32>()).prop_map(|(id, owner, ttl_ms)| Session {
        id: SessionId(id),
        owner,
        ttl_ms,
        origin: (ttl_ms % 2 == 0).then(Default::default),
    })
}

pub(super) fn init() -> (crate::model::GlobalMetadata, Ring) {
    match fixtures::init() {
        Command::Init { global, ring } => (global, ring),
        other => panic!("{other:?}"),
    }
}

pub(super) fn outcomes() -> impl Strategy<Value = Outcome> {
    let n = any::<u64>;
    prop_oneof![
        Just(Outcome::Done),
        volumes().prop_map(Outcome::Volume),
        n().prop_map(|id| Outcome::Session(SessionId(id))),
        n().prop_map(|epoch| Outcome::Epoch(Epoch(epoch))),
        n().prop_map(|inode| Outcome::INode(INodeIndex(inode))),
        n().prop_map(|node| Outcome::Node(NodeId(node))),
        n().prop_map(|snapshot| Outcome::Snapshot(SnapshotId(snapshot))),
        n().prop_map(Outcome::Stamp),
        n().prop_map(|request| Outcome::Requested(WriterRequestId(request))),
    ]
}

pub(super) fn queries() -> impl Strategy<Value = Query> {
    prop_oneof![
        Just(Query::Cluster),
        Just(Query::Volumes),
        volume_ids().prop_map(Query::VolumesFrom),
        ".*".prop_map(Query::VolumeByName),
        volume_ids().prop_map(Query::VolumeById),
        proptest::option::of(any::<u64>().prop_map(RingVersion)).prop_map(Query::Ring),
        Just(Query::Peers),
        Just(Query::Sessions),
        Just(Query::Group),
        Just(Query::Tokens),
    ]
}

pub(super) fn events() -> impl Strategy<Value = Event> {
    prop_oneof![
        Just(Event::Initialised(init().0)),
        registered().prop_map(Event::PeerChanged),
        peers().prop_map(Event::PeerRemoved),
        rings().prop_map(Event::RingChanged),
        volumes().prop_map(Event::VolumeChanged),
        volume_ids().prop_map(Event::VolumeDeleted),
        sessions().prop_map(Event::SessionOpened),
        any::<u64>().prop_map(|id| Event::SessionEnded(SessionId(id))),
        groups().prop_map(Event::GroupChanged),
        healing().prop_map(Event::HealingChanged),
    ]
}

pub(super) fn groups() -> impl Strategy<Value = Group> {
    let place = any::<(u64, bool)>().prop_map(|(node, votes)| GroupMember {
        node: NodeId(node),
        address: format!("host:{node}"),
        votes,
    });
    let members = proptest::collection::vec(place, 0..3);
    (any::<u32>(), members, any::<bool>()).prop_map(|(voters_max, members, joint)| Group {
        voters_max,
        members,
        joint,
    })
}
