//! Scripts for the plan: what each holder of a part of one block does.

use expect_test::{Expect, expect};
use torus_blockstore::{ErasureCode, Geometry};

use super::*;
use crate::service::forecast::Prospect;
use crate::testing::{block, peer};

const SEAL: Seal = Seal { length: 60_000, crc: 0 };
/// 2+2.
const CODE: ErasureCode = ErasureCode::ALL[1];

/// Each word is a peer, from 1 on. A digit is that piece, `c` a copy, `u` an unsettled one, and `x` one with other content.
fn parts(words: &str) -> Vec<Part> {
    let letters = (1..)
        .zip(words.split(' '))
        .flat_map(|(number, word)| word.chars().map(move |letter| (peer(number), letter)));
    let part = |(peer, letter): (PeerId, char)| {
        let (name, seal) = match letter {
            'c' => (block(1), Some(SEAL)),
            'u' => (block(1), None),
            'x' => (block(1), Some(Seal { crc: 1, ..SEAL })),
            _ => (CODE.pieces().nth(letter.to_digit(10)? as usize)?.of(block(1)), Some(SEAL)),
        };
        Some(Part { name, peer, seal })
    };
    letters.filter_map(part).collect()
}

fn show(parts: &[Part]) -> String {
    let name =
        |part: &Part| part.name.piece().map_or("c".to_owned(), |piece| piece.index().to_string());
    parts
        .iter()
        .map(|part| format!("{}@{}", name(part), part.peer.0.as_u128()))
        .collect::<Vec<_>>()
        .join(" ")
}

/// In `found`, a peer with `?` is down, one with `!` nearly full, and one with `#` full. Holders that only wait are left out.
#[track_caller]
fn check(found: &str, wanted: &str, expected: Expect) {
    let places: Vec<_> = parts(wanted).iter().map(|part| (part.name, part.peer)).collect();
    let code = (!wanted.contains('c')).then_some(CODE);
    let is_whole = code.is_none() || places.len() == CODE.width();
    let goal = Goal {
        code,
        places,
        is_whole,
        copies: 3,
        replaces_copies: code.is_some(),
        relief: code.map_or(Relief::None, |_| Relief::Smaller),
    };
    let tight =
        Usage { used_blocks: 70, geometry: Geometry { block_size: 1 << 16, capacity_blocks: 100 } };
    let site = |(number, word): (u128, &str)| {
        (
            peer(number),
            Site {
                host: number.to_string(),
                is_up: word != "?",
                is_away: false,
                usage: word
                    .contains('!')
                    .then_some(tight)
                    .or(word.contains('#').then_some(Usage::NO_SPACE)),
            },
        )
    };
    let sites = (1..).zip(found.split(' ')).map(site).collect();
    let (parts, mut lines) = (Parts { found: parts(found), ..Parts::default() }, Vec::new());
    for own in &parts.found {
        let (holder, plan) = (show(&[*own]), plan(*own, &goal, &parts, &sites));
        if let PartPlan::Right(copies) | PartPlan::Wait { copies, .. } | PartPlan::Work(copies, _) =
            &plan
            && copies.is_counted
        {
            lines.push(format!("{holder} counts {} of {}", copies.live, copies.wanted));
        }
        match plan {
            PartPlan::AsCopy => lines.push(format!("{holder} is a copy")),
            PartPlan::Work(_, job) => lines.push(format!(
                "{holder} makes [{}] as {:?}, releases [{}]",
                show(&job.make),
                job.urgency,
                show(&job.release)
            )),
            PartPlan::Right(_) | PartPlan::Wait { .. } => {}
        }
    }
    expected.assert_eq(&lines.join("; "));
}

#[test]
fn coding_goes_on_from_any_step() {
    check(
        "c c - - c",
        "0 1 2 3",
        expect![
            "c@1 counts 3 of 3; c@1 makes [0@1 1@2 2@3 3@4] as Cooling, releases [c@1 c@2 c@5]"
        ],
    );
    check(
        "c c 2 - c",
        "0 1 2 3",
        expect!["2@3 counts 3 of 3; 2@3 makes [0@1 1@2 3@4] as Cooling, releases [c@1 c@2 c@5]"],
    );
    check(
        "0 1 2 3 c",
        "0 1 2 3",
        expect!["0@1 counts 3 of 3; c@5 makes [] as Normal, releases [c@5]"],
    );
    check(
        "0 1 2 3 u",
        "0 1 2 3",
        expect!["0@1 counts 3 of 3; c@5 makes [] as Normal, releases [c@5]"],
    );
}

#[test]
fn a_block_keeps_its_copies_while_a_place_is_down_or_full() {
    check("c c 2 ? c", "0 1 2 3", expect!["c@1 is a copy; c@2 is a copy; c@5 is a copy"]);
    check("c c - ! c", "0 1 2 3", expect!["c@1 is a copy; c@2 is a copy; c@5 is a copy"]);
}

