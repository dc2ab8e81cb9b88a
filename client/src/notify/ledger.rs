//! What a receiver is told, and when. Pure.
//!
//! A message is the difference between the problems that last and those that the receiver knows. So one that fails or has to
//! wait needs no queue, and a new leader goes on where the former one has stopped.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use serde::Serialize;

use crate::rate::Rate;
use crate::status::problem::{Problem, ProblemCode, Severity};

const USUAL: Rate = Rate { interval_ms: 30 * 60_000, burst: 6 };
/// Warnings cannot use up the messages that say that the cluster is unavailable, or available again.
const CRITICAL: Rate = Rate { burst: 10, ..USUAL };
/// Nor can another receiver that keeps failing use up those about the cluster.
const OF_RECEIVERS: Rate = Rate { burst: 3, ..USUAL };
/// Further problems with one code count as one, which keeps the record small.
const SUBJECTS_MAX: usize = 50;

/// The code and the subject of a problem.
type Key = (String, String);

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct Entry {
    #[n(0)]
    pub code: String,
    #[n(1)]
    pub critical: bool,
    #[n(2)]
    pub message: String,
}

impl Entry {
    /// The more important it is, the longer the burst.
    fn rate(&self) -> Rate {
        match self.critical {
            true => CRITICAL,
            false if self.code == ProblemCode::NotifyFailing.to_string() => OF_RECEIVERS,
            false => USUAL,
        }
    }
}

/// What a receiver was told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Ledger {
    #[n(0)]
    open: BTreeMap<Key, Entry>,
    #[n(1)]
    rested_ms: u64,
}

/// Critical problems come first.
#[derive(Clone, Debug, Default, Encode, Decode, Serialize)]
pub struct News {
    #[n(0)]
    pub began: Vec<Entry>,
    #[n(1)]
    pub ended: Vec<Entry>,
    #[n(2)]
    pub open: Vec<Entry>,
}

/// The problems that a daemon has seen lately. Its times are those of a monotonic clock.
#[derive(Debug, Default)]
pub struct Sightings {
    seen: BTreeMap<Key, Sighting>,
    /// Since when all looks have shown the whole cluster.
    complete_since_ms: Option<u64>,
    /// Whether that has lasted for the delay.
    is_conclusive: bool,
}

#[derive(Debug)]
struct Sighting {
    entry: Entry,
    first_ms: u64,
    /// The first look that has lacked it.
    gone_ms: Option<u64>,
    has_lasted: bool,
}

impl Sightings {
    /// Notes one look at the cluster. A problem that returns within `after_ms` has not ended.
    pub fn note(&mut self, problems: &[Problem], is_complete: bool, now_ms: u64, after_ms: u64) {
        self.seen.values_mut().for_each(|it| it.gone_ms = it.gone_ms.or(Some(now_ms)));
        for (key, entry) in entries(problems) {
            let first_ms = self.seen.get(&key).map_or(now_ms, |it| it.first_ms);
            self.seen.insert(
                key,
                Sighting {
                    entry,
                    first_ms,
                    gone_ms: None,
                    has_lasted: now_ms - first_ms >= after_ms,
                },
            );
        }
        self.seen.retain(|_, it| it.gone_ms.is_none_or(|gone| now_ms - gone < after_ms));
        self.complete_since_ms = self.complete_since_ms.or(Some(now_ms)).filter(|_| is_complete);
        self.is_conclusive = self.complete_since_ms.is_some_and(|since| now_ms - since >= after_ms);
    }

    /// Whether a problem that is not seen is over. Those of a peer that is down cannot be seen.
    fn has_ended(&self, (_, subject): &Key) -> bool {
        let down = self.seen.keys().filter(|(code, _)| *code == ProblemCode::PeerDown.to_string());
        self.is_conclusive
            && !down.flat_map(|(_, peers)| peers.split(", ")).any(|peer| peer == subject)
    }
}

fn entries(problems: &[Problem]) -> BTreeMap<Key, Entry> {
    use ProblemCode::{MetadataSilent, NoLeader, NoQuorum, NotifyFailing, Unreachable};
    let (mut entries, mut counts) = (BTreeMap::new(), BTreeMap::new());
    for problem in
        problems.iter().filter(|it| it.severity > Severity::Notice || it.code == NotifyFailing)
    {
        // One outage passes through several of these.
        let code = if matches!(problem.code, Unreachable | NoLeader | MetadataSilent) {
            NoQuorum
        } else {
            problem.code
        };
        let count = counts.entry(code).and_modify(|count| *count += 1).or_insert(1);
        let subject = if *count > SUBJECTS_MAX { String::new() } else { problem.subject.clone() };
        entries.entry((code.to_string(), subject)).or_insert_with(|| Entry {
            code: code.to_string(),
            critical: problem.severity == Severity::Critical,
            message: problem.message.clone(),
        });
    }
    entries
}

