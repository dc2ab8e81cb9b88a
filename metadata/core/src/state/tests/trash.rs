//! The trash, protected snapshots, and snapshots of closed volumes.

use std::time::Duration;

use expect_test::expect;

use super::script::parse;
use super::snapshots::WRITTEN;
use super::{check_on, prepared};
use crate::model::{Command, FeatureLevel, Refusal};
use crate::state::State;

/// Volume 1 has snapshot 1 and no writer.
fn closed() -> State {
    State { level: FeatureLevel::OWN, ..prepared(&format!("{WRITTEN} snapshot 1 1 a\nunlock 1 1")) }
}

#[test]
fn a_deleted_volume_can_come_back_for_a_week() {
    check_on(
        closed(),
        "purge 1
        trash 1
        lock 1 3
        create v 1
        age 168
        undelete 1 v
        undelete 1 w
        all 1
        trash 1
        age 168
        age 1
        undelete 1 w",
        expect![[r#"
            purge 1: there is no volume with ID 1
            trash 1: r9 done +volume 1
            lock 1 3: there is no volume with ID 1
            create v 1: r10 volume 2 +volume 2
            age 168: r11 done
            undelete 1 v: volume "v" already exists
            undelete 1 w: r12 volume 1 +volume 1
            all 1: w size 4096 unclean
                head 1:2 epoch 1 log 1/8/0
                snapshot 1=a size 4096 head 1:2 epoch 1 log 1/8/0 readers []
            trash 1: r13 done +volume 1
            age 168: r14 done
            age 1: r15 done -volume 1
            undelete 1 w: there is no volume with ID 1
        "#]],
    );
}

#[test]
fn a_deleted_clone_goes_with_what_it_needs() {
    check_on(
        closed(),
        "clone 1 1 c
        trash 1
        trash 2
        trash 1
        undelete 2 c
        undelete 1 v
        drop 1 1",
        expect![[r#"
            clone 1 1 c: r9 volume 2 +volume 2
            trash 1: 1 clone was made from snapshot "a" of volume "v"; flatten or delete it first
            trash 2: r10 done +volume 2
            trash 1: r11 done +volume 1
            undelete 2 c: the volume is not valid: it is a clone of a deleted volume; undelete that one first
            undelete 1 v: r12 volume 1 +volume 1
            drop 1 1: r13 done +volume 1 -volume 2
        "#]],
    );
}

#[test]
fn a_purge_takes_the_deleted_clones_too() {
    check_on(
        closed(),
        "clone 1 1 c
        trash 2
        trash 1
        purge 1",
        expect![[r#"
            clone 1 1 c: r9 volume 2 +volume 2
            trash 2: r10 done +volume 2
            trash 1: r11 done +volume 1
            purge 1: r12 done -volume 1 -volume 2
        "#]],
    );
}

#[test]
fn the_ring_of_a_log_in_the_trash_is_kept() {
    check_on(
        closed(),
        "lock 1 3
        reserve 1 2 1
        window 1 2 9 1 0 4
        unlock 1 2
        trash 1
        ring 2
        rings -
        purge 1
        rings -",
        expect![[r#"
            lock 1 3: r9 epoch 2 +volume 1
            reserve 1 2 1: r10 inode 10 +volume 1
            window 1 2 9 1 0 4: r11 done +volume 1
            unlock 1 2: r12 done +volume 1
            trash 1: r13 done +volume 1
            ring 2: r14 done +ring 2
            rings: [1, 2]
            purge 1: r15 done -volume 1
            rings: [2]
        "#]],
    );
}

#[test]
fn nothing_deletes_a_protected_snapshot() {
    check_on(
        closed(),
        "protect 1 2
        protect 1 1
        drop! 1 1
        trash 1
        delete! v
        unprotect 1 1
        drop 1 1",
        expect![[r#"
            protect 1 2: volume "v" has no such snapshot
            protect 1 1: r9 done +volume 1
            drop! 1 1: the deletion is not valid: a snapshot is protected; see 'torusctl snapshot list'
            trash 1: the deletion is not valid: a snapshot is protected; see 'torusctl snapshot list'
            delete! v: the deletion is not valid: a snapshot is protected; see 'torusctl snapshot list'
            unprotect 1 1: r10 done +volume 1
            drop 1 1: r11 done +volume 1
        "#]],
    );
}

#[test]
fn the_leader_counts_only_while_the_trash_has_volumes() {
    let (mut state, mut time) = (closed(), Duration::from_secs(1500));
    assert_eq!(state.next_trash_command(&mut time), None);
    state.apply(parse("trash 1")).0.unwrap();
    assert_eq!(
        state.next_trash_command(&mut time),
        Some(Command::AgeTrash { elapsed_ms: 600_000 })
    );
    assert_eq!(state.next_trash_command(&mut time), None);
}

#[test]
fn a_snapshot_without_a_writer_needs_an_unchanged_closed_volume() {
    let after = |script: &[&str]| {
        let mut state = closed();
        state.apply(parse("head 1 1 4 3 0 0")).0.unwrap();
        let volume = state.volume_named("v").unwrap();
        let (volume, head) = (volume.id, volume.head.clone().unwrap());
        script.iter().for_each(|line| drop(state.apply(parse(line)).0.unwrap()));
        state
            .apply(Command::SnapshotClosed { volume, head, name: "b".to_owned(), created_ms: 7 })
            .0
            .err()
    };
    assert_eq!(after(&[]), None);
    assert_eq!(after(&["lock 1 3"]), Some(Refusal::HeadOrder));
    assert_eq!(after(&["head 1 1 6 5 0 0"]), Some(Refusal::HeadOrder));
    assert_eq!(after(&["lock 1 3", "window 1 2 9 1 0 4", "unlock 1 2"]), Some(Refusal::HeadOrder));
}
