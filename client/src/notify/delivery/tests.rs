//! Scripts of looks at a cluster, and the messages that they cause.

use expect_test::{Expect, expect};

use super::*;
use crate::status::problem::{Problem, ProblemCode, Severity};

/// Digits are peers that are down, `H` is the host of peer 1, and `Q` and `L` are a lost majority. `N` is a failing receiver, and
/// `n` a notice. `v` is a warning about volumes that host 1 causes, and `V` the same as a critical problem.
fn problem(letter: char, extent: u64) -> Option<Problem> {
    let down = |subject: String| Problem { subject, ..ProblemCode::PeerDown.problem(letter) };
    let volumes = ProblemCode::DataDamaged.problem(format!("{letter}{extent}"));
    let volumes = volumes.with_extent(extent).caused_by(["1"]);
    Some(match letter {
        'Q' => ProblemCode::NoQuorum.problem("Q"),
        'L' => ProblemCode::NoLeader.problem("Q"),
        'N' => ProblemCode::NotifyFailing.problem("N"),
        'n' => ProblemCode::PeerUnused.problem("n"),
        'v' => Problem { severity: Severity::Warning, ..volumes },
        'V' => Problem { severity: Severity::Critical, ..volumes },
        'H' => down("1, 4".into()),
        '0'..='9' => down(letter.into()).caused_by([letter]),
        _ => return None,
    })
}

/// Each word is a look, ten seconds after the last: its [problems](problem), `!` for a new leader, `m` while host 1 is in
/// maintenance, `O` for an outage, and an extent after `=`. Returns the messages.
fn run(severity: Option<Severity>, looks: &str) -> Vec<String> {
    let (mut delivery, mut pending) = (DeliveryState::default(), PendingAlerts::default());
    let mut messages = Vec::new();
    for (now_ms, look) in (0..).step_by(10_000).zip(looks.split_whitespace()) {
        let (look, extent) = look.split_once('=').unwrap_or((look, "0"));
        if look.contains('!') {
            pending = PendingAlerts::default();
        }
        if look.contains('O') {
            delivery.announce(Entry::new(
                "O".into(),
                String::new(),
                Severity::Critical,
                "O".into(),
            ));
        }
        pending.severity = severity;
        pending.silenced = look.matches('m').map(|_| "1".to_owned()).collect();
        let problems: Vec<_> =
            look.chars().filter_map(|letter| problem(letter, extent.parse().unwrap())).collect();
        pending.note(&problems, !look.contains(['Q', 'L']), now_ms, 20_000);
        delivery.note_easing(&pending);
        if let Some((news, then)) = delivery.next(&pending, now_ms) {
            let began = news.began.iter().map(|entry| format!("+{}", entry.message));
            let ended = news.ended.iter().map(|entry| format!("-{}", entry.message));
            let text = format!("{}s {}", now_ms / 1000, began.chain(ended).collect::<String>());
            messages
                .push(text.replace("; this keeps recurring, so the next update is in 30m", "~"));
            delivery.merge(&delivery.clone(), &then);
        }
    }
    messages
}

#[track_caller]
fn check(looks: &str, expected: Expect) {
    expected.assert_eq(&run(None, looks).join(", "));
}

/// Repeats each look until it counts.
fn lasting(looks: &str) -> String {
    looks.split_whitespace().map(|look| format!("{look} ").repeat(3)).collect()
}

#[test]
fn a_problem_is_told_once_and_so_is_its_end() {
    check("1 1 . . .", expect![""]);
    check("12 12 12 12 12 . . .", expect!["20s +1+2, 70s -1-2"]);
    check("1 . 1 . 1 . 1 . . .", expect!["20s +1, 90s -1"]);
    check("1 1 1 2 2 2", expect!["20s +1, 50s +2-1"]);
    check("1 1 1 H H H H . . .", expect!["20s +1, 50s +H, 90s -1-H"]);
}

#[test]
fn brief_warnings_do_not_add_up_during_maintenance() {
    check("2m m 2m m 2m m m m", expect![""]);
    check("2m m 2m 2m 2m", expect!["40s +2"]);
    check("Vm m Vm", expect!["20s +V0"]);
}

#[test]
fn a_new_leader_repeats_nothing() {
    check("1 1 1 ! 1 1 1 ! . .", expect!["20s +1, 90s -1"]);
    check("O . . ! . . .", expect!["0s +O"]);
}

#[test]
fn nothing_ends_without_a_majority() {
    check("1 1 1 Q L L Q L 1 1 1", expect!["20s +1, 50s +Q, 100s -Q"]);
}