impl Ledger {
    /// The message that is due, and the ledger once it is delivered. `now_ms` is the time since 1970.
    pub fn next(&self, sightings: &Sightings, now_ms: u64) -> Option<(News, Self)> {
        let (mut news, mut then) = (News::default(), self.clone());
        for (key, told) in &self.open {
            match sightings.seen.get(key) {
                None if sightings.has_ended(key) => news.ended.extend(then.open.remove(key)),
                seen => news.open.push(seen.map_or(told, |it| &it.entry).clone()),
            }
        }
        for (key, sighting) in
            sightings.seen.iter().filter(|(key, it)| it.has_lasted && !self.open.contains_key(key))
        {
            news.began.push(sighting.entry.clone());
            then.open.insert(key.clone(), sighting.entry.clone());
        }
        for list in [&mut news.began, &mut news.ended, &mut news.open] {
            list.sort_by_key(|it| Reverse(it.rate().burst));
        }
        // A clock that was far ahead must not silence the cluster.
        if then.rested_ms > now_ms + (CRITICAL.burst + 1) * CRITICAL.interval_ms {
            then.rested_ms = now_ms;
        }
        let rate =
            news.began.iter().chain(&news.ended).map(Entry::rate).max_by_key(|it| it.burst)?;
        rate.admit(&mut then.rested_ms, now_ms).then_some((news, then))
    }

    /// Takes over what a daemon has told since it read `before`. Another one may have told something else meanwhile.
    pub fn merge(&mut self, before: &Self, after: &Self) {
        self.open.retain(|key, _| after.open.contains_key(key) || !before.open.contains_key(key));
        self.open.extend(
            after.open.clone().into_iter().filter(|(key, _)| !before.open.contains_key(key)),
        );
        self.rested_ms = after.rested_ms;
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    /// Each word is a look, ten seconds after the last: digits are peers that are down, `H` the host of peer 1, `Q` and `L` a lost majority, `N` a failing receiver, and `!` a
    /// new leader. Returns the messages.
    fn run(looks: &str) -> Vec<String> {
        let (mut ledger, mut sightings, mut messages) =
            (Ledger::default(), Sightings::default(), Vec::new());
        for (now_ms, look) in (0..).step_by(10_000).zip(looks.split_whitespace()) {
            if look.contains('!') {
                sightings = Sightings::default();
            }
            let problems = look.chars().filter_map(|letter| match letter {
                'Q' => Some(ProblemCode::NoQuorum.problem("Q")),
                'L' => Some(ProblemCode::NoLeader.problem("Q")),
                'N' => Some(ProblemCode::NotifyFailing.problem("N")),
                'H' => {
                    Some(Problem { subject: "1, 4".into(), ..ProblemCode::PeerDown.problem("H") })
                }
                '0'..='9' => Some(Problem {
                    subject: letter.into(),
                    ..ProblemCode::PeerDown.problem(letter)
                }),
                _ => None,
            });
            sightings.note(
                &problems.collect::<Vec<_>>(),
                !look.contains(['Q', 'L']),
                now_ms,
                20_000,
            );
            if let Some((news, then)) = ledger.next(&sightings, now_ms) {
                let changes = news
                    .began
                    .iter()
                    .map(|it| format!("+{}", it.message))
                    .chain(news.ended.iter().map(|it| format!("-{}", it.message)));
                messages.push(format!("{}s {}", now_ms / 1000, changes.collect::<String>()));
                ledger.merge(&ledger.clone(), &then);
            }
        }
        messages
    }

    #[track_caller]
    fn check(looks: &str, expected: Expect) {
        expected.assert_eq(&run(looks).join(", "));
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
    fn a_new_leader_repeats_nothing() {
        check("1 1 1 ! 1 1 1 ! . .", expect!["20s +1, 90s -1"]);
    }

    #[test]
    fn nothing_ends_without_a_majority() {
        check("1 1 1 Q L L Q L 1 1 1", expect!["20s +1, 50s +Q, 100s -Q"]);
    }

    #[test]
    fn a_failing_receiver_does_not_hold_back_a_warning() {
        assert!(run(&format!("{} 1 1 1", "N N N . . . ".repeat(9))).pop().unwrap().contains("+1"));
    }

    #[test]
    fn a_flood_is_held_back_but_an_outage_is_not() {
        let an_hour = "1 1 1 . . . ".repeat(60);
        assert_eq!(run(&an_hour).len(), 7);
        assert!(run(&format!("{} Q Q Q", "1 1 1 . . . ".repeat(9))).pop().unwrap().ends_with("+Q"));
    }
}
