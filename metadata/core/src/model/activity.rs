//! What volumes and stores are doing. Processes report it when they renew their sessions. The leader keeps it in
//! memory, without a log entry, and the other daemons copy it from there. Pure.
//!
//! A report has the totals since its volume was opened. So a lost or repeated report changes no sum, and a new leader
//! can continue from a copy that is some seconds old.

mod counters;
mod meter;
mod symptoms;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use torus_blockstore::{Complaint, PeerId, VolumeId};

pub use self::counters::{Counters, Latency, Operation, Requests};
pub use self::meter::{Meter, Stopwatch};
pub use self::symptoms::{HealthReports, LastingComplaint, LinkState, Path};

const MINUTE_MS: u64 = 60_000;
/// Minutes of history.
const HISTORY: u64 = 60;
/// A client without a report for this time counts as gone. It reports every 1.3 s.
const SILENT_MS: u64 = 5000;
/// The most openings of one volume that are tracked separately.
const OPENINGS_MAX: usize = 256;

/// What a process tells the leader.
#[derive(Clone, Debug, Encode, Decode)]
pub enum Report {
    #[n(0)]
    Volume(#[n(0)] VolumeId, #[n(1)] Box<Reading>),
    #[n(1)]
    Scrub(#[n(0)] PeerId, #[n(1)] Scrub),
    /// The paths that a peer has probed. Sent from feature level 10 on.
    #[n(2)]
    Paths(#[n(0)] PeerId, #[n(1)] Vec<Path>),
}

/// The state of a [`Meter`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Reading {
    /// Random. Identifies one opening of a volume or of one of its snapshots.
    #[n(0)]
    pub opening: u64,
    /// Time since the volume was opened.
    #[n(1)]
    pub open_ms: u64,
    #[n(2)]
    pub counters: Counters,
    /// Requests without an answer.
    #[n(3)]
    pub queue: u64,
    /// The number of NBD connections.
    #[n(4)]
    pub connections: u64,
    /// Stored bytes of one copy that were overwritten or trimmed.
    #[n(5)]
    pub garbage: u64,
    #[n(6)]
    pub is_closed: bool,
    /// The peers that the client avoids, each with the reason.
    #[n(7)]
    #[cbor(default)]
    pub complaints: Vec<(PeerId, Complaint)>,
    /// How long the oldest unanswered request has waited.
    #[n(8)]
    #[cbor(default)]
    pub longest_wait_seconds: u64,
    /// How far the date of the client's host is ahead of the [time of the cluster](crate::cluster_time).
    #[n(9)]
    #[cbor(default)]
    pub clock_ahead_seconds: i64,
}

/// A peer's progress in verifying its copies. Unknown values are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Scrub {
    /// Time until the present round ends.
    #[n(0)]
    pub left_ms: Option<u64>,
    /// The end of the last round, in milliseconds since 1970.
    #[n(1)]
    pub ended_ms: Option<u64>,
}

/// The sum of all reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Activity {
    /// Changes when counting starts anew, because all voters were restarted at once.
    #[n(0)]
    pub origin: u64,
    /// Time since counting started, by monotonic clocks.
    #[n(1)]
    pub clock_ms: u64,
    #[n(2)]
    pub volumes: BTreeMap<VolumeId, VolumeActivity>,
    #[n(3)]
    pub scrubs: BTreeMap<PeerId, Scrub>,
    /// When each peer began to renew its session without a break, and when it last did.
    #[n(4)]
    #[cbor(default)]
    pub attendance: BTreeMap<PeerId, (u64, u64)>,
    /// The paths that each peer has probed, with the time of its report.
    #[n(5)]
    #[cbor(default)]
    pub paths: BTreeMap<PeerId, (u64, Vec<Path>)>,
}

/// What was reported about one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct VolumeActivity {
    #[n(0)]
    pub total: Counters,
    #[n(1)]
    openings: BTreeMap<u64, Opening>,
    /// The work in each minute of `clock_ms`. Idle minutes have no entry.
    #[n(2)]
    minutes: BTreeMap<u64, Minute>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Opening {
    #[n(0)]
    last: Reading,
    #[n(1)]
    previous: Reading,
    #[n(2)]
    heard_ms: u64,
    /// Since when the client has complained about each peer.
    #[n(3)]
    #[cbor(default)]
    complained_ms: BTreeMap<PeerId, u64>,
}

/// The work of a volume in one minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Minute {
    #[n(0)]
    pub requests: u64,
    #[n(1)]
    pub read_bytes: u64,
    #[n(2)]
    pub written_bytes: u64,
}

impl Activity {
    pub fn add(&mut self, report: Report) {
        match report {
            Report::Volume(id, reading) => {
                self.volumes.entry(id).or_default().add(*reading, self.clock_ms)
            }
            Report::Paths(peer, paths) => _ = self.paths.insert(peer, (self.clock_ms, paths)),
            Report::Scrub(peer, new) => {
                let now_ms = self.clock_ms;
                let unbroken = self.attendance.get(&peer).filter(|it| it.1 + SILENT_MS > now_ms);
                self.attendance.insert(peer, (unbroken.map_or(now_ms, |it| it.0), now_ms));
                let known = self.scrubs.entry(peer).or_default();
                known.left_ms = new.left_ms.or(known.left_ms);
                known.ended_ms = new.ended_ms.max(known.ended_ms);
            }
        }
    }

