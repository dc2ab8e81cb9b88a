//! The names that volumes and snapshots of Kubernetes have in Torus.
//!
//! The same request gives the same name, so a repeated one finds what the first has made.

use std::collections::BTreeSet;

use torus_blockstore::VolumeId;
use torus_dial::fingerprint_of;
use torus_metadata::{Snapshot, Volume};

const SINGLE: &str = "csi-";
const GROUP: &str = "csi.group-";
/// The snapshot that nodes of version 0.1 attach in place of a volume that many of them read.
pub const READ_ONLY: &str = Snapshot::FOR_READERS;
/// The longest name of a request, in bytes (section "Size Limits"), and the longest value of a label.
const NAME_MAX: usize = 128;
pub(crate) const LABEL_MAX: usize = 63;

/// Names such as `pvc-UUID` stay as they are.
pub fn of_volume(name: &str) -> String {
    let kept = plain(name, NAME_MAX);
    if kept == name { kept } else { format!("{kept}{}", digest(name)) }
}

pub fn of_snapshot(name: &str) -> String {
    format!("{SINGLE}{}", of_volume(name))
}

/// The snapshot by which a volume is cloned.
pub fn for_clone(name: &str) -> String {
    format!("{}{}", Snapshot::FOR_CLONE, of_volume(name))
}

/// The next snapshot for the readers of a volume.
pub fn for_readers(volume: &Volume) -> String {
    format!("{READ_ONLY}.csi-{}", volume.last_snapshot_id)
}

/// How the snapshots of all groups with this name begin.
pub fn start_of_group(name: &str) -> String {
    format!("{GROUP}{}-", digest(name))
}

/// The name of each snapshot of a group. It tells a group that was interrupted from one of fewer volumes.
pub fn of_group(name: &str, volumes: &BTreeSet<VolumeId>) -> String {
    let ids: Vec<_> = volumes.iter().map(ToString::to_string).collect();
    format!("{}{}", start_of_group(name), digest(&ids.join(" ")))
}

pub fn is_of_group(snapshot: &str) -> bool {
    snapshot.starts_with(GROUP)
}

/// Whether Kubernetes has asked for this snapshot, so that it must outlive its volume.
pub fn is_requested(snapshot: &str) -> bool {
    snapshot.starts_with(SINGLE) || is_of_group(snapshot)
}

/// As much of a text as a label can hold.
pub fn label(text: &str) -> String {
    plain(text, LABEL_MAX)
}

/// 32 hexadecimal digits.
pub fn digest(text: &str) -> String {
    fingerprint_of(text.as_bytes()).simple().to_string()
}

pub(crate) fn plain(text: &str, most: usize) -> String {
    let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || "._-".contains(*letter);
    text.chars().filter(is_plain).skip_while(|it| ".-".contains(*it)).take(most).collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn any_text_becomes_a_name_of_its_own() {
        let volumes = [7, 9].map(|id| VolumeId::new(id).unwrap()).into();
        let mut found = ["pvc-1f", "a b", "ab", "-ü."].map(of_snapshot).to_vec();
        found.push(of_group("nightly", &volumes));
        expect![[r#"
            csi-pvc-1f
            csi-abc8687a08aa5d8ed2844328fa6a697ab8
            csi-ab
            csi-b9e91a0f3e398ce687fbd0d6985887e8
            csi.group-2a3b62b53ddb8f16bb63d22202a36081-68387016c4cc8990add5a8116f7032d7"#]]
        .assert_eq(&found.join("\n"));
        assert!(found.iter().all(|name| is_requested(name)));
        assert!(for_clone(&"x".repeat(1000)).len() <= 255);
    }
}
