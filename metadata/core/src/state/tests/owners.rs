//! What belongs to a mirror or a restore, and who shares a volume.

use torus_blockstore::Epoch;

use super::feeds::{VOLUME, apply, state, transaction};
use super::script::parse;
use crate::model::{
    Command, FeatureLevel, Refusal, SessionId, Snapshot, SnapshotId, SnapshotOwner, VolumeEdit,
};
use crate::state::State;

fn edit(state: &mut State, edit: VolumeEdit) -> Result<(), Refusal> {
    apply(state, transaction(&[], &[edit])).map(drop)
}

fn claim(name: &str, owner: SnapshotOwner) -> VolumeEdit {
    VolumeEdit::Claim(name.to_owned(), Some(owner))
}

#[test]
fn a_mirror_has_its_snapshot_from_the_first_commit_until_it_lets_go() {
    let (state, own) = (&mut state(), claim("b", SnapshotOwner::Mirror("dr".to_owned())));
    assert_eq!(edit(state, own.clone()), Err(Refusal::Conflict));
    edit(state, VolumeEdit::SetMirror(Some("dr".to_owned()))).unwrap();
    edit(state, own).unwrap();
    apply(state, parse("snapshot 1 1 b")).unwrap();
    for line in ["drop! 1 2", "retire@ 1 2", "unprotect 1 2", "delete! 1", "trash 1", "retire 1"] {
        assert_eq!(apply(state, parse(line)), Err(Refusal::MIRRORED), "{line}");
    }
    apply(state, parse("drop 1 1")).unwrap();
    edit(state, VolumeEdit::SetMirror(None)).unwrap();
    apply(state, parse("drop 1 2")).unwrap();
}

#[test]
fn the_snapshot_of_a_fill_cannot_be_kept_or_restored() {
    let state = &mut state();
    edit(state, claim("a", SnapshotOwner::Fill)).unwrap();
    for line in ["protect 1 1", "restore 1 1 1"] {
        assert!(matches!(apply(state, parse(line)), Err(Refusal::NotFilled { .. })), "{line}");
    }
}

#[test]
fn claims_of_snapshots_that_never_came_do_not_pile_up() {
    let state = &mut state();
    for n in 0..100 {
        edit(state, claim(&format!("s{n}"), SnapshotOwner::Schedule)).unwrap();
    }
    apply(state, parse("snapshot 1 1 s99")).unwrap();
    let volume = &state.volumes[&VOLUME];
    assert_eq!(volume.snapshots[1].owner, Some(SnapshotOwner::Schedule));
    assert_eq!(volume.claims.len(), 15);
}

#[test]
fn a_writer_cannot_use_up_the_snapshots_of_a_schedule() {
    let state = &mut state();
    let first = state.volumes[&VOLUME].snapshots[0].clone();
    let taken = (2..=1024).map(|id| Snapshot {
        id: SnapshotId(id),
        name: format!("s{id}"),
        ..first.clone()
    });
    let volume = state.volume_mut(VOLUME).unwrap();
    volume.snapshots.extend(taken);
    volume.last_snapshot_id = SnapshotId(1024);
    assert_eq!(apply(state, parse("snapshot 1 1 more")).unwrap_err(), Refusal::SNAPSHOT_LIMIT);
    edit(state, claim("auto", SnapshotOwner::Schedule)).unwrap();
    apply(state, parse("snapshot 1 1 auto")).unwrap();
}

#[test]
fn a_client_shares_a_volume_until_its_session_ends_or_it_is_evicted() {
    for end in ["close 3", "evict 1 1"] {
        let state = &mut state();
        apply(state, Command::ShareVolume { volume: VOLUME, session: SessionId(3) }).unwrap();
        assert_eq!(state.volumes[&VOLUME].sharers.len(), 1);
        apply(state, parse(end)).unwrap();
        assert_eq!(state.volumes[&VOLUME].user(), None, "{end}");
    }
}

#[test]
fn a_writer_without_a_journal_ends_the_turns_of_those_before_it() {
    let state = &mut state();
    let mut since = |line| {
        apply(state, parse(line)).unwrap();
        state.volumes[&VOLUME].continuous_since.map(|Epoch(epoch)| epoch)
    };
    let lines = ["lock 1 3 7 1", "unlock 1 2", "lock 1 3 8 2", "lock 1 3", "lock 1 3 7 4"];
    assert_eq!(lines.map(&mut since), [2, 2, 2, 2, 5].map(Some));
}

#[test]
fn members_of_level_8_never_see_an_owner() {
    let state = &mut State { level: FeatureLevel::CSI, ..state() };
    let before = state.clone();
    assert!(edit(state, claim("b", SnapshotOwner::Schedule)).is_err());
    assert!(edit(state, VolumeEdit::SetMirror(None)).is_err());
    assert_eq!(*state, before);
    apply(state, parse("lock 1 3 7 1")).unwrap();
    assert_eq!(state.volumes[&VOLUME].continuous_since, None);
}

#[test]
fn a_retired_snapshot_in_the_trash_goes_with_its_last_clone() {
    let state = &mut state();
    for line in ["unlock 1 1", "clone 1 1 c", "trash 2", "retire@ 1 1", "trash 1"] {
        apply(state, parse(line)).unwrap();
    }
    assert_eq!(state.trash[&VOLUME].snapshots.len(), 1);
    apply(state, parse("purge 2")).unwrap();
    assert!(state.trash[&VOLUME].snapshots.is_empty() && !state.trash[&VOLUME].is_clean);
}
