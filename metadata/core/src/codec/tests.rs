//! Round trips of all types that are sent or stored, golden bytes, and hostile bytes.

use std::collections::BTreeSet;

use expect_test::{Expect, expect};
use proptest::prelude::*;
use torus_blockstore::{BlockIndex, Epoch, INodeIndex, VolumeId};
use uuid::Uuid;

use self::refusals::refusals;
use self::values::{events, groups, init, outcomes, queries, registered, rings, sessions, volumes};
use super::encode;
use crate::fixtures::{self, round_trip};
use crate::machine::backup::{Backup, BackupError, BackupInfo};
use crate::machine::image::{Image, ImageError};
use crate::machine::{LeaderToken, Machine, Proposal};
use crate::model::refusal::REASONS;
use crate::model::{
    Answer, Applied, Command, FeatureLevel, GroupMember, Head, Healing, LogPosition, NodeId,
    Refusal, RequestId, Response, Revision, RingVersion, SessionId, SnapshotId, Task, Window,
    WriterRequestId,
};

mod refusals;
mod values;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn request(client: u128, sequence: u64) -> RequestId {
    RequestId { client: Uuid::from_u128(client), sequence }
}

#[track_caller]
fn check_golden(proposal: &Proposal, expected: Expect) {
    expected.assert_eq(&hex(&round_trip(proposal)));
}

#[test]
fn golden_log_entries() {
    let volume = VolumeId::new(9).unwrap();
    let command =
        Command::LockVolume { volume, session: SessionId(300), writer: None, former: None };
    check_golden(
        &Proposal::Command { request: request(0x0102, 3), command, audit: None },
        expect!["820082825000000000000000000000000000000102038212820919012c"],
    );
    let position = LogPosition { inode: INodeIndex(5), block: BlockIndex(6), offset: 7 };
    let (inode, epoch) = (INodeIndex(8), Epoch(3));
    let head = Head {
        volume,
        inode,
        blocks: 1,
        epoch,
        position,
        used_bytes: 300,
        adopted: None,
        clock: None,
    };
    let command = Command::CommitHead { volume, head };
    check_golden(
        &Proposal::Command { request: request(1, 1), command, audit: None },
        expect!["820082825000000000000000000000000000000001018217820986090801038305060719012c"],
    );
    check_golden(&Proposal::BeginLeadership(LeaderToken(6), None), expect!["82018106"]);
    check_golden(&Proposal::BeginLeadership(LeaderToken(6), Some(7)), expect!["8201820607"]);
    let sessions = vec![SessionId(1), SessionId(2)];
    check_golden(&Proposal::Expire { token: LeaderToken(5), sessions }, expect!["82028205820102"]);
    check_golden(&Proposal::RaiseLevel(FeatureLevel(2), None), expect!["82038102"]);
    check_golden(&Proposal::RaiseLevel(FeatureLevel(10), Some(7)), expect!["8203820a07"]);
}

/// A field with number 4, which this version does not have.
#[test]
fn unknown_fields_are_skipped_and_unknown_commands_rejected() {
    let decode = |bytes: &[u8]| minicbor::decode::<Command>(bytes).ok();
    let volume = VolumeId::new(9).unwrap();
    let lock = Command::LockVolume { volume, session: SessionId(5), writer: None, former: None };
    assert_eq!(hex(&encode(&lock)), "8212820905");
    assert_eq!(decode(b"\x82\x12\x85\x09\x05\xf6\xf6\x81\x07"), Some(lock));
    assert_eq!(decode(b"\x82\x18\xff\x82\x09\x05"), None, "command 255");
    assert_eq!(decode(b"\x82\x12\x81\x09"), None, "no session");
    assert_eq!(decode(b"\x82\x12\x82\x00\x05"), None, "volume 0");
}

#[test]
fn a_length_without_content_allocates_nothing() {
    // A list of 2^60 sessions, and a text of 2^60 bytes.
    for bytes in
        [b"\x82\x11\x81\x9b\x10\0\0\0\0\0\0\0\x01", b"\x82\x0f\x82\x7b\x10\0\0\0\0\0\0\0\x61"]
    {
        assert!(minicbor::decode::<Command>(bytes).is_err());
    }
}

