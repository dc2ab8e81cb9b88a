//! Three peers answer writes after given times.

use super::*;
use crate::testing::peer;

const ONE_CLASS: Alike<'static> = &|_, _| Some(Likeness::Same);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Each round sends a write to all peers, and waits for them. Returns those that were found slow.
fn slow_in(rounds: impl IntoIterator<Item = [u64; 3]>, alike: Alike<'_>) -> Vec<PeerId> {
    let (mut outliers, mut now, mut found) =
        (OutlierDetector::default(), Instant::now(), Vec::new());
    for round in rounds {
        for (number, millis) in (1..).zip(round) {
            let ticket = outliers.sent(peer(number), Work::Bulk, now);
            outliers.answered(peer(number), ticket, now + ms(millis));
        }
        now += ms(round.into_iter().max().unwrap() + 50);
        found.extend(outliers.find_slow(alike, now));
    }
    found.dedup();
    found
}

#[test]
fn only_a_peer_that_is_much_slower_than_its_class_is_slow() {
    let steady = |round| slow_in([round; 200], ONE_CLASS);
    assert_eq!(steady([2, 3, 45]), [peer(3)]);
    assert_eq!(steady([2, 3, 950]), [peer(3)]);
    assert_eq!(steady([1, 1, 19]), [], "it is quick enough");
    assert_eq!(steady([300, 400, 900]), [], "all are under load");
    assert_eq!(steady([2, 400, 400]), [], "most are slow");
    assert_eq!(
        slow_in([[2, 3, 45]; 200], &|a, b| ONE_CLASS(a, b)
            .filter(|_| a != peer(3) && b != peer(3))),
        []
    );
}

#[test]
fn one_hiccup_is_no_reason() {
    let rounds = (0..200).map(|round| [2, 2, if round == 9 { 4000 } else { 2 }]);
    assert_eq!(slow_in(rounds, ONE_CLASS), []);
}

#[test]
fn a_long_queue_does_not_make_a_peer_slow() {
    let (mut outliers, mut now) = (OutlierDetector::default(), Instant::now());
    (0..64).for_each(|_| _ = outliers.sent(peer(1), Work::Bulk, now));
    for _ in 0..500 {
        for (number, millis) in [(2, 25), (1, 30)] {
            let ticket = outliers.sent(peer(number), Work::Bulk, now);
            outliers.answered(peer(number), ticket, now + ms(millis));
        }
        now += ms(30);
        assert_eq!(outliers.find_slow(ONE_CLASS, now), []);
        assert!(!outliers.is_silent(peer(1), ONE_CLASS, now));
    }
}

#[test]
fn silence_counts_only_while_the_others_answer() {
    // When peer 3 is found silent, if the others answer after these times.
    let silent_after = |others: &[u64]| {
        let (mut outliers, now) = (OutlierDetector::default(), Instant::now());
        let [ticket, ..] = [1, 2, 3].map(|number| outliers.sent(peer(number), Work::Flush, now));
        for (number, millis) in (1..).zip(others) {
            outliers.answered(peer(number), ticket, now + ms(*millis));
        }
        let found = (0..5000).find(|it| outliers.is_silent(peer(3), ONE_CLASS, now + ms(*it)));
        (found, outliers.is_excused(peer(3), ONE_CLASS, now + ms(5000)))
    };
    assert_eq!(silent_after(&[2, 3]), (Some(1000), false));
    assert_eq!(silent_after(&[2, 600]), (Some(2400), false));
    assert_eq!(silent_after(&[2]), (None, false));
    assert_eq!(silent_after(&[]), (None, true));
}

#[test]
fn a_trickle_of_answers_is_like_silence() {
    let (mut outliers, now) = (OutlierDetector::default(), Instant::now());
    for (number, millis) in [(1, 2), (2, 3), (3, 300)] {
        let tickets = [(); 4].map(|()| outliers.sent(peer(number), Work::Bulk, now));
        let answers = (1..).map(|count| ms(count * millis)).take_while(|at| *at < SILENCE);
        answers.zip(tickets).for_each(|(at, it)| outliers.answered(peer(number), it, now + at));
    }
    let is_silent = |millis| outliers.is_silent(peer(3), ONE_CLASS, now + ms(millis));
    assert_eq!([999, 1000].map(is_silent), [false, true]);
}

