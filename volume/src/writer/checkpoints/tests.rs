//! Runs scripts of written data, time and checkpoints, and checks when the next one is due.

use expect_test::{Expect, expect};
use tokio::sync::oneshot;
use torus_blockstore::{BlockIndex, Epoch, VolumeId};

use super::*;

fn checkpoints() -> Checkpoints {
    let volume = VolumeId::new(1).unwrap();
    let position = LogPosition { inode: INodeIndex(1), block: BlockIndex(0), offset: 0 };
    let head = Head {
        volume,
        inode: INodeIndex(0),
        blocks: 0,
        epoch: Epoch(1),
        position,
        used_bytes: 0,
        adopted: None,
        clock: None,
    };
    let options = Options { checkpoint_bytes: 100, ..Options::new(String::new(), || 0) };
    Checkpoints::new(head, Vec::new(), &options)
}

/// A checkpoint is usually made after 100 bytes, and 50 dead bytes justify one. Runs a script of
/// `wBYTES` (written since the start), `mBYTES` (changed leaves of the map), `dBYTES` (dead blocks),
/// `tTICKS` (so many ticks), `request`, `close`, and `begin` and `end` of a checkpoint.
#[track_caller]
fn check(script: &str, expected: Expect) {
    let mut checkpoints = checkpoints();
    let mut now = Progress { dead_limit: 50, ..Progress::default() };
    let mut output = Vec::new();
    for step in script.split_whitespace() {
        let number: u64 = step[1..].parse().unwrap_or_default();
        match step.as_bytes() {
            b"request" => checkpoints.next.replies.push(oneshot::channel().0),
            b"close" => now.must_close = true,
            b"begin" => {
                checkpoints.begun(checkpoints.head.clone(), 0, now.written);
                (now.dead, now.changed) = (0, 0);
            }
            b"end" => checkpoints.running = None,
            [b't', ..] => (0..number).for_each(|_| checkpoints.tick(now.dead > 0)),
            [b'w', ..] => now.written = number,
            [b'm', ..] => now.changed = number,
            [b'd', ..] => now.dead = number,
            _ => panic!("unknown step {step}"),
        }
        output.push(format!("{step}{}", if checkpoints.is_due(now) { ": due" } else { "" }));
    }
    expected.assert_eq(&output.join(", "));
}

#[test]
fn a_checkpoint_is_due_after_a_part_of_the_log() {
    check("w99 w100 begin end w199 w200", expect!["w99, w100: due, begin, end, w199, w200: due"]);
}

#[test]
fn the_part_is_longer_if_the_checkpoint_is_large() {
    check("m50 w199 w200 m1000 w399 w400", expect!["m50, w199, w200: due, m1000, w399, w400: due"]);
}

#[test]
fn a_checkpoint_is_due_after_ten_minutes_if_anything_was_written() {
    check("t120 w1 begin end t119 w2 t1", expect!["t120, w1: due, begin, end, t119, w2, t1: due"]);
}

#[test]
fn dead_blocks_make_it_due_earlier() {
    check(
        "w1 d1 t3 t1 begin end d49 d50",
        expect!["w1, d1, t3, t1: due, begin, end, d49, d50: due"],
    );
}

#[test]
fn a_request_waits_for_the_checkpoint_in_progress() {
    check("request begin request end", expect!["request: due, begin, request, end: due"]);
}

#[test]
fn closing_needs_a_checkpoint_of_the_last_data() {
    check("w1 close", expect!["w1, close: due"]);
}
