//! Deletions in any order, clones in one step, and the eviction of writers.

use expect_test::expect;

use super::script::parse;
use super::snapshots::WRITTEN;
use super::{check_on, prepared};
use crate::model::FeatureLevel;
use crate::state::State;

/// Volume 1 is open with epoch 1. Then `more` follows.
fn state(more: &str) -> State {
    State { level: FeatureLevel::OWN, ..prepared(&format!("{WRITTEN} {more}")) }
}

#[test]
fn a_parent_follows_its_last_clone_to_the_trash() {
    check_on(
        state("snapshot 1 1 a\nclone 1 1 c"),
        "retire 1
        unlock 1 1
        retire 1
        retire 1
        all 1
        create v 1
        retire 2
        undelete 1 w
        undelete 2 c",
        expect![[r#"
            retire 1: volume "v" is in use by alice
            unlock 1 1: r9 done +volume 1
            retire 1: r10 done +volume 1
            retire 1: r10 done
            all 1: deleted-1-v size 4096 unclean
                head 1:2 epoch 1 log 1/8/0
                snapshot 1=a size 4096 head 1:2 epoch 1 log 1/8/0 readers []
            create v 1: r11 volume 3 +volume 3
            retire 2: r12 done +volume 2 +volume 2 +volume 1
            undelete 1 w: r13 volume 1 +volume 1
            undelete 2 c: r14 volume 2 +volume 2
        "#]],
    );
}

#[test]
fn a_volume_stays_for_the_snapshots_that_are_kept() {
    check_on(
        state("snapshot 1 1 a\nsnapshot 1 1 b\nunlock 1 1"),
        "retire 1 2
        undelete 1 w
        retire 1 2
        retire@ 1 2",
        expect![[r#"
            retire 1 2: r10 done +volume 1
            undelete 1 w: r11 volume 1 +volume 1
            retire 1 2: r12 done +volume 1
            retire@ 1 2: r13 done +volume 1 +volume 1 +volume 1
        "#]],
    );
}

#[test]
fn a_snapshot_goes_with_its_last_clone_and_reader() {
    check_on(
        state("snapshot 1 1 a\nclone 1 1 c\npin 1 1 3"),
        "protect 1 1
        retire@ 1 1
        unprotect 1 1
        retire@ 1 1
        snapshot 1 1 a
        trash 2
        purge 2
        all 1
        close 3
        all 1",
        expect![[r#"
            protect 1 1: r10 done +volume 1
            retire@ 1 1: the deletion is not valid: a snapshot is protected; see 'torusctl snapshot list'
            unprotect 1 1: r11 done +volume 1
            retire@ 1 1: r12 done +volume 1
            snapshot 1 1 a: r13 snapshot 2 +volume 1
            trash 2: r14 done +volume 2
            purge 2: r15 done -volume 2
            all 1: v size 4096
                head 1:2 epoch 1 log 1/8/0
                snapshot 1=deleted-1-a size 4096 head 1:2 epoch 1 log 1/8/0 readers [3]
                snapshot 2=a size 4096 head 1:2 epoch 1 log 1/8/0 readers []
            close 3: r16 done +volume 1 -session 3 +volume 1
            all 1: v size 4096
                head 1:2 epoch 1 log 1/8/0
                snapshot 2=a size 4096 head 1:2 epoch 1 log 1/8/0 readers []
        "#]],
    );
}

#[test]
fn a_clone_in_one_step_takes_its_snapshot_along() {
    check_on(
        state("snapshot 1 1 for-clone-c"),
        "provision 1 1 c 8192 not:valid
        provision 1 1 c 8192 claim
        all 1
        all 2
        delete c
        all 1",
        expect![[r#"
            provision 1 1 c 8192 not:valid: the label is not valid: key and value may have up to 63 of A-Z, a-z, 0-9, '.', '_', '-' and '/'
            provision 1 1 c 8192 claim: r8 volume 2 +volume 1 +volume 2
            all 1: v size 4096
                head 1:2 epoch 1 log 1/8/0
                snapshot 1=deleted-1-for-clone-c size 4096 head 1:2 epoch 1 log 1/8/0 readers []
            all 2: c size 8192
                head 1:2 epoch 0 log 0/0/0
                parent 1@1, needed by head: true
            delete c: r9 done -volume 2 +volume 1
            all 1: v size 4096
                head 1:2 epoch 1 log 1/8/0
        "#]],
    );
}

#[test]
fn an_evicted_writer_cannot_go_on() {
    check_on(
        state(""),
        "want 1
        want 1
        evict 1 1
        evict 1 1
        relock 1 3 1
        reserve 1 1 1
        want 1
        lock 1 3",
        expect![[r#"
            want 1: r7 done +volume 1
            want 1: r7 done
            evict 1 1: r8 done +volume 1
            evict 1 1: epoch 1 of the volume is stale; the current one is 2
            relock 1 3 1: epoch 1 of the volume is stale; the current one is 2
            reserve 1 1 1: epoch 1 of the volume is stale; the current one is 2
            want 1: r8 done
            lock 1 3: r9 epoch 3 +volume 1
        "#]],
    );
}

#[test]
fn a_restore_of_the_metadata_drops_what_only_sessions_have_kept() {
    let mut state = state("snapshot 1 1 a\npin 1 1 3");
    state.apply(parse("retire@ 1 1")).0.unwrap();
    assert_eq!(state.volume_named("v").unwrap().snapshots.len(), 1);
    state.begin_generation(0);
    assert_eq!(state.volume_named("v").unwrap().snapshots, []);
}
