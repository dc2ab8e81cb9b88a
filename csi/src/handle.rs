//! The texts by which Kubernetes knows volumes and snapshots. It stores them for good.
//!
//! | of           | handle                    | example        |
//! |--------------|---------------------------|----------------|
//! | a volume     | `CLUSTER-VOLUME`, or `VOLUME` where a person writes it | `750ee96c-42` |
//! | a snapshot   | the same, then `@SNAPSHOT` | `750ee96c-42@3` |
//!
//! They have IDs, which are never used twice and survive a renaming. `CLUSTER` is the start of the cluster's ID: a cluster
//! that was built anew gives the same numbers to other volumes.

use torus_blockstore::VolumeId;
use torus_metadata::SnapshotId;
use uuid::Uuid;

/// Writes and reads the handles of one cluster. What it cannot read does not exist there.
#[derive(Clone, Debug)]
pub struct Handles {
    prefix: String,
}

impl Handles {
    pub fn of(cluster: Uuid) -> Self {
        Self { prefix: format!("{:08x}-", cluster.as_fields().0) }
    }

    pub fn of_volume(&self, volume: VolumeId) -> String {
        format!("{}{volume}", self.prefix)
    }

    pub fn of_snapshot(&self, volume: VolumeId, snapshot: SnapshotId) -> String {
        format!("{}@{snapshot}", self.of_volume(volume))
    }

    pub fn volume(&self, handle: &str) -> Option<VolumeId> {
        VolumeId::new(number(handle.strip_prefix(&self.prefix).unwrap_or(handle))?)
    }

    pub fn snapshot(&self, handle: &str) -> Option<(VolumeId, SnapshotId)> {
        let (volume, snapshot) = handle.split_once('@')?;
        Some((self.volume(volume)?, SnapshotId(number(snapshot)?)))
    }
}

/// Each number has one spelling.
fn number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number: &u64| number.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_belong_to_one_cluster() {
        let handles = Handles::of(Uuid::from_u128(0x050e_e96c << 96));
        let id = VolumeId::new(42).unwrap();
        assert_eq!(handles.of_snapshot(id, SnapshotId(3)), "050ee96c-42@3");
        assert_eq!(handles.snapshot("050ee96c-42@3"), Some((id, SnapshotId(3))));
        assert_eq!([handles.volume("050ee96c-42"), handles.volume("42")], [Some(id); 2]);
        for other in ["", "0", "+42", "042", "150ee96c-42", "050ee96c-42@3", "../42", "050ee96c-"] {
            assert_eq!(handles.volume(other), None, "{other}");
        }
        assert_eq!(handles.snapshot("050ee96c-42"), None);
    }
}
