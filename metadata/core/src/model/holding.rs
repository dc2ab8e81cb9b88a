//! What a second of a volume is made of, and which parts of its log are [held](super::holds). Pure.

use std::ops::Range;

use rangemap::RangeSet;

use super::{Hold, LogPosition, Moment, Snapshot, Span, SpanLog, Volume};

impl Volume {
    pub fn holds(&self) -> &[Hold] {
        self.holds.as_deref().unwrap_or_default()
    }

    /// The seconds that are kept as snapshots, in the order in which that was done.
    pub fn kept_seconds(&self) -> impl DoubleEndedIterator<Item = (&Snapshot, Moment)> + Clone {
        self.holds().iter().filter_map(|it| Some((it.snapshot()?, it.moment)))
    }

    /// The second that `VOLUME@name` stands for: a kept one, or else a time, unless a snapshot has that name.
    pub fn second_named(&self, name: &str, parse_time: fn(&str) -> Option<u64>) -> Option<u64> {
        let kept = self.kept_seconds().find(|(it, _)| it.name == name).map(|(_, it)| it.second);
        let is_time = (self.history.is_some() || self.holds.is_some())
            && self.snapshots.iter().all(|it| it.name != name);
        kept.or_else(|| is_time.then(|| parse_time(name))?)
    }

    /// What the volume as of this second is made of. The writes after the last point are not in it.
    pub fn moment_at(&self, second: u64) -> Option<Moment> {
        let kept = self.kept_seconds().map(|(_, it)| it).find(|it| it.second == second);
        // The log knows best, unless a corrected clock has given the second to another span.
        let is_its =
            |span: &Span<'_>| kept.is_none_or(|it| span.has_log() && it.base == span.base.id);
        let Some(span) = self.span_at(second).filter(is_its) else { return kept };
        let end = match span.log {
            SpanLog::Until(end) if end.clock().blocks > span.base.clock().blocks => end,
            _ => span.base,
        };
        Some(Moment { base: span.base.id, end: end.id, second })
    }

    /// The two points of a moment, if the volume still has them and the log between them.
    pub fn points_of(&self, Moment { base, end, .. }: Moment) -> Option<[&Snapshot; 2]> {
        let point = |id| self.snapshots.iter().find(|it| it.id == id && it.point().is_some());
        let points = [point(base)?, point(end)?];
        let is_held = self.holds().iter().any(|it| (it.moment.base, it.moment.end) == (base, end));
        let is_kept = self.kept_log().is_some_and(|from| from <= points[0].head.position);
        // A new format begins the first lineage, without a rewind.
        let continues = base < end && points[0].lineage.max(1) == points[1].lineage.max(1);
        (base == end || (continues && (is_kept || is_held))).then_some(points)
    }

    /// The bytes of one copy in the [held log](Self::held_log), at most.
    pub fn held_bytes(&self, block_size: u32) -> u64 {
        let is_held = |[base, _]: &[&Snapshot; 2]| {
            self.kept_log().is_none_or(|from| base.head.position < from)
        };
        let spans = self.holds().iter().filter_map(|it| self.points_of(it.moment)).filter(is_held);
        let blocks = spans
            .map(|[base, end]| base.clock().blocks..end.clock().blocks)
            .filter(|it| !it.is_empty());
        let blocks: u64 = RangeSet::from_iter(blocks).iter().map(|it| it.end - it.start).sum();
        blocks.saturating_mul(block_size.into())
    }

    /// The parts of the log that are needed although the history no longer [keeps](Self::kept_log) them.
    pub fn held_log(&self) -> Vec<Range<LogPosition>> {
        let position = |id| Some(self.snapshots.iter().find(|it| it.id == id)?.head.position);
        let range = |it: &Hold| Some(position(it.moment.base)?..position(it.moment.end)?);
        let kept = self.kept_log();
        let mut held = Vec::from_iter(self.holds().iter().filter_map(range));
        held.retain(|it| !it.is_empty() && kept.is_none_or(|from| it.start < from));
        held.sort_by_key(|it| (it.start, it.end));
        held.dedup();
        held
    }
}
