//! Which seconds the [history](super::history) of a volume covers, and how each is reconstructed. Pure.

use std::ops::RangeInclusive;

use rangemap::RangeInclusiveSet;

use super::{
    Clock, Feed, Head, History, LogPosition, Point, Replay, Snapshot, SnapshotId, SnapshotOwner,
    Volume,
};

/// A point, and the part of the history that is reconstructed from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span<'a> {
    pub base: &'a Snapshot,
    pub log: SpanLog<'a>,
    /// The checkpoint at which it ends: the next point, or the head. During a rewind, the head is an old one, and the last
    /// span has no end.
    pub end: Option<&'a Head>,
}

/// The writes that follow a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanLog<'a> {
    /// There were no writes until the volume was rewound in this second.
    EmptyUntil(u64),
    /// The log is kept, and ends at this point.
    Until(&'a Snapshot),
    /// The log is kept, and no later point exists yet.
    Open,
    GivenUp,
}

/// Upper bounds, in bytes of one copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpanWrites {
    /// The new data that the end of the span has.
    pub added: u64,
    /// What the history keeps for the span, beside the data of its end.
    pub kept: u64,
}

impl Span<'_> {
    /// Whether going back to it undoes a rewind.
    pub fn ends_with_rewind(&self) -> bool {
        matches!(self.log, SpanLog::EmptyUntil(_))
    }

    /// The seconds that can be reconstructed from the span. A point may contain writes of its own second, so it
    /// represents that second only if its log was dropped.
    pub fn seconds(&self) -> RangeInclusive<u64> {
        let own = self.base.clock().second;
        let last = match self.log {
            SpanLog::EmptyUntil(second) => second,
            SpanLog::Until(end) => end.clock().second,
            SpanLog::Open => u64::MAX,
            SpanLog::GivenUp => return own..=own,
        };
        own.saturating_add(1)..=last
    }

    /// What was written in the span, as of the newest checkpoint.
    pub fn writes(&self, block_size: u32) -> Option<SpanWrites> {
        let (base, end) = (&self.base.head, self.end?);
        let (from, to) = (base.clock?, end.clock?);
        let log = to.blocks.saturating_sub(from.blocks).saturating_mul(block_size.into());
        // New data replaces nothing, and trimmed data needs no log.
        let written = to.written.saturating_sub(from.written);
        let replaced = written.saturating_add(base.used_bytes).saturating_sub(end.used_bytes);
        let stored = |bytes: u64| match log < written {
            true => u64::try_from(u128::from(bytes) * u128::from(log) / u128::from(written)).ok(),
            false => Some(bytes),
        };
        let kept = match self.has_log() {
            true => stored(replaced)?.saturating_add(log.saturating_sub(written)),
            false => stored(replaced.min(base.used_bytes))?,
        };
        Some(SpanWrites { added: stored(written.min(end.used_bytes))?, kept })
    }

    pub fn has_log(&self) -> bool {
        matches!(self.log, SpanLog::Until(_) | SpanLog::Open)
    }
}

impl Clock {
    /// Whether the timestamp came from a wrong clock: it is far ahead of `now`, and `now` is not before a second that
    /// the leader's clock has passed. So setting a clock back cannot make new writes hide old ones.
    pub fn is_wrong(self, now: u64, leader_second: Option<u64>) -> bool {
        const FAR_SECONDS: u64 = 3600;
        leader_second.is_some_and(|it| it <= now) && now.saturating_add(FAR_SECONDS) < self.second
    }
}

impl Snapshot {
    /// The name prefix of points. A snapshot that is requested with this prefix becomes a point. Users cannot choose
    /// it.
    pub const POINT: &str = ".history-";

    /// The snapshot as a point of a history, even if it has expired and remains only for its clones.
    pub fn point(&self) -> Option<Point> {
        match self.owner {
            Some(SnapshotOwner::History(point)) => Some(point),
            _ => None,
        }
    }

    /// The clock of the snapshot's head. Every point has one.
    pub fn clock(&self) -> Clock {
        self.head.clock.unwrap_or_default()
    }
}

impl Volume {
    /// The snapshots that users see: those that were taken, and then the [kept seconds](Self::kept_seconds).
    pub fn listed_snapshots(&self) -> impl DoubleEndedIterator<Item = &Snapshot> + Clone {
        self.taken_snapshots().chain(self.kept_seconds().map(|(it, _)| it))
    }

    /// The snapshots of users and features that have a map of their own, oldest first.
    pub fn taken_snapshots(&self) -> impl DoubleEndedIterator<Item = &Snapshot> + Clone {
        self.snapshots.iter().filter(|it| it.point().is_none())
    }

    /// The points of its history, oldest first.
    pub fn points(&self) -> impl DoubleEndedIterator<Item = &Snapshot> + Clone {
        self.snapshots.iter().filter(|it| it.point().is_some() && !it.is_retired)
    }

    pub fn last_point(&self) -> Option<&Snapshot> {
        self.points().next_back()
    }

