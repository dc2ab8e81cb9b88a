//! Strategies for random refusals.

use proptest::prelude::*;
use torus_blockstore::Epoch;

use super::values::volume_ids;
use crate::model::refusal::REASONS;
use crate::model::{FeatureLevel, Refusal, RingVersion};

pub(super) fn refusals() -> impl Strategy<Value = Refusal> {
    let n = any::<u64>;
    prop_oneof![
        Just(Refusal::AlreadyInitialised),
        Just(Refusal::NotInitialised),
        proptest::sample::select(REASONS).prop_map(Refusal::Invalid),
        ".*".prop_map(|name| Refusal::VolumeExists { name }),
        ".*".prop_map(|name| Refusal::NoSuchVolume { name }),
        volume_ids().prop_map(|id| Refusal::NoSuchVolumeId { id }),
        (".*", ".*").prop_map(|(name, owner)| Refusal::InUse { name, owner }),
        (n(), n()).prop_map(|(found, current)| {
            Refusal::StaleEpoch { found: Epoch(found), current: Epoch(current) }
        }),
        n().prop_map(|epoch| Refusal::NotLocked { epoch: Epoch(epoch) }),
        Just(Refusal::NoSuchSession),
        (n(), n()).prop_map(|(current, found)| {
            Refusal::RingVersion { current: RingVersion(current), found: RingVersion(found) }
        }),
        n().prop_map(|version| Refusal::NoSuchRing(RingVersion(version))),
        Just(Refusal::NoSuchPeer),
        Just(Refusal::PeerInRing),
        Just(Refusal::PeerInWindow),
        Just(Refusal::Superseded),
        Just(Refusal::WindowOrder),
        Just(Refusal::HeadOrder),
        refusals_about_snapshots(),
    ]
}

fn refusals_about_snapshots() -> impl Strategy<Value = Refusal> {
    let n = any::<u64>;
    prop_oneof![
        (".*", ".*").prop_map(|(volume, snapshot)| Refusal::SnapshotExists { volume, snapshot }),
        ".*".prop_map(|volume| Refusal::NoSuchSnapshot { volume }),
        (".*", ".*", n()).prop_map(|(volume, snapshot, clones)| {
            Refusal::HasClones { volume, snapshot, clones }
        }),
        (".*", n()).prop_map(|(volume, snapshots)| Refusal::HasSnapshots { volume, snapshots }),
        (".*", ".*").prop_map(|(volume, snapshot)| Refusal::SnapshotInUse { volume, snapshot }),
        ".*".prop_map(|name| Refusal::NoWriter { name }),
        Just(Refusal::SeveralWriters),
        Just(Refusal::NoCheckpoint),
        Just(Refusal::OnlyWriterShrinks),
        Just(Refusal::NoSuchRequest),
        Just(Refusal::Level { needed: FeatureLevel(3), present: FeatureLevel(2) }),
    ]
}
