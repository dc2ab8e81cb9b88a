//! The [warnings](super::rules) about the settings of a volume, as sentences. Pure.

use torus_metadata::Volume;

use super::rules;
use super::warning::Warning;
use crate::metadata::Metadata;
use crate::peers::probe::Statuses;

/// Why a volume does not compress although it should.
pub fn compression_delay(volume: &Volume, all: &[Volume]) -> Option<String> {
    rules::compression_delay(volume, all).as_ref().map(Warning::sentence)
}

/// A warning if a clone shares data that has fewer copies than its own.
pub fn fewer_shared_copies(volume: &Volume, metadata: &Metadata) -> Option<String> {
    rules::fewer_shared_copies(volume, metadata).as_ref().map(Warning::sentence)
}

/// What follows from new classes or another number of copies.
pub fn after_change(
    before: &Volume,
    after: &Volume,
    metadata: &Metadata,
    statuses: &Statuses,
) -> Vec<String> {
    rules::of_placement(before, after, metadata, statuses).iter().map(Warning::sentence).collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::fixtures::{clone_of, cluster, up, with_snapshots};

    #[test]
    fn the_clone_that_keeps_compression_off_is_named() {
        let parent = Volume { is_compressed: true, ..with_snapshots(1, "base") };
        assert_eq!(compression_delay(&parent, &[]), None, "its next writer compresses");
        let all = [parent.clone(), clone_of(&parent, 2, "copy")];
        expect!["Nothing is compressed yet, as its clones may be used by older programs: open copy once with this version."].assert_eq(&compression_delay(&parent, &all).unwrap());
    }

    #[test]
    fn a_change_says_which_data_it_leaves_out() {
        let mut metadata = cluster(2, "a:ssd* b:ssd* a:hdd b:hdd").store.unwrap().metadata;
        let parent =
            Volume { block_spec: "crc,rep=1".parse().unwrap(), ..with_snapshots(1, "base") };
        let before = clone_of(&parent, 2, "copy");
        let mut after = before.clone();
        (after.classes.class, after.classes.cold_after_ms) = ("ssd".parse().ok(), Some(60_000));
        metadata.volumes = vec![parent, after.clone()];
        expect![[r#"
            No data moves by age yet; give it a --cold-code, or a --cold-class that differs from its class.
            The data that it shares with base has only 1 copy: give that volume more copies, or flatten this one.
            The data that it shares with base follows the settings of that volume."#]]
        .assert_eq(&after_change(&before, &after, &metadata, &up(&[1, 2, 3, 4])).join("\n"));
    }
}
