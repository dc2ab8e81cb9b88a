//! Which volumes are compressed, and from when on.

use torus_blockstore::{BlockSpec, VolumeId};

use super::snapshots::WRITTEN;
use super::{State, parse, prepared};
use crate::model::{
    Command, FeatureLevel, Feed, ProtectedKey, Refusal, Transaction, Volume, VolumeDefaults,
    VolumeEdit, VolumeSetting,
};

const KEY: ProtectedKey =
    ProtectedKey { salt: [0; 16], memory_kib: 8, passes: 1, encrypted: [0; 48] };

fn id(number: u64) -> VolumeId {
    VolumeId::new(number).unwrap()
}

/// Volume 1 has the snapshot 1.
fn state() -> State {
    State { level: FeatureLevel::COMPRESSION, ..prepared(&format!("{WRITTEN} snapshot 1 1 a")) }
}

fn compress(state: &mut State, volume: u64) -> Result<(), Refusal> {
    let settings = vec![VolumeSetting::Compress(true)];
    state.apply(Command::ChangeVolume { volume: id(volume), settings }).0.map(drop)
}

#[test]
fn the_default_is_only_for_new_volumes_without_a_key_or_a_parent() {
    let mut state = state();
    let create =
        |name: &str, key| Command::CreateVolume { name: name.into(), size: 4096, spec: None, key };
    let on = Command::SetVolumeDefaults(VolumeDefaults {
        is_compressed: true,
        ..VolumeDefaults::default()
    });
    for command in [on, create("new", None), create("sealed", Some(KEY)), parse("clone 1 1 before")]
    {
        state.apply(command).0.unwrap();
    }
    assert_eq!(compress(&mut state, 3), Err(Refusal::COMPRESS_ENCRYPTED));
    assert!(!state.volumes[&id(1)].is_compressed);
    compress(&mut state, 1).unwrap();
    state.apply(parse("clone 1 1 after")).0.unwrap();
    let found: Vec<_> = state.volumes.values().map(|it| it.is_compressed).collect();
    assert_eq!(found, [true, true, false, false, true]);
    assert!(!state.volumes.values().any(Volume::compresses), "no writer has asked for the format");
}

#[test]
fn a_standby_gets_the_format_without_a_writer() {
    let mut state = state();
    let standby = |number, is_compressed| {
        let new = Volume::new(id(number), format!("s{number}"), 4096, BlockSpec::default());
        let new = Volume { is_compressed, feed: Some(Feed::Standby), ..new };
        (id(number), VolumeEdit::Create(Box::new(new)))
    };
    let volumes = vec![standby(2, true), standby(3, false)];
    let create = Command::Transact(Transaction { volumes, ..Transaction::default() });
    assert_eq!(create.level(), FeatureLevel::COMPRESSION);
    state.apply(create).0.unwrap();
    assert_eq!([2, 3].map(|it| state.volumes[&id(it)].compresses()), [true, false]);
    compress(&mut state, 3).unwrap();
    assert!(state.volumes[&id(3)].compresses());
}
