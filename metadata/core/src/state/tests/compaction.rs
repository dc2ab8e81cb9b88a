//! The format of a volume, and its forwardings.

use torus_blockstore::{Epoch, INodeIndex, VolumeId};

use super::snapshots::WRITTEN;
use super::{State, parse, prepared};
use crate::model::{
    Command, FeatureLevel, Forwarding, Outcome, Refusal, SessionId, SnapshotId, VolumeFormat,
};

fn id(number: u64) -> VolumeId {
    VolumeId::new(number).unwrap()
}

/// Volume 1 has the snapshot 1.
fn with_snapshot(script: &str) -> State {
    let mut state = prepared(&format!("{WRITTEN} snapshot 1 1 a{script}"));
    state.level = FeatureLevel::COMPACTION;
    state
}

fn raise(state: &mut State, volume: u64, format: VolumeFormat) -> VolumeFormat {
    state.apply(Command::RaiseFormat { volume: id(volume), epoch: Epoch(1), format }).0.unwrap();
    state.volumes[&id(volume)].format
}

#[test]
fn old_clients_are_refused_the_new_format_and_its_clones() {
    let mut state = with_snapshot("");
    assert_eq!(raise(&mut state, 1, VolumeFormat::New), VolumeFormat::New);
    for line in ["unlock 1 1", "clone 1 1 c"] {
        state.apply(parse(line)).0.unwrap();
    }
    for line in ["lock 1 3", "pin 1 1 3", "lock 2 3"] {
        let refusal = state.apply(parse(line)).0.unwrap_err().to_string();
        assert!(refusal.contains("whose format this program cannot read; upgrade it"), "{refusal}");
    }
}

#[test]
fn only_old_readers_keep_the_old_format() {
    let mut state = with_snapshot("\npin 1 1 3");
    assert_eq!(raise(&mut state, 1, VolumeFormat::New), VolumeFormat::Old);
    let mut state = with_snapshot("");
    state
        .apply(Command::PinAnySnapshot {
            volume: id(1),
            snapshot: SnapshotId(1),
            session: SessionId(3),
        })
        .0
        .unwrap();
    assert_eq!(raise(&mut state, 1, VolumeFormat::New), VolumeFormat::New);
}

#[test]
fn nothing_is_compacted_while_an_old_client_may_use_the_volume_or_a_clone() {
    let mut state = with_snapshot("\nclone 1 1 c\nlock 2 3");
    let begin = |state: &mut State| state.apply(Command::BeginCompaction(id(1))).0.map(drop);
    assert_eq!(raise(&mut state, 1, VolumeFormat::New), VolumeFormat::Upgradable);
    assert_eq!(begin(&mut state), Err(Refusal::Conflict));
    raise(&mut state, 2, VolumeFormat::Upgradable);
    let mut read_by_old_client = state.clone();
    read_by_old_client.apply(parse("pin 1 1 3")).0.unwrap();
    assert_eq!(
        (begin(&mut read_by_old_client), begin(&mut state)),
        (Err(Refusal::Conflict), Ok(()))
    );
    assert_eq!(state.volumes[&id(2)].format, VolumeFormat::New);
}

#[test]
fn a_forwarding_stays_until_every_map_that_needs_it_has_adopted_it_or_is_gone() {
    let mut state = with_snapshot("");
    raise(&mut state, 1, VolumeFormat::Upgradable);
    let mut begin = || match state.apply(Command::BeginCompaction(id(1))).0.unwrap().outcome {
        Outcome::INode(first) => first,
        other => panic!("{other:?}"),
    };
    let (replaced, running) = (begin(), begin());
    let end = |first: INodeIndex| {
        let forwarding = Forwarding {
            id: first,
            keeper: SnapshotId(1),
            map: first,
            length: 0,
            sources: 2,
            targets: 1,
        };
        Command::EndCompaction { volume: id(1), id: first, forwarding: Some(forwarding) }
    };
    assert_eq!(state.apply(end(replaced)).0, Err(Refusal::Conflict));
    state.apply(end(running)).0.unwrap();
    let Command::CommitHead { volume, mut head } = parse("head 1 1 4 3 0 0") else {
        unreachable!()
    };
    head.adopted = Some(running);
    let left = [Command::CommitHead { volume, head }, parse("drop 1 1")].map(|command| {
        state.apply(command).0.unwrap();
        state.volumes[&volume].compaction.forwardings.len()
    });
    assert_eq!(left, [1, 0]);
}

#[test]
fn a_sweep_is_outdated_once_the_writer_has_taken_its_lock_again() {
    let mut state = prepared(&format!("{WRITTEN} expire 3"));
    state.level = FeatureLevel::HOLDS;
    let version = state.volumes[&id(1)].content_version();
    let Ok(Outcome::Session(session)) =
        state.apply(parse("open alice 1000")).0.map(|it| it.outcome)
    else {
        panic!("no session")
    };
    for line in [&format!("relock 1 {} 1", session.0), "unlock 1 1"] {
        state.apply(parse(line)).0.unwrap();
    }
    state.apply(Command::MarkSwept { volume: id(1), version }).0.unwrap();
    assert!(!state.volumes[&id(1)].is_clean);
}
