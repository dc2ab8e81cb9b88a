//! Runs scripts of used blocks, lost peers and committed windows, and checks which window is
//! requested next.

use expect_test::{Expect, expect};

use super::*;

/// The log has windows of 8 blocks, and the first is committed. Runs a script of `uCOUNT` (so many
/// blocks are unused), `lPEER` (a peer is lost) and `cEND` (a window up to there is committed).
#[track_caller]
fn check(script: &str, expected: Expect) {
    let window = |end| WindowBlocks {
        first: BlockIndex(end - 8),
        peers: vec![vec![]; 8],
        ..WindowBlocks::default()
    };
    let mut windows = Windows::new(&window(8));
    let mut output = Vec::new();
    for step in script.split_whitespace() {
        let number: u64 = step[1..].parse().unwrap();
        let decision = match &step[..1] {
            "u" => windows.extend(number, 8).map(|plan| format!("extend at {}", plan.first.0)),
            word => {
                let lost = BTreeSet::from([PeerId::decode(u128::from(number).to_be_bytes())]);
                let after = Some((BlockIndex(3), 512));
                let plan = WindowPlan { first: BlockIndex(0), after, avoid: lost };
                let next = match word {
                    "l" => windows.queue(Move { blocks: Vec::new(), head: None, plan }),
                    _ => windows.committed(&window(number)),
                };
                next.map(|Move { plan, .. }| {
                    let avoided: Vec<_> = plan.avoid.iter().map(|it| it.0.as_u128()).collect();
                    format!("move to {} without {avoided:?}", plan.first.0)
                })
            }
        };
        let state = if windows.is_moving() { " (moving)" } else { "" };
        output.push(format!("{step}: {}{state}", decision.unwrap_or("nothing".into())));
    }
    expected.assert_eq(&output.join("\n"));
}

#[test]
fn the_next_window_is_requested_once_when_half_is_used() {
    check(
        "u5 u4 u3 c16 u11 u4",
        expect![[r#"
        u5: nothing
        u4: extend at 8
        u3: nothing
        c16: nothing
        u11: nothing
        u4: extend at 16"#]],
    );
}

#[test]
fn the_log_moves_when_a_peer_is_lost() {
    check(
        "l2 u0 c16 u8",
        expect![[r#"
        l2: move to 8 without [2] (moving)
        u0: nothing (moving)
        c16: nothing
        u8: nothing"#]],
    );
}

#[test]
fn a_window_that_is_being_committed_comes_first() {
    check(
        "u4 l2 c16 c24 u4",
        expect![[r#"
        u4: extend at 8
        l2: nothing (moving)
        c16: move to 16 without [2] (moving)
        c24: nothing
        u4: extend at 24"#]],
    );
}
