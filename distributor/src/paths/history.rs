//! Sums up the last probes of one path. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::PeerId;
use torus_dial::TcpCounts;
use torus_metadata_core::{LinkState, Path};

/// A path is lossy if [`LOSSY_PROBES`] of this many recent probes have lost packets. That takes a loss of about 2 %.
const PROBES: usize = 15;
const LOSSY_PROBES: usize = 5;
/// A saturated link loses packets too, but first delays them by more than this. Such losses are not counted.
const QUEUE_DELAY: Duration = Duration::from_millis(10);
/// A path is flapping if it has broken this many times within [`FLAPS_WITHIN`], until it has been up for [`STEADY`].
const FLAPS: usize = 3;
const FLAPS_WITHIN: Duration = Duration::from_secs(600);
const STEADY: Duration = Duration::from_secs(60);

/// The result of one probe.
#[derive(Clone, Copy, Debug)]
pub(super) enum Finding {
    /// The peer has answered. The counts are those of this probe's packets.
    Answered(TcpCounts),
    /// The host has stopped acknowledging packets.
    Broke,
    Unreachable,
    /// Only packets up to this size pass.
    OnlyUpTo(u32),
    /// The host answers, but its daemon does not.
    Unknown,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The counts of the last answered probes, newest first.
    answers: VecDeque<TcpCounts>,
    breaks: VecDeque<Instant>,
    since: Option<(LinkState, Instant)>,
}

impl History {
    /// Adds the result of a probe. Returns the state of the path, if it is known.
    pub(super) fn add(&mut self, to: PeerId, finding: Finding, now: Instant) -> Option<Path> {
        let before = self.since;
        let (mut passage, packet_bytes) = match finding {
            Finding::Answered(counts) => {
                self.answers.push_front(counts);
                self.answers.truncate(PROBES);
                let was_lossy = matches!(before, Some((LinkState::Lossy, _)));
                (
                    if self.is_lossy(was_lossy) { LinkState::Lossy } else { LinkState::Clear },
                    counts.mtu,
                )
            }
            Finding::Broke => {
                self.breaks.push_front(now);
                self.breaks.truncate(FLAPS);
                (LinkState::Down, 0)
            }
            Finding::Unreachable => (LinkState::Down, 0),
            Finding::OnlyUpTo(bytes) => (LinkState::Narrow, bytes),
            Finding::Unknown => {
                self.since.take_if(|(passage, _)| *passage == LinkState::Down);
                return None;
            }
        };
        let is_within = |nth, time| self.breaks.get(nth).is_some_and(|then| now < *then + time);
        if matches!(passage, LinkState::Clear | LinkState::Down)
            && is_within(0, STEADY)
            && is_within(FLAPS - 1, FLAPS_WITHIN)
        {
            passage = LinkState::Flapping;
        }
        let (_, since) =
            *self.since.insert(before.filter(|it| it.0 == passage).unwrap_or((passage, now)));
        let sum = |count: fn(&TcpCounts) -> u32| self.answers.iter().map(count).sum::<u32>();
        let round_trip = self.answers.front().map_or(Duration::ZERO, |it| it.round_trip);
        Some(Path {
            to,
            passage,
            lasting_ms: (now - since).as_millis().try_into().unwrap_or(u64::MAX),
            round_trip_micros: round_trip.as_micros().try_into().unwrap_or(u32::MAX),
            loss_permille: sum(|it| it.lost).saturating_mul(1000) / sum(|it| it.sent).max(1),
            packet_bytes,
        })
    }

    /// Whether the path is lossy. A path that was lossy stays so with fewer losses (hysteresis).
    fn is_lossy(&self, was_lossy: bool) -> bool {
        let is_full = |it: &TcpCounts| it.round_trip > it.shortest_round_trip + QUEUE_DELAY;
        let count = self.answers.iter().filter(|it| it.lost > 0 && !is_full(it)).count();
        count >= if was_lossy { LOSSY_PROBES / 2 } else { LOSSY_PROBES }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::peer;

    /// One probe every 2 s: `.` is clean, `l` loses a packet, `q` loses one in a queue, `b` breaks, `u` is unreachable.
    fn after(script: &str) -> (LinkState, u64) {
        let (mut history, mut now, mut last) = (History::default(), Instant::now(), None);
        let answer = |lost, millis| {
            let round_trip = Duration::from_millis(millis);
            Finding::Answered(TcpCounts { sent: 20, lost, round_trip, ..TcpCounts::default() })
        };
        for step in script.chars() {
            let finding = match step {
                'l' => answer(1, 1),
                'q' => answer(1, 40),
                'b' => Finding::Broke,
                'u' => Finding::Unreachable,
                _ => answer(0, 1),
            };
            now += Duration::from_secs(2);
            last = history.add(peer(1), finding, now);
        }
        last.map(|it| (it.passage, it.lasting_ms / 1000)).unwrap()
    }

    #[test]
    fn only_steady_loss_on_a_link_with_room_counts() {
        assert_eq!(after("l.l.ll.l.."), (LinkState::Lossy, 4));
        assert_eq!(after("lll.......").0, LinkState::Clear);
        assert_eq!(after("qqqqqqqqqq").0, LinkState::Clear);
        assert_eq!(after("lllll..............").0, LinkState::Clear);
    }

    #[test]
    fn a_path_flaps_from_its_third_break_until_it_is_steady() {
        assert_eq!(after(".buuuu"), (LinkState::Down, 8));
        assert_eq!(after(".u.u.u.").0, LinkState::Clear, "restarts break nothing");
        assert_eq!(after(".b.b.bu."), (LinkState::Flapping, 4));
        assert_eq!(after(&format!(".b.b.b{}", ".".repeat(30))).0, LinkState::Clear);
    }
}
