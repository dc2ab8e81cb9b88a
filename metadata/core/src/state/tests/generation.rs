//! A new group continues with a state.

use torus_blockstore::{Epoch, INodeIndex, VolumeId};

use crate::fixtures::{create, init, peer, peer_id, ring};
use crate::model::{
    Answer, Command, Event, FeatureLevel, Outcome, Query, Refusal, Revision, RingVersion, SessionId,
};
use crate::state::State;

/// In 2026.
const NOW_MS: u64 = 1_795_000_000_000;
const SECONDS: u64 = 217_163_200;

/// A state with a locked volume, a ring and a peer.
fn used_state() -> State {
    let mut state = State::default();
    let volume = VolumeId::new(1).unwrap();
    let commands = [
        init(),
        Command::AllocateNode { peer: peer_id(1) },
        Command::RegisterPeer(peer(1)),
        Command::SetRing(ring(2, &[1])),
        create("disk"),
        create("gone"),
        Command::DeleteVolume { volume: VolumeId::new(2).unwrap(), force: false },
        Command::OpenSession { owner: "host".to_owned(), ttl_ms: 1000, origin: None },
        Command::LockVolume { volume, session: SessionId(8), writer: None, former: None },
        Command::ReserveINodes { volume, epoch: Epoch(1), count: 3 },
    ];
    for command in commands {
        state.apply(command).0.unwrap();
    }
    state
}

#[test]
fn new_numbers_are_above_those_of_the_former_group() {
    let former = used_state();
    let mut state = former.clone();
    state.begin_generation(NOW_MS);
    assert_eq!((former.generation(), state.generation()), (1, 2));
    let volume = VolumeId::new(1).unwrap();
    let (old, new) = (&former.volumes[&volume], &state.volumes[&volume]);
    assert_eq!(new.epoch, Epoch(SECONDS << 20));
    assert_eq!(new.inode_index, INodeIndex(SECONDS << 20));
    assert!(new.last_snapshot_id > old.last_snapshot_id && !new.is_clean);
    assert_eq!(state.revision(), Revision(SECONDS << 20));
    assert_eq!(state.ring, RingVersion(SECONDS));
    let present = &state.rings[&state.ring];
    assert_eq!(
        (present.version, &present.members),
        (state.ring, &former.rings[&former.ring].members)
    );
    assert_eq!(state.rings.len(), 1, "no window names the former one");

    // Sessions, locks and node IDs of the former group are gone.
    assert_eq!((new.lock.as_ref(), state.sessions().count()), (None, 0));
    assert!(state.nodes.is_empty() && state.peers.values().all(|peer| peer.node.is_none()));
    let stale = Command::ReserveINodes { volume, epoch: old.epoch, count: 1 };
    assert!(matches!(state.apply(stale).0, Err(Refusal::StaleEpoch { .. })));
    let opened = Command::OpenSession { owner: "host".to_owned(), ttl_ms: 1000, origin: None };
    let session = state.apply(opened).0.unwrap().outcome;
    let Outcome::Session(session) = session else { panic!("{session:?}") };
    assert!(session.0 > SECONDS << 20);
    let lock = state
        .apply(Command::LockVolume { volume, session, writer: None, former: None })
        .0
        .unwrap()
        .outcome;
    assert_eq!(lock, Outcome::Epoch(Epoch((SECONDS << 20) + 1)));
}

