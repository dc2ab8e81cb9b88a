//! Scripts of events and what the reclaimer starts after each.

use std::fmt::Write;

use expect_test::{Expect, expect};
use torus_blockstore::{BlockIndex, BlockSpec, Epoch, INodeIndex, VolumeId};
use torus_metadata_core::LogPosition;

use super::*;
use crate::snapshot_position::is_before;

fn volume() -> VolumeId {
    VolumeId::new(1).unwrap()
}

fn block(index: u64) -> BlockRef {
    let (kind, inode) = (BlockKind::Data, INodeIndex(1));
    BlockRef { volume: volume(), kind, inode, index: BlockIndex(index) }
}

/// The head of a checkpoint of everything before data block `block`, stored as INode 9.
fn head(block: u64) -> Head {
    let position = LogPosition { inode: INodeIndex(1), block: BlockIndex(block), offset: 0 };
    let (volume, inode, epoch) = (volume(), INodeIndex(9), Epoch(1));
    Head { volume, inode, blocks: 1, epoch, position, used_bytes: 0, adopted: None, clock: None }
}

fn metadata(is_clean: bool, last_snapshot_id: u64) -> Metadata {
    Metadata {
        inode_index: INodeIndex(9),
        epoch: Epoch(1),
        last_snapshot_id: SnapshotId(last_snapshot_id),
        is_clean,
        ..Metadata::new(volume(), "disk".to_owned(), 1 << 20, BlockSpec::default())
    }
}

/// Runs a script on a volume, and prints what is started after each event:
///
/// | event                 | meaning                                                           |
/// |-----------------------|-------------------------------------------------------------------|
/// | `snapshot ID BLOCK`   | a snapshot of everything before this data block was taken         |
/// | `drop ID`             | all snapshots up to this one were deleted                         |
/// | `dead BLOCK…`         | a checkpoint is prepared that does not need these data blocks     |
/// | `commit`              | it is the head                                                    |
/// | `read`, `end`         | a read starts; the oldest one ends                                |
/// | `deleted PEER…`       | a deletion has ended, and these peers missed it                   |
/// | `swept BLOCK… / PEER…`| a sweep has found these data blocks, and missed these peers       |
/// | `unswept`             | a sweep has failed                                                |
/// | `ticks COUNT`, `close`| time passes; the volume is being closed                           |
/// | `stuck`, `stored`     | a checkpoint waits for space from now on; it is the head          |
#[track_caller]
fn check(is_clean: bool, script: &str, expected: Expect) {
    let mut reclaimer = Reclaimer::new(&metadata(is_clean, 0));
    let (mut reads, mut is_closing, mut out) = (VecDeque::new(), false, String::new());
    let mut is_stuck = false;
    for line in std::iter::once("open").chain(script.lines().map(str::trim)) {
        let (event, missed) = line.split_once('/').unwrap_or((line, ""));
        let (event, numbers) = event.split_once(' ').unwrap_or((event, ""));
        let numbers_in = |text: &str| -> Vec<u64> {
            text.split_whitespace().map(|word| word.parse().unwrap()).collect()
        };
        let numbers = numbers_in(numbers);
        let peers = |numbers: &[u64]| -> Vec<PeerId> {
            numbers.iter().map(|number| PeerId::decode(u128::from(*number).to_be_bytes())).collect()
        };
        let blocks = || numbers.iter().copied().map(block).collect();
        match event {
            "open" => {}
            "snapshot" => reclaimer.pin(SnapshotId(numbers[0]), &head(numbers[1])),
            "drop" => reclaimer.metadata_changed(&metadata(false, numbers[0])),
            "dead" => reclaimer.mark_pending(&Dead { blocks: blocks(), inodes: vec![] }, 1),
            "commit" => reclaimer.checkpoint_committed(),
            "read" => reads.push_back(reclaimer.reader()),
            "end" => drop(reads.pop_front()),
            "deleted" => reclaimer.deleted(0, &peers(&numbers)),
            "swept" => {
                let missed = peers(&numbers_in(missed)).into_iter().collect();
                reclaimer.swept(Some(Swept {
                    kept: Kept::new(),
                    unneeded: Vec::into_iter(blocks()).collect(),
                    missed,
                }));
            }
            "unswept" => reclaimer.swept(None),
            "ticks" => (0..numbers[0]).for_each(|_| reclaimer.tick()),
            "stuck" => is_stuck = true,
            "stored" => {
                is_stuck = false;
                reclaimer.checkpoint_committed();
            }
            "close" => {
                is_closing = true;
                reclaimer.close();
            }
            other => panic!("{other}"),
        }
        write!(out, "{line}:").unwrap();
        if let Some(blocks) = reclaimer.next_deletion() {
            let blocks: Vec<_> = blocks.iter().map(|block| block.index.0).collect();
            write!(out, " delete {blocks:?}").unwrap();
        }
        if let Some(Sweep { snapshots, awaited, .. }) = reclaimer.begin_sweep(is_closing, !is_stuck)
        {
            write!(out, " sweep with {} snapshots", snapshots.len()).unwrap();
            for peer in awaited {
                write!(out, " if peer {} answers", peer.0.as_u128()).unwrap();
            }
        }
        if reclaimer.swept_snapshots().is_some() {
            out.push_str(" clean");
        }
        out.push('\n');
    }
    expected.assert_eq(&out);
}