#[test]
fn no_number_of_other_messages_delays_news() {
    let looks = lasting(&format!("{} 9", "1 2 N Q . ".repeat(20)));
    assert_eq!(run(None, &looks).pop().unwrap(), "3020s +9");
}

#[test]
fn a_flapping_problem_stays_open_and_its_state_is_told_later() {
    let then = |look: &str| lasting(&("1 . ".repeat(20) + &look.repeat(200)));
    check(
        &then(". "),
        expect!["20s +1, 50s -1, 80s +1, 110s -1, 140s +1, 170s -1, 200s +1~, 2000s -1~"],
    );
    check(
        &then("1 "),
        expect!["20s +1, 50s -1, 80s +1, 110s -1, 140s +1, 170s -1, 200s +1~, 2000s +1"],
    );
}

#[test]
fn a_problem_that_becomes_worse_is_told_again() {
    check(&lasting("v=1 v=6 V=6 V=2 v=9 ."), expect!["20s +v1, 50s +v6, 80s +V6, 170s -V6"]);
    check(&lasting("v=9 v=1 !v=1 v=3"), expect!["20s +v9, 110s +v3"]);
    check("v=1 v=1 v=1 V=6 V=6 v=1 v=1", expect!["20s +v1"]);
    check("v=1 v=2 v=3 v=4", expect!["30s +v4"]);
}

#[test]
fn slow_growth_is_limited_but_not_lost() {
    let looks = lasting(&format!("v=10 v=11 v=12 v=13 v=14 v=26 {}", "v=27 ".repeat(99)));
    check(&looks, expect!["20s +v10, 50s +v11, 80s +v12, 110s +v13, 170s +v26, 1850s +v27"]);
    assert_eq!(run(None, &lasting(&"v=1 V=9 ".repeat(25))).len(), 5);
}

#[test]
fn maintenance_silences_the_warnings_of_its_host_while_it_lasts() {
    check(&lasting("m1v m1v ."), expect![""]);
    check(&lasting("m1v m12v m12V"), expect!["50s +2, 80s +V0"]);
    check(&lasting("m1 1"), expect!["30s +1"]);
    check(&lasting("1 m1 m1 m"), expect!["20s +1, 110s -1"]);
}

#[test]
fn a_receiver_has_a_least_severity() {
    let told = |severity| run(severity, &lasting("nN1V")).concat();
    assert_eq!(told(Some(Severity::Critical)), "20s +V0");
    assert_eq!(told(None), "20s +V0+1+N");
    assert_eq!(told(Some(Severity::Notice)), "20s +V0+1+N+n");
}

#[test]
fn what_does_not_fit_in_a_message_follows_in_the_next() {
    let down = |peer: u8| Problem { subject: peer.to_string(), ..problem('1', 0).unwrap() };
    let mut pending = PendingAlerts::default();
    pending.note(&(0..99).map(down).collect::<Vec<_>>(), true, 0, 0);
    let (first, delivery) = DeliveryState::default().next(&pending, 0).unwrap();
    let (second, delivery) = delivery.next(&pending, 0).unwrap();
    assert_eq!([first.began.len(), second.began.len()], [50, 1]);
    assert!(delivery.next(&pending, 0).is_none());
}

#[test]
fn a_tentative_problem_waits_briefly_for_its_cause() {
    let silent = [Problem { is_tentative: true, ..problem('1', 0).unwrap() }];
    let mut pending = PendingAlerts::default();
    let is_told = [0, 5000, 10_000].map(|now_ms| {
        pending.note(&silent, true, now_ms, 0);
        DeliveryState::default().next(&pending, now_ms).is_some()
    });
    assert_eq!(is_told, [false, false, true]);
}

#[test]
fn version_0_2_shares_the_ledger() {
    #[derive(Encode, Decode)]
    struct OldEntry(#[n(0)] String, #[n(1)] bool, #[n(2)] String);
    #[derive(Encode, Decode)]
    struct OldLedger(#[n(0)] BTreeMap<Key, OldEntry>, #[n(1)] u64);

    let mut pending = PendingAlerts::default();
    pending.note(problem('1', 0).as_slice(), true, 0, 0);
    let (news, delivery) = DeliveryState::default().next(&pending, 0).unwrap();
    let old: OldLedger = minicbor::decode(&minicbor::to_vec(delivery).unwrap()).unwrap();
    let delivery: DeliveryState = minicbor::decode(&minicbor::to_vec(old).unwrap()).unwrap();
    assert!(delivery.next(&pending, 0).is_none());
    assert_eq!(delivery.reminder(&pending).unwrap().open, news.began);
}