#[test]
fn unknown_volumes_are_lost_until_they_are_forgotten() {
    let mut state = used_state();
    state.begin_generation(NOW_MS);
    let lost = |state: &State| match state.answer(&Query::Volumes) {
        Answer::Volumes { lost, last_volume_id, .. } => (lost, last_volume_id),
        other => panic!("{other:?}"),
    };
    let (first, second) = (SECONDS << 8, (SECONDS + 60) << 8);
    assert_eq!(lost(&state), (vec![3..=first], first));
    let created = state.apply(create("new")).0.unwrap().outcome;
    let Outcome::Volume(created) = created else { panic!("{created:?}") };
    assert_eq!(created.id.get(), first + 1);
    state.begin_generation(NOW_MS + 60_000);
    assert_eq!(lost(&state).0, [3..=first, first + 2..=second]);

    let refused = state.apply(Command::ForgetLostVolumes).0;
    let (needed, present) = (FeatureLevel(2), FeatureLevel(1));
    assert_eq!(refused, Err(Refusal::Level { needed, present }));
    state.level = FeatureLevel(2);
    let (done, events) = state.apply(Command::ForgetLostVolumes);
    assert!(done.is_ok() && lost(&state).0.is_empty());
    let first = [3, first + 2].map(|id| Event::VolumeDeleted(VolumeId::new(id).unwrap()));
    assert_eq!(events, first);
    let before = state.revision();
    state.apply(Command::ForgetLostVolumes).0.unwrap();
    assert_eq!(state.revision(), before, "nothing was left to forget");
}

#[test]
fn volume_ids_can_run_out() {
    let mut state = used_state();
    state.last_volume_id = (1 << 40) - 5;
    state.begin_generation(NOW_MS);
    state.begin_generation(NOW_MS);
    assert_eq!(state.last_volume_id, (1 << 40) - 1);
    assert_eq!(state.lost, [(1 << 40) - 4..=(1 << 40) - 1]);
    let refused = state.apply(create("new")).0;
    assert_eq!(refused, Err(Refusal::VOLUMES_EXHAUSTED));
}

/// The counters from which a state assigns numbers.
fn counters(state: &State) -> [u64; 6] {
    let volume = &state.volumes[&VolumeId::new(1).unwrap()];
    [
        state.revision.0,
        volume.epoch.0,
        volume.inode_index.0,
        volume.last_snapshot_id.0,
        state.last_volume_id,
        state.ring.0,
    ]
}

#[test]
fn groups_from_the_same_state_never_assign_the_same_numbers() {
    let mut lives = Vec::new();
    // Two groups from the same state at different times, and one more from each of them.
    for at in [NOW_MS, NOW_MS + 1000] {
        let mut state = used_state();
        state.begin_generation(at);
        lives.push(counters(&state));
        state.begin_generation(at + 500_000);
        lives.push(counters(&state));
    }
    let [first, its_child, second, another_child] = lives[..] else { panic!("{lives:?}") };
    let mut order = [first, second, its_child, another_child];
    for kind in 0..first.len() {
        assert!(order.is_sorted_by(|a, b| a[kind] < b[kind]), "{kind}: {order:?}");
    }
    // The counters also advance if the clock was set back.
    let mut state = used_state();
    state.begin_generation(NOW_MS);
    let before = counters(&state);
    state.begin_generation(0);
    order[0] = counters(&state);
    assert!((0..first.len()).all(|kind| order[0][kind] > before[kind]));
}

#[test]
fn a_state_that_has_gone_back_assigns_no_epoch_and_no_inode_again() {
    let volume = VolumeId::new(1).unwrap();
    // What a writer gets from the same state, under leaders that were elected at different times.
    let assigned = |now_ms: Option<u64>| {
        let mut state = State { floor: now_ms.map(crate::state::Floor::at), ..used_state() };
        let lock =
            Command::LockVolume { volume, session: SessionId(8), writer: None, former: None };
        let before = state.volumes[&volume].clone();
        state.apply(lock).0.unwrap();
        assert!(state.volumes[&volume].has_one_writer_since(&before));
        assert!(!before.has_one_writer_since(&before));
        let epoch = state.volumes[&volume].epoch;
        for _ in 0..2 {
            state.apply(Command::ReserveINodes { volume, epoch, count: 5 }).0.unwrap();
        }
        state.level = FeatureLevel::OWN;
        state.apply(Command::EvictWriter { volume, epoch }).0.unwrap();
        assert!(!state.volumes[&volume].has_one_writer_since(&before));
        (epoch.0, state.volumes[&volume].inode_index.0)
    };
    assert_eq!(assigned(None), (2, 13));
    for (now_ms, floor) in [(NOW_MS, SECONDS << 20), (NOW_MS + 1000, (SECONDS + 1) << 20)] {
        assert_eq!(assigned(Some(now_ms)), (floor + 2, floor + 13));
    }
}