#[test]
fn dead_blocks_are_deleted_when_the_checkpoint_is_the_head() {
    check(
        true,
        "dead 1 2\ncommit\ndeleted",
        expect![[r#"
        open: clean
        dead 1 2:
        commit: delete [1, 2]
        deleted: clean
    "#]],
    );
}

#[test]
fn blocks_are_not_deleted_while_a_read_may_use_them() {
    check(
        true,
        "read
        dead 1
        read
        commit
        read
        dead 2
        commit
        end
        end
        end
        deleted
        deleted",
        expect![[r#"
            open: clean
            read: clean
            dead 1:
            read:
            commit:
            read:
            dead 2:
            commit:
            end:
            end: delete [1]
            end: delete [2]
            deleted:
            deleted: clean
        "#]],
    );
}

#[test]
fn blocks_of_a_snapshot_are_found_by_a_sweep_after_its_deletion() {
    check(
        true,
        "snapshot 1 5
        dead 3 7
        commit
        deleted
        drop 1
        swept 3
        deleted",
        expect![[r#"
            open: clean
            snapshot 1 5: clean
            dead 3 7:
            commit: delete [7]
            deleted:
            drop 1: sweep with 0 snapshots
            swept 3: delete [3]
            deleted: clean
        "#]],
    );
}

#[test]
fn a_snapshot_that_is_deleted_during_a_sweep_causes_another() {
    check(
        false,
        "snapshot 1 5
        drop 1
        swept
        swept",
        expect![[r#"
            open: sweep with 0 snapshots
            snapshot 1 5:
            drop 1:
            swept: sweep with 0 snapshots
            swept: clean
        "#]],
    );
}

#[test]
fn a_failed_sweep_is_repeated_later() {
    check(
        false,
        "unswept\nticks 2\nticks 1\nswept 4\ndeleted\nticks 719\nticks 1",
        expect![[r#"
        open: sweep with 0 snapshots
        unswept:
        ticks 2:
        ticks 1: sweep with 0 snapshots
        swept 4: delete [4]
        deleted: clean
        ticks 719: clean
        ticks 1: sweep with 0 snapshots
    "#]],
    );
}

#[test]
fn peers_that_missed_something_are_swept_when_they_answer() {
    check(
        true,
        "dead 1
        commit
        deleted 2
        ticks 3
        unswept
        ticks 3
        swept 1 / 3
        deleted
        ticks 3
        swept",
        expect![[r#"
            open: clean
            dead 1:
            commit: delete [1]
            deleted 2:
            ticks 3: sweep with 0 snapshots if peer 2 answers
            unswept:
            ticks 3: sweep with 0 snapshots if peer 2 answers
            swept 1 / 3: delete [1]
            deleted:
            ticks 3: sweep with 0 snapshots if peer 3 answers
            swept: clean
        "#]],
    );
}

#[test]
fn closing_only_sweeps_for_peers_that_missed_something() {
    check(
        true,
        "dead 1\ncommit\nclose\ndeleted 2\nticks 3\nswept 1\ndeleted",
        expect![[r#"
        open: clean
        dead 1:
        commit: delete [1]
        close:
        deleted 2:
        ticks 3: sweep with 0 snapshots if peer 2 answers
        swept 1: delete [1]
        deleted: clean
    "#]],
    );
    check(
        false,
        "unswept\nclose\nticks 3",
        expect![[r#"
        open: sweep with 0 snapshots
        unswept:
        close:
        ticks 3:
    "#]],
    );
}

#[test]
fn a_sweep_for_a_checkpoint_that_waits_for_space_is_repeated_after_it() {
    check(
        true,
        "snapshot 1 5
        stuck
        drop 1
        swept 3
        deleted
        ticks 3
        swept
        stored
        swept",
        expect![[r#"
            open: clean
            snapshot 1 5: clean
            stuck: clean
            drop 1: sweep with 0 snapshots
            swept 3: delete [3]
            deleted:
            ticks 3: sweep with 0 snapshots
            swept:
            stored: sweep with 0 snapshots
            swept: clean
        "#]],
    );
    check(
        true,
        "snapshot 1 5\nstuck\nclose\ndrop 1",
        expect![[r#"
            open: clean
            snapshot 1 5: clean
            stuck: clean
            close: clean
            drop 1: sweep with 0 snapshots
        "#]],
    );
}

#[test]
fn a_head_only_needs_blocks_from_before_it() {
    let inode = |index| BlockRef { kind: BlockKind::INode, inode: INodeIndex(index), ..block(0) };
    let later = BlockRef { inode: INodeIndex(2), ..block(0) };
    let blocks = [block(4), block(5), later, inode(9), inode(10)];
    assert_eq!(blocks.map(|it| is_before(it, &head(5))), [true, false, false, true, false]);
    // A clone without a checkpoint of its own.
    let foreign = Head { volume: VolumeId::new(2).unwrap(), ..head(5) };
    assert_eq!([0, 1, 9].map(|it| is_before(inode(it), &foreign)), [true, false, false]);
}