    /// Drops expired reports and minutes.
    pub fn prune(&mut self) {
        let now_ms = self.clock_ms;
        self.attendance.retain(|_, (_, last_ms)| *last_ms + SILENT_MS > now_ms);
        self.paths.retain(|_, (heard_ms, _)| *heard_ms + symptoms::PATHS_VALID_MS > now_ms);
        for volume in self.volumes.values_mut() {
            volume.minutes.retain(|minute, _| minute + HISTORY > now_ms / MINUTE_MS);
            volume.openings.retain(|_, it| {
                let kept_ms = if it.last.is_closed { MINUTE_MS } else { HISTORY * MINUTE_MS };
                it.heard_ms + kept_ms > now_ms
            });
        }
    }

    /// The last readings of the processes that have a volume open.
    pub fn readings(&self, volume: VolumeId) -> impl Iterator<Item = &Reading> {
        self.openings(volume).filter(|it| self.is_open(it)).map(|it| &it.last)
    }

    /// What each process did with a volume since `before`, and in how many milliseconds. Without `before`, or
    /// without a report since then: between its last two reports.
    pub fn work(&self, volume: VolumeId, before: Option<&Self>) -> Vec<(Counters, u64)> {
        let before = before.filter(|it| it.origin == self.origin);
        let work = |now: &Opening| {
            let Some(before) = before.filter(|it| it.clock_ms < now.heard_ms) else {
                return self.is_open(now).then(|| now.last.since(&now.previous));
            };
            let then = before.openings(volume).find(|it| it.last.opening == now.last.opening);
            let (counters, ms) = now.last.since(then.map_or(&Reading::default(), |it| &it.last));
            let was_always_open = then.is_some() && !now.last.is_closed;
            Some((
                counters,
                if was_always_open { ms } else { ms.max(self.clock_ms - before.clock_ms) },
            ))
        };
        self.openings(volume).filter_map(work).collect()
    }

    /// The last 60 minutes of a volume, oldest first. The last one is not over.
    pub fn last_hour(&self, volume: VolumeId) -> impl Iterator<Item = Minute> {
        let known = self.volumes.get(&volume);
        let now = self.clock_ms / MINUTE_MS;
        let minute = move |ago| known?.minutes.get(&now.checked_sub(ago)?).copied();
        (0..HISTORY).rev().map(move |ago| minute(ago).unwrap_or_default())
    }

    /// Raises the totals to those that were shown before. A new leader lags briefly, and Prometheus treats a counter
    /// that decreases as one that was reset to zero.
    pub fn keep_up_with(&mut self, shown: &Self) {
        for (id, volume) in self.volumes.iter_mut().filter(|_| self.origin == shown.origin) {
            if let Some(shown) = shown.volumes.get(id) {
                volume.total = volume.total.combine(&shown.total, u64::max);
            }
        }
    }

    fn openings(&self, volume: VolumeId) -> impl Iterator<Item = &Opening> {
        self.volumes.get(&volume).into_iter().flat_map(|it| it.openings.values())
    }

    fn is_open(&self, opening: &Opening) -> bool {
        !opening.last.is_closed && opening.heard_ms + SILENT_MS > self.clock_ms
    }
}

impl VolumeActivity {
    fn add(&mut self, reading: Reading, now_ms: u64) {
        // If the volume was opened long ago, the work before the first report cannot be assigned to a minute.
        let start = if reading.open_ms > MINUTE_MS { reading.clone() } else { Reading::default() };
        let new = Opening { last: start, ..Opening::default() };
        let opening = self.openings.entry(reading.opening).or_insert(new);
        if reading.open_ms < opening.last.open_ms || opening.last.is_closed {
            return;
        }
        let (work, _) = reading.since(&opening.last);
        opening.previous = std::mem::replace(&mut opening.last, reading);
        opening.heard_ms = now_ms;
        let since = |peer| (peer, opening.complained_ms.get(&peer).copied().unwrap_or(now_ms));
        opening.complained_ms = opening.last.complaints.iter().map(|it| since(it.0)).collect();
        self.total = self.total.combine(&work, u64::saturating_add);
        if work.all().latency.count() > 0 {
            let minute = self.minutes.entry(now_ms / MINUTE_MS).or_default();
            *minute = minute.plus(Minute {
                requests: work.all().latency.count(),
                read_bytes: work[Operation::Read].bytes,
                written_bytes: work[Operation::Write].bytes,
            });
        }
        if self.openings.len() > OPENINGS_MAX
            && let Some((&oldest, _)) =
                self.openings.iter().min_by_key(|(_, it)| (!it.last.is_closed, it.heard_ms))
        {
            self.openings.remove(&oldest);
        }
    }
}

impl Reading {
    fn since(&self, before: &Self) -> (Counters, u64) {
        let counters = self.counters.combine(&before.counters, u64::saturating_sub);
        (counters, self.open_ms.saturating_sub(before.open_ms))
    }
}

impl Minute {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests.saturating_add(other.requests),
            read_bytes: self.read_bytes.saturating_add(other.read_bytes),
            written_bytes: self.written_bytes.saturating_add(other.written_bytes),
        }
    }
}
