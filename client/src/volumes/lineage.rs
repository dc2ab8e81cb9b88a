//! How volumes, snapshots and clones depend on each other. Pure.

use torus_metadata::{Snapshot, Volume};

use crate::name::{SnapshotName, final_name};

/// Whether the import that filled the volume was killed.
pub fn is_leftover(volume: &Volume) -> bool {
    final_name(&volume.name).is_some() && volume.lock.is_none()
}

/// The name of the snapshot that a clone was made from.
pub fn parent(volume: &Volume, volumes: &[Volume]) -> Option<String> {
    let parent = volume.parent?;
    let Some(found) = volumes.iter().find(|other| other.id == parent.volume) else {
        return Some(format!("volume {}, snapshot {}", parent.volume, parent.snapshot));
    };
    let snapshot = found.snapshots.iter().find(|snapshot| snapshot.id == parent.snapshot);
    if snapshot.is_some_and(|it| it.point().is_some()) {
        return Some(format!("{}@(history)", found.name));
    }
    let snapshot = snapshot.map_or_else(|| parent.snapshot.to_string(), |it| it.name.clone());
    Some(format!("{}@{snapshot}", found.name))
}

/// The names of the clones of a snapshot.
pub fn clones_of<'a>(volume: &Volume, snapshot: &Snapshot, volumes: &'a [Volume]) -> Vec<&'a str> {
    let is_clone = |other: &&Volume| {
        other.parent.is_some_and(|it| (it.volume, it.snapshot) == (volume.id, snapshot.id))
    };
    volumes.iter().filter(is_clone).map(|clone| &*clone.name).collect()
}

/// The names of the clones of all snapshots of a volume.
pub fn clones<'a>(volume: &Volume, volumes: &'a [Volume]) -> Vec<&'a str> {
    volume.snapshots.iter().flat_map(|snapshot| clones_of(volume, snapshot, volumes)).collect()
}

/// The snapshots of a clone that share data with its parent.
pub fn sharing_snapshots(clone: &Volume) -> impl Iterator<Item = SnapshotName> {
    let sharing = clone.listed_snapshots().filter(|snapshot| snapshot.needs_parent);
    sharing.map(|it| SnapshotName { volume: clone.name.clone(), snapshot: it.name.clone() })
}

/// Whether the history of a clone has times at which it shared data with its parent.
pub(super) fn history_shares(clone: &Volume) -> bool {
    clone.points().any(|it| it.needs_parent)
}

/// The commands after which no clone needs a snapshot.
pub(crate) fn steps_to_release(
    volume: &Volume,
    snapshot: &Snapshot,
    volumes: &[Volume],
) -> Vec<String> {
    let clones = clones_of(volume, snapshot, volumes);
    let clones = volumes.iter().filter(|other| clones.contains(&&*other.name));
    let steps = clones.flat_map(|clone| {
        let by_head = clone.parent.is_some_and(|parent| parent.needed_by_head);
        let flatten = by_head.then(|| format!("'torusctl volume flatten {}'", clone.name));
        let delete = |name| format!("'torusctl snapshot delete {name}'");
        let off = history_shares(clone)
            .then(|| format!("'torusctl volume set {} --history off'", clone.name));
        // A point that has expired stays for its own clones.
        let kept = clone.snapshots.iter().filter(|it| it.needs_parent && it.point().is_some());
        let heirs = kept.flat_map(|point| steps_to_release(clone, point, volumes));
        flatten.into_iter().chain(sharing_snapshots(clone).map(delete)).chain(off).chain(heirs)
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::fixtures::{clone_of, with_snapshots};

    #[test]
    fn a_shared_snapshot_is_released_by_flattening_and_by_deleting_snapshots() {
        let golden = with_snapshots(1, "golden");
        let mut flat = Volume { snapshots: golden.snapshots.clone(), ..clone_of(&golden, 2, "a") };
        flat.snapshots[1].needs_parent = true;
        flat.parent.as_mut().unwrap().needed_by_head = false;
        let volumes = [golden.clone(), flat, clone_of(&golden, 3, "b")];
        expect!["'torusctl snapshot delete a@tue', 'torusctl volume flatten b'"]
            .assert_eq(&steps_to_release(&golden, &golden.snapshots[0], &volumes).join(", "));
    }
}