#[test]
fn probation_doubles_with_each_relapse() {
    let (mut outliers, mut now) = (OutlierDetector::default(), Instant::now());
    let mut seconds_after = |well_for: u64| {
        now += ms(well_for * 1000);
        assert!(outliers.avoid(peer(1), Avoidance::Suspect, now));
        assert!(!outliers.avoid(peer(1), Avoidance::Suspect, now));
        let is_over = |_: &u32| {
            now += ms(1000);
            outliers.probed(peer(1), Probe::Good, now)
        };
        (1..1000).find(is_over).unwrap()
    };
    assert_eq!([9; 9].map(&mut seconds_after), [5, 10, 20, 40, 80, 160, 320, 600, 600]);
    assert_eq!(seconds_after(600), 5);
}

#[test]
fn a_peer_that_flaps_stays_on_probation() {
    let (mut outliers, now) = (OutlierDetector::default(), Instant::now());
    outliers.avoid(peer(1), Avoidance::Suspect, now);
    for second in 1..100 {
        let probe = if second % 8 < 4 { Probe::Failed } else { Probe::Good };
        assert!(!outliers.probed(peer(1), probe, now + ms(second * 1000)));
    }
}

#[test]
fn a_peer_that_answers_again_is_the_first_to_be_used() {
    let (mut outliers, now) = (OutlierDetector::default(), Instant::now());
    outliers.avoid(peer(2), Avoidance::Out, now);
    outliers.avoid(peer(1), Avoidance::Out, now + ms(1));
    outliers.probed(peer(1), Probe::Good, now + ms(2));
    assert_eq!(outliers.avoided(), [(peer(2), Avoidance::Out), (peer(1), Avoidance::Suspect)]);
}

#[test]
fn the_wait_for_a_read_grows_with_the_queue_and_fades() {
    let (mut outliers, now) = (OutlierDetector::default(), Instant::now());
    let [ticket, ..] = [(); 4].map(|()| outliers.sent(peer(1), Work::Read, now));
    assert_eq!(outliers.read_wait(peer(1), now + ms(300)), ms(300));
    let now = now + ms(800);
    outliers.answered(peer(1), ticket, now);
    assert_eq!(outliers.read_wait(peer(1), now), ms(400));
    (0..3).for_each(|_| outliers.abandoned(peer(1), ticket));
    assert_eq!([0, 4000].map(|it| outliers.read_wait(peer(1), now + ms(it))), [ms(100), ms(25)]);
}

#[test]
fn requests_that_share_a_sync_do_not_hide_a_slow_disk() {
    for work in [Work::Flush, Work::Bulk] {
        let (mut outliers, mut now, mut found) =
            (OutlierDetector::default(), Instant::now(), Vec::new());
        for _ in 0..60 {
            for (number, millis) in [(1, 2), (2, 100)] {
                let tickets = [(); 50].map(|()| outliers.sent(peer(number), work, now));
                tickets
                    .into_iter()
                    .for_each(|it| outliers.answered(peer(number), it, now + ms(millis)));
            }
            now += ms(100);
            found.extend(outliers.find_slow(ONE_CLASS, now));
        }
        assert_eq!(found, [peer(2)]);
    }
}

#[test]
fn a_peer_that_has_never_answered_is_no_witness() {
    let (mut outliers, mut now) = (OutlierDetector::default(), Instant::now());
    outliers.find_slow(ONE_CLASS, now);
    for _ in 0..10 {
        let ticket = outliers.sent(peer(1), Work::Flush, now);
        outliers.answered(peer(1), ticket, now + ms(30));
        now += ms(1000);
    }
    outliers.sent(peer(2), Work::Bulk, now);
    assert_eq!(outliers.find_slow(ONE_CLASS, now), []);
}

#[test]
fn idle_peers_do_not_outweigh_a_loaded_witness() {
    let fourth_is_local: Alike<'_> =
        &|_, witness| Some(if witness == peer(4) { Likeness::Nearer } else { Likeness::Same });
    for alike in [ONE_CLASS, fourth_is_local] {
        let (mut outliers, mut now) = (OutlierDetector::default(), Instant::now());
        outliers.find_slow(alike, now);
        for (numbers, millis) in [([1, 2], 2), ([3, 4], 800)] {
            for _ in 0..8 {
                let tickets =
                    numbers.map(|it| (peer(it), outliers.sent(peer(it), Work::Flush, now)));
                now += ms(millis);
                tickets.into_iter().for_each(|(peer, ticket)| outliers.answered(peer, ticket, now));
            }
        }
        // The next block is theirs.
        for number in [1, 2] {
            outliers.sent(peer(number), Work::Flush, now);
        }
        assert_eq!(outliers.find_slow(alike, now + ms(10)), []);
    }
}
