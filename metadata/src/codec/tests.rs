//! Round trips of the administrative messages.

use uuid::Uuid;

use crate::fixtures::{self, round_trip};
use crate::model::{FeatureLevel, GroupMember, NodeId, Refusal, Revision, RingKind};
use crate::rpc::Failure;
use crate::rpc::admin::{
    Applicant, Denied, GroupStatus, InitOptions, Initialised, Membership, Restored,
};

#[test]
fn administrative_messages_round_trip() {
    let (cluster, group, node) = (Uuid::from_u128(7), Uuid::from_u128(8), NodeId(9));
    let name = || "a:1".to_owned();
    round_trip(&InitOptions {
        block_size: 1 << 16,
        block_spec: "crc".parse().unwrap(),
        replication: 3,
        ring: RingKind::Empty,
        voters_max: Some(3),
    });
    round_trip(&Initialised { cluster, peers: 3 });
    round_trip(&Applicant { peer: fixtures::peer_id(5), address: name(), level: FeatureLevel(2) });
    round_trip(&Membership { cluster, group, node });
    round_trip(&Restored { cluster, generation: 2, node });
    let member = GroupMember { node, address: name(), votes: true };
    round_trip(&GroupStatus {
        cluster,
        node,
        term: 2,
        last_log: 3,
        applied: 4,
        snapshot: 5,
        revision: Revision(6),
        sessions: 8,
        members: vec![member],
        leader: Some(node),
        matched: [(node, 4)].into(),
        joint: true,
        generation: 3,
        level: FeatureLevel(2),
        known_level: FeatureLevel(4),
        committed: 10,
        quorum_acked_ms: Some(11),
        snapshot_age_ms: Some(12),
        snapshot_after: None,
        slow_vote_ms: Some(17),
        voters_max: 13,
        is_full: true,
        is_exhausted: true,
        version: "0.1.0".to_owned(),
        clock_ms: 14,
        late: vec![node],
        global: None,
        rolled_back: vec![node],
        undecided: vec![node],
        first_contact_age_ms: Some(9),
        majority_age_ms: Some(7),
        recovery_age_ms: Some(8),
        is_removed: true,
        certificates: [(name(), torus_dial::expiry::Lifetime { begin_ms: 15, end_ms: 16 })].into(),
        workers: crate::TroubledWorkers { paused: vec![name()], failing: Vec::new() },
        files: crate::FileReport {
            irreplaceable: Some(name()),
            unwritten: Some(crate::UnwrittenFile { path: name(), error: name() }),
            copy_on_write: Some(name()),
        },
    });
}

#[test]
fn denials_round_trip() {
    let (cluster, node, name) = (Uuid::from_u128(7), NodeId(9), || "a:1".to_owned());
    for denied in [
        Denied::Failure(Failure::NotLeader { leader: None }),
        Denied::Failure(Failure::NotLeader { leader: Some(name()) }),
        Denied::Failure(Failure::NotInitialised),
        Denied::Failure(Failure::Unavailable),
        Denied::Failure(Failure::NoSpace),
        Denied::Failure(Failure::Compacted(Revision(5))),
        Denied::Refused(Refusal::AlreadyInitialised),
        Denied::AlreadyMember(cluster),
        Denied::Joining(name()),
        Denied::NoSuchMember(node),
        Denied::NotAVoter(node),
        Denied::LastVoter,
        Denied::NotReady(node),
        Denied::EvenVoters(4),
        Denied::Unreachable(name()),
        Denied::AddressTaken(name()),
        Denied::IdentityTaken(name()),
        Denied::LoopbackMember(name()),
        Denied::LoopbackApplicant(name()),
        Denied::Alone,
        Denied::UnusableBackup(name()),
        Denied::OtherCluster(cluster),
        Denied::Level { known: FeatureLevel(1), needed: FeatureLevel(2) },
    ] {
        round_trip(&denied);
    }
}
