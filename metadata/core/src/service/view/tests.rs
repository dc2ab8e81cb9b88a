//! Scripts for the content of a view.

use expect_test::{Expect, expect};
use torus_blockstore::BlockSpec;

use super::*;
use crate::model::{Answer, Event};

fn id(number: u64) -> VolumeId {
    VolumeId::new(number).unwrap()
}

/// Runs steps with `VOLUME@REVISION`: `l` (listed, and the next two IDs are lost), `f` (followed), `u` (unused),
/// `c` (changed), `d` (deleted). The size of a volume is the revision of its change. Shows that of volume 1.
#[track_caller]
fn check(scope: Scope, script: &str, expected: Expect) {
    let (mut known, mut users, mut output) = (Known::new(scope), Vec::new(), String::new());
    for step in script.split(' ') {
        let numbers: Vec<u64> = step[1..].split('@').flat_map(str::parse).collect();
        let (number, revision) = (numbers[0], Revision(numbers[1]));
        let volume = Volume::new(id(number), String::new(), revision.0, BlockSpec::default());
        let changed = |event| WatchItem::Events { revision, events: vec![event] };
        match &step[..1] {
            "l" => known.apply(WatchItem::Listed(Answer::Volumes {
                trash: Vec::new(),
                volumes: vec![volume],
                last_volume_id: number + 2,
                lost: vec![number + 1..=number + 2],
                revision,
            })),
            "f" => users.push(known.follow((revision, volume))),
            "u" => users.retain(|user| user.borrow().1.id != volume.id),
            "c" => known.apply(changed(Event::VolumeChanged(volume))),
            _ => known.apply(changed(Event::VolumeDeleted(volume.id))),
        }
        output += step;
        if known.needs_new_watch() {
            let (from, filter) = known.begin_watch();
            let ids: Vec<_> = filter.volumes.iter().flatten().map(|id| id.get()).collect();
            output += &format!(" watch {ids:?} from {}", from.unwrap());
        }
        if let Some(all) = &known.all {
            let deleted: Vec<_> = (1..10).filter(|number| all.is_deleted(id(*number))).collect();
            assert_eq!(deleted.len() as u64, all.deleted());
            output += &format!(" deleted {deleted:?}");
        }
        output += &format!(": {:?}\n", known.volume(id(1), |volume| volume.size));
    }
    expected.assert_eq(&output);
}

#[test]
fn a_watch_that_is_ahead_goes_back_for_a_new_volume() {
    check(
        Scope::InUse,
        "l2@9 f1@5 f2@10 c1@6 u1@0 c1@11",
        expect![[r"
        l2@9: None
        f1@5 watch [1] from 5: Some(5)
        f2@10 watch [1, 2] from 5: Some(5)
        c1@6: Some(6)
        u1@0 watch [2] from 6: None
        c1@11: None
    "]],
    );
}

#[test]
fn a_volume_in_use_never_goes_back_and_outlives_its_deletion() {
    check(
        Scope::InUse,
        "f1@8 l1@3 c1@4 f1@7 c1@9 d1@10",
        expect![[r"
        f1@8: Some(8)
        l1@3 watch [1] from 3: Some(8)
        c1@4: Some(8)
        f1@7: Some(8)
        c1@9: Some(9)
        d1@10: Some(9)
    "]],
    );
}

#[test]
fn neither_lost_nor_later_volumes_count_as_deleted() {
    check(
        Scope::All,
        "l1@1 f5@9 c4@2 d4@3 f1@1 c4@2 d2@4",
        expect![[r"
        l1@1 deleted []: Some(1)
        f5@9 watch [] from 1 deleted []: Some(1)
        c4@2 deleted []: Some(1)
        d4@3 deleted [4]: Some(1)
        f1@1 watch [] from 1 deleted [4]: Some(1)
        c4@2 deleted [4]: Some(1)
        d2@4 deleted [2, 3, 4]: Some(1)
    "]],
    );
}