#[test]
fn coding_relieves_peers_that_are_nearly_full() {
    check(
        "c! c! ! ! c!",
        "0 1 2 3",
        expect![
            "c@1 counts 3 of 3; c@1 makes [0@1 1@2 2@3 3@4] as FreesSpace, releases [c@1 c@2 c@5]"
        ],
    );
}

#[test]
fn a_lost_piece_is_rebuilt_even_while_another_place_is_down() {
    check(
        "0 1 2 ? -",
        "0 1 2 - 3",
        expect!["0@1 counts 2 of 3; 0@1 makes [3@5] as Normal, releases []"],
    );
    check(
        "0 1 ? -",
        "0 1 2 3",
        expect!["0@1 counts 1 of 3; 0@1 makes [3@4] as LastCopy, releases []"],
    );
}

#[test]
fn a_misplaced_piece_stays_until_all_places_have_theirs() {
    check(
        "1 0 2 3",
        "0 1 2 3",
        expect!["1@1 counts 3 of 3; 1@1 makes [0@1 1@2] as Normal, releases [1@1 0@2]"],
    );
    check("01 01 2 ?", "0 1 2 3", expect!["1@1 counts 2 of 3"]);
    check("1 2 3", "0 1 2", expect!["1@1 counts 2 of 3"]);
}

#[test]
fn pieces_become_copies_only_if_these_fit_or_the_block_is_at_risk() {
    check(
        "0 1 2 3",
        "c c c",
        expect![
            "0@1 counts 3 of 3; 0@1 makes [c@1 c@2 c@3] as CanWait, releases [0@1 1@2 2@3 3@4]"
        ],
    );
    check("0 1 2! 3", "c c c", expect!["0@1 counts 3 of 3"]);
    check(
        "0! 1! !",
        "c c c",
        expect!["0@1 counts 1 of 3; 0@1 makes [c@1 c@2 c@3] as LastCopy, releases [0@1 1@2]"],
    );
    check("0! 1! ? ?", "c c c", expect!["0@1 counts 1 of 3"]);
}

#[test]
fn what_is_left_of_a_lost_block_is_reported_and_kept() {
    check("- - - ? 0", "0 1 2 3", expect!["0@5 counts 0 of 1"]);
    check(
        "- - - - 0",
        "0 1 2 3",
        expect!["0@5 counts 0 of 1; 0@5 makes [0@1] as LastCopy, releases [0@5]"],
    );
}

#[test]
fn a_copy_with_other_content_is_never_released() {
    check("0 1 2 3 x", "0 1 2 3", expect!["0@1 counts 3 of 3; c@5 is a copy"]);
}

#[test]
fn a_missing_piece_is_made_before_the_others_can_swap_their_places() {
    check(
        "0# 1 2 -",
        "3 1 2 0",
        expect!["0@1 counts 2 of 3; 0@1 makes [3@4] as Normal, releases []"],
    );
    check("0# 1 2 3", "3 1 2 0", expect!["0@1 counts 3 of 3"]);
}

#[test]
fn the_prospect_of_a_piece_is_what_the_plan_will_find() {
    for (code, crc) in
        ErasureCode::ALL.into_iter().flat_map(|code| (0..6).map(move |crc| (code, crc)))
    {
        let (seal, peers) = (Seal { crc, ..SEAL }, &[3, 1, 6, 2, 5, 4].map(peer)[..code.width()]);
        let places =
            code.pieces().map(|piece| piece.of(block(1))).zip(peers.iter().copied()).collect();
        let goal = Goal {
            code: Some(code),
            places,
            is_whole: true,
            copies: 3,
            replaces_copies: true,
            relief: Relief::None,
        };
        let planned = |own, down: Option<PeerId>| {
            let site = |it: &PeerId| {
                (
                    *it,
                    Site {
                        host: it.to_string(),
                        is_up: Some(*it) != down,
                        is_away: false,
                        usage: None,
                    },
                )
            };
            let found = goal.parts(seal).filter(|part| Some(part.peer) != down).collect();
            match plan(
                own,
                &goal,
                &Parts { found, ..Parts::default() },
                &peers.iter().map(site).collect(),
            ) {
                PartPlan::Right(copies) => copies,
                other => panic!("{other:?}"),
            }
        };
        for own in goal.parts(seal) {
            let prospect =
                Prospect::of_piece(own.peer, 5, (code, seal), peers, peers.len()).unwrap();
            assert_eq!(prospect.complete, planned(own, None).count(5));
            for (down, count) in prospect.without {
                assert_eq!(count, planned(own, Some(down)).count(5), "{own:?} without {down}");
            }
        }
    }
}
