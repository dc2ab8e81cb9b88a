//! Records, and volumes that peers feed.

use torus_blockstore::{Epoch, VolumeId};

use super::prepared;
use super::script::parse;
use super::snapshots::WRITTEN;
use crate::fixtures;
use crate::model::{
    Command, FeatureLevel, Feed, RecordEdit, Refusal, Revision, SessionId, SnapshotId, Table,
    Transaction, VolumeEdit,
};
use crate::state::State;

pub(super) const VOLUME: VolumeId = VolumeId::new(1).unwrap();
const LOCK: Command =
    Command::LockFedVolume { volume: VOLUME, session: SessionId(3), writer: None, former: None };

pub(super) fn state() -> State {
    State { level: FeatureLevel::OWN, ..prepared(&format!("{WRITTEN} snapshot 1 1 a")) }
}

/// Sends the command through its encoding. A refusal must change nothing.
#[track_caller]
pub(super) fn apply(state: &mut State, command: Command) -> Result<Revision, Refusal> {
    let before = state.clone();
    let response = state.apply(minicbor::decode(&crate::codec::encode(&command)).unwrap()).0;
    response.map(|it| it.revision).inspect_err(|_| assert_eq!(*state, before))
}

pub(super) fn transaction(former: &[Option<Revision>], edits: &[VolumeEdit]) -> Command {
    let record = |&former| RecordEdit {
        table: Table::Series,
        key: "a".to_owned(),
        former,
        value: Some(vec![1].into()),
    };
    let volumes = edits.iter().map(|edit| (VOLUME, edit.clone())).collect();
    Command::Transact(Transaction { records: former.iter().map(record).collect(), volumes })
}

#[test]
fn a_transaction_changes_everything_or_nothing() {
    let state = &mut state();
    let written = apply(state, transaction(&[None], &[])).ok();
    for stale in [
        transaction(&[None], &[VolumeEdit::Demote(None)]),
        transaction(&[written], &[VolumeEdit::Demote(None), VolumeEdit::Fence(Epoch(1))]),
        transaction(&[written], &[VolumeEdit::Reset(None)]),
    ] {
        assert_eq!(apply(state, stale), Err(Refusal::Conflict));
    }
    apply(state, transaction(&[written], &[VolumeEdit::Demote(None), VolumeEdit::Fence(Epoch(2))]))
        .unwrap();
    state.begin_generation(0);
    apply(state, transaction(&[None], &[])).unwrap();
}

#[test]
fn nobody_writes_a_standby_and_no_write_is_lost_by_a_demotion() {
    let (state, demote) =
        (&mut state(), |id| transaction(&[], &[VolumeEdit::Demote(Some(SnapshotId(id)))]));
    assert!(matches!(apply(state, demote(1)), Err(Refusal::InUse { .. })));
    for line in ["head 1 1 3 1 9 0", "snapshot 1 1 b", "unlock 1 1"] {
        apply(state, parse(line)).unwrap();
    }
    assert_eq!(apply(state, demote(1)), Err(Refusal::Conflict));
    apply(state, demote(2)).unwrap();
    for command in ["lock 1 3", "relock 1 3 1", "relock 1 3 2", "grow 1 8192", "head 1 1 4 1 9 0"]
        .map(parse)
        .into_iter()
        .chain([LOCK])
    {
        assert!(apply(state, command.clone()).is_err(), "{command:?}");
    }
    apply(state, transaction(&[], &[VolumeEdit::Release])).unwrap();
    apply(state, parse("lock 1 3")).unwrap();
}

#[test]
fn old_clients_do_not_open_what_they_cannot_read() {
    for key in [None, Some(fixtures::key(1))] {
        let state = &mut state();
        state.volume_mut(VOLUME).unwrap().feed = Some(Feed::Preparing);
        assert!(apply(state, LOCK).is_err());
        let complete = VolumeEdit::Complete {
            name: "b".to_owned(),
            size: 4096,
            created_ms: 0,
            key: key.clone(),
        };
        apply(state, transaction(&[], &[complete])).unwrap();
        assert!(apply(state, parse("lock 1 3")).is_err() && apply(state, LOCK).is_ok());
        apply(state, transaction(&[], &[VolumeEdit::Release])).unwrap();
        apply(state, parse("clone 1 1 c")).unwrap();
        assert_eq!(
            ["lock 1 3", "lock 2 3"].map(|line| apply(state, parse(line)).is_ok()),
            [key.is_none(); 2]
        );
    }
}
