//! Decides which peers a client avoids. Pure.
//!
//! A peer is compared only with its *witnesses*: the healthy, recently used peers of its class on other hosts. If those
//! are slow too, the cause is the load or this client, and no peer is avoided.
//!
//! Each peer has one record: its latencies, its probation, and the [doubts](Doubt) that its refusals have raised.
//!
//! A verdict is a preference. The [placement](crate::pool) still uses an avoided peer if it needs one. Reads get no
//! verdict: they go where the expected wait is short, which costs no copy.

mod gauge;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::PeerId;
use torus_blockstore::slow::{self, SILENCE, SILENT_FACTOR, TOLERATED};

use self::gauge::{Gauge, MEMORY};
pub(crate) use self::gauge::{Ticket, Work};

/// The writes of each peer are compared with those of its witnesses once in this time.
const PERIOD: Duration = Duration::from_secs(5);
/// The length of the first probation. It doubles with each relapse.
const PROBATION_MIN: Duration = Duration::from_secs(5);
/// The longest probation. A peer that has been healthy for this long starts again with the shortest.
const PROBATION_MAX: Duration = Duration::from_secs(600);
/// The number of consecutive good probes that is needed to end a probation.
const GOOD_PROBES: u32 = 5;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Avoidance {
    /// The peer works, but delays the others.
    Suspect,
    /// The peer has failed a request.
    Out,
}

/// What a refusal or a delay of a peer has shown. It holds for a short time, and needs no probation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Doubt {
    /// It had no space for a block, so it counts as completely full.
    Full,
    /// It had not checked its store yet, so it gets no new blocks.
    Unchecked,
    /// It runs an older version, so it is not asked for many blocks at once.
    Outdated,
    /// The peers have not gathered its pages in time. It is not asked for many blocks at once, as such reads are not hedged.
    Late,
}

impl Doubt {
    fn duration(self) -> Duration {
        Duration::from_secs(match self {
            // By then it has reported its usage.
            Self::Full => 1,
            Self::Unchecked | Self::Late => 2,
            Self::Outdated => 60,
        })
    }
}

/// The result of a probe during a probation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Good,
    Slow,
    Failed,
}

/// How comparable a witness is to the peer that is judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Likeness {
    Same,
    /// The witness is on the client's host and the peer is not, so a saturated link does not slow the witness.
    Nearer,
}

/// A function that compares a peer with a witness. It returns `None` if they are not comparable.
pub(crate) type Alike<'a> = &'a dyn Fn(PeerId, PeerId) -> Option<Likeness>;

#[derive(Debug, Default)]
pub(crate) struct OutlierDetector {
    peers: BTreeMap<PeerId, Record>,
    period_began: Option<Instant>,
}

#[derive(Debug, Default)]
struct Record {
    reads: Gauge,
    writes: Gauge,
    /// The witnesses' highest usual latency in the peer's current period, which is long if it gets few writes.
    baseline: Option<Duration>,
    probation: Option<Probation>,
    /// The end and the length of the last probation.
    released: Option<(Instant, Duration)>,
    /// When each doubt ends.
    doubts: BTreeMap<Doubt, Instant>,
    /// The time of the last warning about the peer.
    warned: Option<Instant>,
}

#[derive(Debug)]
struct Probation {
    avoidance: Avoidance,
    /// The time of the last failure, from which the probation is counted.
    last_failure: Instant,
    length: Duration,
    good_probes: u32,
    /// Whether a probe was good since the last failure.
    has_worked: bool,
}

impl Record {
    /// The worst recent latency. Reads count too, because their replies also fill the link.
    fn worst(&self, now: Instant) -> Duration {
        self.writes.worst(now).max(self.reads.worst(now))
    }
}

impl OutlierDetector {
    pub(crate) fn sent(&mut self, peer: PeerId, work: Work, now: Instant) -> Ticket {
        self.gauge(peer, work).sent(work, now)
    }

