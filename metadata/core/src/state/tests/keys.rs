//! The keys of encrypted volumes.

use torus_blockstore::VolumeId;

use super::prepared;
use super::snapshots::WRITTEN;
use crate::fixtures;
use crate::model::{Command, FeatureLevel, Outcome, Refusal, SnapshotId, Volume};
use crate::state::State;

fn create(state: &mut State) -> Result<Volume, Refusal> {
    let (name, key) = ("v".to_owned(), Some(fixtures::key(1)));
    match state.apply(Command::CreateVolume { name, size: 1, spec: None, key }).0?.outcome {
        Outcome::Volume(volume) => Ok(volume),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_key_changes_only_from_the_one_that_is_known() {
    let mut state = State { level: FeatureLevel::OWN, ..State::default() };
    state.apply(fixtures::init()).0.unwrap();
    let volume = create(&mut state).unwrap().id;
    let mut change = |former, key| {
        let (former, key) = ([former; 16], fixtures::key(key));
        state.apply(Command::ChangeVolumeKey { volume, former, key }).0.map(drop)
    };
    assert_eq!(change(1, 2), Ok(()));
    assert_eq!(change(1, 3), Err(Refusal::KEY_CHANGED));
    assert_eq!(state.volumes[&volume].key, Some(fixtures::key(2)));
}

#[test]
fn a_clone_has_the_key_of_its_parent() {
    let mut state = prepared(&format!("{WRITTEN} snapshot 1 1 a"));
    let (volume, snapshot) = (VolumeId::new(1).unwrap(), SnapshotId(1));
    state.volume_mut(volume).unwrap().key = Some(fixtures::key(1));
    let clone = Command::CloneVolume { volume, snapshot, name: "c".to_owned() };
    let Outcome::Volume(clone) = state.apply(clone).0.unwrap().outcome else { panic!() };
    assert_eq!(clone.key, Some(fixtures::key(1)));
}

#[test]
fn old_members_get_no_encrypted_volumes() {
    let mut state = State { level: FeatureLevel(3), ..State::default() };
    state.apply(fixtures::init()).0.unwrap();
    assert!(matches!(create(&mut state), Err(Refusal::Level { .. })));
}