#[test]
fn every_reason_has_its_own_number() {
    let numbers: BTreeSet<u32> = REASONS.iter().map(|reason| reason.number).collect();
    assert_eq!(numbers.len(), REASONS.len());
    // One of a later version.
    let later: Refusal = minicbor::decode(&[0x82, 2, 0x81, 0x18, 99]).unwrap();
    assert_eq!(
        later.to_string(),
        "the command is not valid: this version does not know the reason"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn responses_round_trip(revision: u64, outcome in outcomes(), refusal in refusals()) {
        round_trip::<Response>(&Ok(Applied { revision: Revision(revision), outcome }));
        round_trip::<Response>(&Err(refusal));
    }

    #[test]
    fn queries_and_events_round_trip(query in queries(), event in events()) {
        round_trip(&query);
        round_trip(&event);
    }

    #[test]
    fn answers_round_trip(
        volume in volumes(), ring in rings(), peer in registered(), session in sessions(),
        group in groups(),
    ) {
        let revision = Revision(7);
        let (last_volume_id, volumes) = (3, vec![volume.clone()]);
        for answer in [
            Answer::Cluster {
                name: Some("berlin".to_owned()),
                maintenance: Some([("node-1".to_owned(), 7)].into()),
                global: Some(init().0),
                last_volume_id,
                generation: 2,
                level: FeatureLevel(2),
                revision,
                healing: Healing::default(),
                defaults: values::defaults(),
                sacrifices: Some(crate::model::Sacrifices { copies: Some(3), peers: Vec::new() }),
            },
            Answer::Volumes { trash: Vec::new(), volumes, last_volume_id, lost: vec![4..=9, 12..=12], revision },
            Answer::Volume { volume: Some(volume), revision },
            Answer::Volume { volume: None, revision },
            Answer::Ring { ring: Some(ring), revision },
            Answer::Peers { peers: vec![peer], revision },
            Answer::Sessions { sessions: vec![session], revision },
            Answer::Group { group, revision },
        ] {
            round_trip(&answer);
        }
    }

    #[test]
    fn hostile_bytes_are_no_proposal_or_one(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
        drop(minicbor::decode::<Proposal>(&bytes));
    }
}

/// A state machine with objects of all kinds.
fn example() -> Machine {
    let mut machine = Machine::default();
    let volume = VolumeId::new(1).unwrap();
    let window = Window {
        layout: None,
        epoch: Epoch(1),
        inode: INodeIndex(1),
        ring: RingVersion(1),
        excluded: BTreeSet::from([fixtures::peer_id(1)]),
        first: BlockIndex(0),
        count: 64,
        after: None,
    };
    let position = LogPosition { inode: INodeIndex(1), block: BlockIndex(3), offset: 512 };
    let (inode, epoch) = (INodeIndex(2), Epoch(1));
    let head = Head {
        volume,
        inode,
        blocks: 1,
        epoch,
        position,
        used_bytes: 4096,
        adopted: None,
        clock: None,
    };
    let (epoch, created_ms) = (Epoch(1), 1 << 40);
    let next = Head { inode: INodeIndex(3), ..head.clone() };
    let snapshot = SnapshotId(1);
    let task = Task::Snapshot { name: "asked".to_owned(), created_ms };
    let commands = [
        fixtures::init(),
        Command::AllocateNode { peer: fixtures::peer_id(1) },
        Command::RegisterPeer(fixtures::peer(1)),
        Command::CreateVolume { name: "v".to_owned(), size: 1 << 30, spec: None, key: None },
        Command::OpenSession { owner: "host".to_owned(), ttl_ms: 1000, origin: None },
        Command::LockVolume { volume, session: SessionId(5), writer: None, former: None },
        Command::ReserveINodes { volume, epoch: Epoch(1), count: 3 },
        Command::CommitWindow { volume, window },
        Command::SetRing(fixtures::ring(2, &[1])),
        Command::CommitHead { volume, head },
        Command::CommitSnapshot {
            volume,
            epoch,
            name: "s".to_owned(),
            size: 1 << 30,
            created_ms,
            request: None,
        },
        Command::PinSnapshot { volume, snapshot, session: SessionId(5) },
        Command::CloneVolume { volume, snapshot, name: "c".to_owned() },
        Command::CommitHead { volume, head: next },
        Command::RestoreSnapshot { volume, epoch, snapshot },
        Command::AskWriters { volumes: vec![volume], task: Task::Flatten },
        Command::RejectRequest {
            volume,
            epoch,
            request: WriterRequestId(16),
            error: "no".to_owned(),
        },
        Command::AskWriters { volumes: vec![volume], task },
    ];
    for (index, command) in (1..).zip(commands) {
        let request = request(u128::from(index % 3), index);
        machine.apply(index, Proposal::Command { request, command, audit: None }).unwrap();
    }
    machine.apply(30, Proposal::BeginLeadership(LeaderToken(6), None)).unwrap();
    let place = GroupMember { node: NodeId(1), address: "a:1".to_owned(), votes: true };
    machine.set_members(vec![place], true);
    machine
}

fn image(machine: &Machine) -> Vec<u8> {
    encode(&Image::of(machine))
}

#[test]
fn an_image_restores_everything_but_the_history() {
    let machine = example();
    let bytes = image(&machine);
    assert_eq!(image(&example()), bytes, "the same log gives the same bytes");
    let restored = minicbor::decode::<Image>(&bytes).unwrap().restore().unwrap();
    assert_eq!(restored.state, machine.state);
    assert_eq!(restored.responses, machine.responses);
    assert_eq!(restored.token, machine.token);
    assert_eq!(restored.history.compacted(), machine.state.revision());
    assert_eq!(image(&restored), bytes);
}

#[test]
fn a_state_of_a_later_feature_level_is_rejected() {
    let mut machine = example();
    let later = FeatureLevel(FeatureLevel::OWN.0 + 1);
    machine.state.raise_level(later);
    let refused = Image::of(&machine).restore().unwrap_err();
    assert!(matches!(refused, ImageError::Level { level } if level == later));
    let own = FeatureLevel::OWN;
    let text = format!("the state has feature level {later}; this version of Torus supports {own}");
    assert_eq!(refused.to_string(), text);
    // A member stops at a log entry of a higher level than its own.
    assert!(Proposal::RaiseLevel(later, None).level() > FeatureLevel::OWN);
}

fn info() -> BackupInfo {
    BackupInfo {
        cluster: Uuid::from_u128(0xc1),
        generation: 1,
        revision: Revision(300),
        term: 4,
        index: 5,
        created_ms: 6,
        level: FeatureLevel(2),
    }
}

fn backup(machine: &Machine) -> Vec<u8> {
    let mut bytes = Vec::new();
    Backup::write(info(), &Image::of(machine), &mut bytes).unwrap();
    bytes
}

#[test]
fn golden_backup() {
    let mut machine = Machine::default();
    machine.change(fixtures::init()).unwrap();
    expect!["544f52555342414b010000008750000000000000000000000000000000c10119012c040506028397018350000000000000000000000000000000c11a00080000686372632c6261736500a001a1018401030280a000a0a0010180830580f4821a000927c0f4a0808000a080a082f48080001d6e4c99"].assert_eq(&hex(&backup(&machine)));
}

#[test]
fn a_backup_has_everything_but_the_history() {
    let machine = example();
    let read = Backup::decode(&backup(&machine)).unwrap();
    assert_eq!((read.info, read.state()), (info(), &machine.state));
    assert_eq!(read.machine.responses, machine.responses);
}

#[test]
fn every_damaged_byte_of_a_backup_is_detected() {
    let bytes = backup(&example());
    for index in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[index] ^= 1;
        assert!(Backup::decode(&damaged).is_err(), "byte {index}");
        assert!(Backup::decode(&bytes[..index]).is_err(), "cut at {index}");
    }
    let check = |bytes: &[u8], expected: &str| {
        assert_eq!(Backup::decode(bytes).unwrap_err().to_string(), expected);
    };
    check(b"something else that is long enough to be one", "this is not a metadata backup");
    let mut later = bytes;
    later[8] = 2;
    check(&later, "the backup's format is 2; this version reads 1");
    assert!(matches!(
        Backup::decode(&backup(&Machine::default())),
        Err(BackupError::NotInitialised)
    ));
}