    pub(crate) fn answered(&mut self, peer: PeerId, ticket: Ticket, now: Instant) {
        self.gauge(peer, ticket.work).answered(ticket, now);
    }

    pub(crate) fn abandoned(&mut self, peer: PeerId, ticket: Ticket) {
        self.gauge(peer, ticket.work).abandoned(ticket);
    }

    /// How long a read from the peer would take now.
    pub(crate) fn read_wait(&self, peer: PeerId, now: Instant) -> Duration {
        self.peers.get(&peer).map_or(Duration::ZERO, |it| it.reads.expected_wait(now))
    }

    /// Ends the period if it is over. Returns the peers that were slow in it.
    pub(crate) fn find_slow(&mut self, alike: Alike<'_>, now: Instant) -> Vec<PeerId> {
        if now < *self.period_began.get_or_insert(now) + PERIOD {
            return Vec::new();
        }
        self.period_began = Some(now);
        let mut active = Vec::from_iter(self.active(now));
        active.sort_by_key(|(_, it)| Reverse(it.writes.last_answer()));
        // Among many witnesses, one is always busy. So only the two of each likeness that answered
        // last count. A peer with only an open request may have latencies from before the load.
        let usual = |peer| {
            let with = |likeness| {
                active
                    .iter()
                    .filter(move |(it, _)| *it != peer && alike(peer, *it) == Some(likeness))
            };
            let best = with(Likeness::Same).take(2).chain(with(Likeness::Nearer).take(2));
            best.filter_map(|(_, it)| it.writes.usual(now)).max()
        };
        let usuals: Vec<_> = self.peers.keys().copied().map(usual).collect();
        let slow = self.peers.iter_mut().zip(usuals).filter_map(|((peer, record), usual)| {
            record.baseline = record.baseline.max(usual);
            let mean = record.writes.end_period()?;
            let usual = record.baseline.take()?;
            (mean > TOLERATED.max(slow::FACTOR * usual)).then_some(*peer)
        });
        slow.collect()
    }

    /// Whether writes have waited too long for the peer while others answer.
    pub(crate) fn is_silent(&self, peer: PeerId, alike: Alike<'_>, now: Instant) -> bool {
        let Some(record) = self.peers.get(&peer) else { return false };
        let worst = self.witnesses(peer, alike, now).map(|it| it.worst(now)).max();
        // Only a witness that is equally far away can show that slow answers are not due to this host's link.
        let equal = |peer, other| alike(peer, other).filter(|it| *it == Likeness::Same);
        let has_equal = self.witnesses(peer, &equal, now).next().is_some();
        let gap = record.writes.gap_within(SILENCE, now).filter(|gap| has_equal || *gap >= SILENCE);
        worst.is_some_and(|worst| gap >= Some(SILENT_FACTOR * worst))
    }

    /// Whether a timeout is not the fault of the peer, because most of its witnesses have stalled too.
    pub(crate) fn is_excused(&self, peer: PeerId, alike: Alike<'_>, now: Instant) -> bool {
        let witnesses = || self.witnesses(peer, alike, now);
        2 * witnesses().filter(|it| it.worst(now) > SILENCE).count() > witnesses().count()
    }

    /// Avoids a peer. Returns whether its probation begins now, so that it must be [probed](Self::probed).
    pub(crate) fn avoid(&mut self, peer: PeerId, avoidance: Avoidance, now: Instant) -> bool {
        let record = self.peers.entry(peer).or_default();
        let relapse = record.released.filter(|(then, _)| now < *then + PROBATION_MAX);
        let length = relapse.map_or(PROBATION_MIN, |(_, last)| (2 * last).min(PROBATION_MAX));
        let avoidance =
            record.probation.as_ref().map_or(avoidance, |it| it.avoidance.max(avoidance));
        let probation =
            Probation { avoidance, last_failure: now, length, good_probes: 0, has_worked: false };
        record.probation.replace(probation).is_none()
    }

