//! What names and sizes may be, and other checks that several commands share.

use crate::model::{FeatureLevel, Lock, NAME_MAX, Refusal, Snapshot, Volume};

const SIZE_MAX: u64 = 256 << 40;
/// Maximum number of snapshots of a volume. It keeps the volume's record, which every change event
/// contains, below a megabyte.
const SNAPSHOTS_MAX: usize = 1024;

pub(super) fn check_size(size: u64) -> Result<(), Refusal> {
    match size {
        0 => Err(Refusal::SIZE_ZERO),
        1..=SIZE_MAX => Ok(()),
        _ => Err(Refusal::SIZE_LIMIT),
    }
}

/// Why a name is not valid.
pub(super) enum NameError {
    Length,
    Start,
    Character,
}

/// A name must be usable as an NBD export name, a file name and a command line argument. '@'
/// separates a volume's name from a snapshot's.
pub(super) fn name_error(name: &str) -> Option<NameError> {
    if name.is_empty() || name.len() > NAME_MAX {
        return Some(NameError::Length);
    }
    if name.starts_with(['-', '.']) {
        return Some(NameError::Start);
    }
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    (!name.chars().all(allowed)).then_some(NameError::Character)
}

/// Checks that a volume can have another snapshot, with this name.
pub(super) fn check_new_snapshot(
    volume: &Volume,
    name: &str,
    level: FeatureLevel,
) -> Result<(), Refusal> {
    // The snapshots of features count apart from those of users, so that no writer can stop the backups.
    let is_claimed = volume.claims.iter().any(|(claimed, _)| claimed == name);
    let is_rival =
        |it: &&Snapshot| level < FeatureLevel::OWNED_SNAPSHOTS || it.owner.is_some() == is_claimed;
    if name.starts_with(Snapshot::POINT) && name.len() <= NAME_MAX && volume.history.is_some() {
        return volume.kept_series().map(drop).ok_or(Refusal::NO_HISTORY);
    }
    match name_error(name) {
        Some(NameError::Length) => Err(Refusal::SNAPSHOT_NAME_LENGTH),
        Some(NameError::Start) => Err(Refusal::SNAPSHOT_NAME_START),
        Some(NameError::Character) => Err(Refusal::SNAPSHOT_NAME_CHARACTER),
        None if volume.listed_snapshots().any(|snapshot| snapshot.name == name) => {
            let volume = volume.name.clone();
            let snapshot = name.to_owned();
            Err(Refusal::SnapshotExists { volume, snapshot })
        }
        None if volume.listed_snapshots().filter(is_rival).count() >= SNAPSHOTS_MAX => {
            Err(Refusal::SNAPSHOT_LIMIT)
        }
        None => Ok(()),
    }
}

pub(super) fn in_use(volume: &Volume, lock: &Lock) -> Refusal {
    Refusal::InUse { name: volume.name.clone(), owner: lock.owner.clone() }
}

/// The last second that no new point may hide. Older members have no such rule.
pub(super) fn recorded_until(level: FeatureLevel, now: u64) -> u64 {
    if level >= FeatureLevel::HOLDS { now } else { 0 }
}