    /// Whether the volume was flattened after its last point. Then a new point is due, as points that need the parent
    /// expire only when a later one follows.
    pub fn is_flattened_since_point(&self) -> bool {
        self.last_point().is_some_and(|it| it.needs_parent)
            && self.parent.is_some_and(|it| !it.needed_by_head)
    }

    /// Whether the history was shortened for lack of space within the last period.
    pub fn is_history_shortened(&self) -> bool {
        self.history.as_ref().is_some_and(|it| it.shortened_at_ms.is_some())
    }

    /// Its history, unless peers are feeding the volume. What they store is not in a log.
    pub fn active_history(&self) -> Option<&History> {
        self.history.as_deref().filter(|_| self.feed.is_none())
    }

    /// The replay in progress, if the volume is being built from a history.
    pub fn replay(&self) -> Option<Replay> {
        match self.feed {
            Some(Feed::Replaying(replay)) => Some(replay),
            _ => None,
        }
    }

    /// The series for which the writer must keep the log. `None` if it need not keep it.
    pub fn kept_series(&self) -> Option<u64> {
        self.active_history().filter(|it| !it.is_paused).map(|it| it.series)
    }

    /// The start of the log that the history keeps. Later blocks are needed even if no map has a page in them.
    pub fn kept_log(&self) -> Option<LogPosition> {
        let first = self.history.as_ref()?.log_from?;
        self.snapshots.iter().find(|it| it.id == first).map(|it| it.head.position)
    }

    /// Its history, oldest part first.
    pub fn spans(&self) -> Vec<Span<'_>> {
        let log_from = self.history.as_ref().and_then(|it| it.log_from);
        let head = self.head.as_ref().filter(|_| self.replay().is_none());
        let mut later = self.points().skip(1);
        let span = |base| {
            let next = later.next();
            let log = match Snapshot::point(base).and_then(|it| it.until) {
                Some(second) => SpanLog::EmptyUntil(second),
                None if log_from.is_none_or(|first| base.id < first) => SpanLog::GivenUp,
                None => next.map_or(SpanLog::Open, SpanLog::Until),
            };
            Span { base, log, end: next.map(|it| &it.head).or(head) }
        };
        self.points().map(span).collect()
    }

    /// The span that reconstructs this second. If two overlap because a clock was corrected, the later one is used.
    pub fn span_at(&self, second: u64) -> Option<Span<'_>> {
        let spans = self.spans().into_iter().filter(|it| it.seconds().contains(&second));
        spans.max_by_key(|it| it.log != SpanLog::GivenUp)
    }

    /// The seconds up to `now` that its history covers, in order. Those with lost pages are not among them.
    pub fn covered(&self, now: u64) -> Vec<RangeInclusive<u64>> {
        let mut covered = self.recorded(now);
        self.lost_seconds()
            .iter()
            .filter(|it| !it.is_empty())
            .for_each(|it| covered.remove(it.clone()));
        covered.into_iter().collect()
    }

    /// Whether some of the seconds up to `now` would be covered if no page were lost.
    pub fn has_lost_seconds(&self, now: u64) -> bool {
        self.lost_seconds().iter().any(|it| !it.is_empty() && self.recorded(now).overlaps(it))
    }

    fn recorded(&self, now: u64) -> RangeInclusiveSet<u64> {
        let seconds = |it: &Span<'_>| *it.seconds().start()..=now.min(*it.seconds().end());
        self.spans().iter().map(seconds).filter(|it| !it.is_empty()).collect()
    }

    /// About how many bytes of one copy its history keeps beside the present data, as of the newest checkpoint.
    pub fn history_bytes(&self, block_size: u32) -> u64 {
        let writes = self.spans().into_iter().filter_map(|span| span.writes(block_size));
        writes.map(|it| it.kept).fold(0, u64::saturating_add)
    }

    /// The [budget](History::budget) of its history.
    pub fn history_budget(&self) -> u64 {
        let data = self.head.as_ref().map_or(0, |it| it.used_bytes);
        self.history.as_ref().map_or(0, |it| it.budget.unwrap_or(data))
    }

    /// The part of a budget that was set, and that the history has not filled yet. Plans count it as used.
    pub fn history_reserve(&self, block_size: u32) -> u64 {
        let budget = self.history.as_ref().and_then(|it| it.budget);
        budget.map_or(0, |it| it.saturating_sub(self.history_bytes(block_size)))
    }

    /// The point from which on the log is part of the history's [minimum](History::min_ms), if it has one.
    pub fn minimum_from(&self) -> Option<SnapshotId> {
        let history = self.history.as_ref()?;
        // A count may come just after a point was taken.
        let time_ms = history.min_ms?.saturating_add(history.step_ms());
        let is_old =
            |it: &&Snapshot| it.point().is_some_and(|it| history.has_passed(time_ms, it.age_ms));
        let first = self.points().rfind(is_old).or(self.points().next());
        Some(first.map_or(SnapshotId(0), |it| it.id))
    }

    /// The seconds that need pages which are lost, in order.
    pub fn lost_seconds(&self) -> &[RangeInclusive<u64>] {
        self.findings.as_ref().and_then(|it| it.lost_seconds.as_deref()).unwrap_or_default()
    }
}