    /// Records the result of a probe. Returns whether the probation is over.
    pub(crate) fn probed(&mut self, peer: PeerId, probe: Probe, now: Instant) -> bool {
        let record = self.peers.entry(peer).or_default();
        let Some(probation) = &mut record.probation else { return true };
        probation.good_probes = if probe == Probe::Good { probation.good_probes + 1 } else { 0 };
        match probe {
            Probe::Failed => (probation.last_failure, probation.has_worked) = (now, false),
            Probe::Good => (probation.avoidance, probation.has_worked) = (Avoidance::Suspect, true),
            Probe::Slow => probation.avoidance = Avoidance::Suspect,
        }
        let is_over = probation.good_probes >= GOOD_PROBES
            && probation.last_failure + probation.length <= now;
        if is_over {
            record.released = Some((now, probation.length));
            record.probation = None;
            record.writes.forget_times();
            record.reads.forget_times();
        }
        is_over
    }

    pub(crate) fn doubt(&mut self, peer: PeerId, doubt: Doubt, now: Instant) {
        self.peers.entry(peer).or_default().doubts.insert(doubt, now + doubt.duration());
    }

    pub(crate) fn is_doubted(&self, peer: PeerId, doubt: Doubt, now: Instant) -> bool {
        let end = self.peers.get(&peer).and_then(|record| record.doubts.get(&doubt));
        end.is_some_and(|end| now < *end)
    }

    /// Limits the rate of warnings about a peer, because many requests can fail at once.
    pub(crate) fn may_warn(&mut self, peer: PeerId, now: Instant) -> bool {
        let warned = &mut self.peers.entry(peer).or_default().warned;
        warned.take_if(|last| *last + WARNING_INTERVAL <= now);
        let is_due = warned.is_none();
        warned.get_or_insert(now);
        is_due
    }

    pub(crate) fn forget(&mut self, peer: PeerId) {
        self.peers.remove(&peer);
    }

    pub(crate) fn is_avoided(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|it| it.probation.is_some())
    }

    /// Whether the peer is avoided although its probes are good.
    pub(crate) fn is_recovering(&self, peer: PeerId) -> bool {
        let probation = self.peers.get(&peer).and_then(|it| it.probation.as_ref());
        probation.is_some_and(|it| it.good_probes >= GOOD_PROBES)
    }

    /// The avoided peers. Those without a good probe since their failure come first, then the most recently failed.
    pub(crate) fn avoided(&self) -> Vec<(PeerId, Avoidance)> {
        let all = self.peers.iter().filter_map(|(peer, it)| Some((*peer, it.probation.as_ref()?)));
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|(_, it)| (it.has_worked, Reverse(it.last_failure)));
        all.into_iter().map(|(peer, it)| (peer, it.avoidance)).collect()
    }

    fn gauge(&mut self, peer: PeerId, work: Work) -> &mut Gauge {
        let record = self.peers.entry(peer).or_default();
        match work {
            Work::Read => &mut record.reads,
            Work::Flush | Work::Bulk => &mut record.writes,
        }
    }

    /// The peers that are not on probation and were written to recently.
    fn active(&self, now: Instant) -> impl Iterator<Item = (PeerId, &Record)> {
        let all = self.peers.iter().map(|(peer, it)| (*peer, it));
        all.filter(move |(_, it)| it.probation.is_none() && it.writes.idle_for(now) <= MEMORY)
    }

    fn witnesses(
        &self,
        peer: PeerId,
        alike: Alike<'_>,
        now: Instant,
    ) -> impl Iterator<Item = &Record> {
        let is_witness = move |other| other != peer && alike(peer, other).is_some();
        self.active(now).filter_map(move |(other, it)| is_witness(other).then_some(it))
    }
}

/// Whether a wait is so much longer than another that the difference matters.
pub(crate) fn is_much_longer(wait: Duration, other: Duration) -> bool {
    wait > TOLERATED.max(2 * other)
}
