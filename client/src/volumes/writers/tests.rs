//! The answers of writers that were asked.

use expect_test::{Expect, expect};
use torus_blockstore::Epoch;
use torus_metadata::{WriterAnswer, WriterRequest};

use super::*;
use crate::fixtures::volume;

const REQUEST: WriterRequestId = WriterRequestId(9);

/// Volumes 1 (`disk`) and 2 (`log`), asked in epoch 2. In the script, `1+` answered, `1-` refused, `1x`
/// closed, `1n` closed and opened again, `1?` did not answer, `1d` was deleted, and `1o` has the answer to
/// another request.
#[track_caller]
fn check(script: &str, expected: Expect) {
    let volumes = [volume(1, "disk", Some("here")), volume(2, "log", Some("here"))];
    let asked = [&volumes[0], &volumes[1]];
    let replies: Vec<Reply> = script
        .split_whitespace()
        .zip(asked)
        .map(|(step, asked)| {
            let mut now = asked.clone();
            let answer =
                |error: Option<&str>| WriterAnswer { id: REQUEST, error: error.map(str::to_owned) };
            match &step[1..] {
                "+" => now.answers.push(answer(None)),
                "-" => now.answers.push(answer(Some("no room"))),
                "o" => now.answers.push(WriterAnswer { id: WriterRequestId(8), error: None }),
                "?" => now.requests.push(WriterRequest {
                    steps: None,
                    id: REQUEST,
                    task: Task::Flatten,
                    group: vec![],
                }),
                "x" => {
                    now.lock = None;
                    now.answers.push(answer(Some("closed")));
                }
                "n" => {
                    now.lock.as_mut().unwrap().epoch = Epoch(3);
                    now.answers.push(answer(Some("closed")));
                }
                _ => return reply_of(REQUEST, asked, None),
            }
            reply_of(REQUEST, asked, Some(&now))
        })
        .collect();
    let found = match verdict(&asked, &replies) {
        None => "waits".to_owned(),
        Some(Ok(())) => "done".to_owned(),
        Some(Err(TaskError::Raced)) => "closed".to_owned(),
        Some(Err(TaskError::Failed(failure))) => failure.line(),
    };
    expected.assert_eq(&found);
}

#[test]
fn all_must_have_done_it() {
    check("1? 2?", expect!["waits"]);
    check("1+ 2?", expect!["waits"]);
    check("1+ 2+", expect!["done"]);
    check("1+ 2o", expect!["waits"]);
}

#[test]
fn one_refusal_decides() {
    check("1+ 2-", expect!["volume log: no room"]);
    check("1- 2?", expect!["volume disk: no room"]);
    check("1d 2+", expect!["volume disk: it was deleted"]);
}

#[test]
fn a_writer_that_closed_is_gone() {
    check("1x 2+", expect!["closed"]);
    check("1+ 2n", expect!["closed"]);
    check("1x 2-", expect!["volume log: no room"]);
}

#[test]
fn writers_that_do_not_answer_are_named() {
    let owner = Some("torusblk on a");
    let volumes = [volume(1, "disk", owner), volume(2, "log", owner)];
    let replies = [Reply::Waiting, Reply::Waiting];
    let failure = silence(&[&volumes[0], &volumes[1]], &replies, Duration::from_secs(30));
    expect!["torusblk on a has disk, log in use and did not answer within 30 s; check that program, or wait longer with --timeout"].assert_eq(&failure.line());
}
