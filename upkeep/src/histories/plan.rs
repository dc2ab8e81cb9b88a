//! Decides what the histories give up when a store is short of space. Pure.
//!
//! The volumes that have filled the store pay first. The others give up only what exceeds their budgets. Nothing is given up
//! unless that takes the store back across one of its marks.
//!
//! A log goes oldest part first, and points go newest first. So a client that keeps overwriting its volume evicts its own
//! states before the last good one.

use std::collections::BTreeMap;

use torus_blockstore::VolumeId;
use torus_distributor::{Usage, reserve_blocks};
use torus_metadata_core::{Shortening, Span, SpanLog, Volume};

use crate::shortage::Shortage;

/// What may be given up. Each includes the ones before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sacrifice {
    Log,
    Points,
    OldestPoint,
}

/// A history with blocks in the store.
pub(super) struct Tenant<'a> {
    pub(super) volume: &'a Volume,
    /// The part of one copy that is here, in thousandths.
    pub(super) share: u64,
    /// What it has lately written to the store, if that makes it a cause of the shortage.
    pub(super) recent_bytes: Option<u64>,
}

/// What a step frees in the store, beside the earlier steps of its volume.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    volume: VolumeId,
    shortening: Shortening,
    sacrifice: Sacrifice,
    is_cause: bool,
    bytes: u64,
}

/// The steps that free `margin` bytes more than it takes to pass the highest mark that can be reached.
pub(super) fn plan(
    steps: &[Step],
    usage: Usage,
    most: Sacrifice,
    margin: u64,
) -> BTreeMap<VolumeId, Shortening> {
    let free = usage.free_blocks();
    let marks = [
        (Shortage::Mild.free_blocks(usage), Sacrifice::Log),
        (Shortage::Severe.free_blocks(usage), Sacrifice::Points),
        (reserve_blocks(usage.geometry), Sacrifice::Points),
        // Writes are waiting, so any room helps.
        (free.min(reserve_blocks(usage.geometry)), Sacrifice::Points),
        (free.min(reserve_blocks(usage.geometry)), Sacrifice::OldestPoint),
    ];
    let reach = |(mark, sacrifice): (u64, Sacrifice)| {
        let mut needed = mark.checked_sub(free)? * u64::from(usage.geometry.block_size) + margin;
        let mut allowed =
            Vec::from_iter(steps.iter().filter(|it| it.sacrifice <= sacrifice.min(most)));
        allowed
            .sort_by_key(|it| (it.sacrifice == Sacrifice::OldestPoint, !it.is_cause, it.sacrifice));
        let mut chosen = BTreeMap::new();
        for step in allowed {
            chosen.insert(step.volume, step.shortening);
            needed = needed.saturating_sub(step.bytes);
            if needed == 0 {
                return Some(chosen);
            }
        }
        None
    };
    marks.into_iter().find_map(reach).unwrap_or_default()
}

impl Tenant<'_> {
    /// All steps that it can take, in their order. Each frees at least `least` bytes.
    pub(super) fn steps(&self, usage: Usage, least: u64) -> Vec<Step> {
        let (volume, block_size) = (self.volume, usage.geometry.block_size);
        let mut spare = match self.recent_bytes {
            Some(_) => u64::MAX,
            None => {
                self.here(volume.history_bytes(block_size).saturating_sub(volume.history_budget()))
            }
        };
        let (mut steps, mut bytes) = (Vec::new(), 0);
        for (shortening, sacrifice, more) in
            self.log(usage).into_iter().chain(self.points(block_size))
        {
            // A small step is taken only on the way to a larger one.
            bytes += more;
            if (least..=spare).contains(&bytes) {
                let is_cause = self.recent_bytes.is_some();
                steps.push(Step { volume: volume.id, shortening, sacrifice, is_cause, bytes });
                spare -= std::mem::take(&mut bytes);
            }
        }
        steps
    }

    fn here(&self, bytes: u64) -> u64 {
        bytes / 1000 * self.share
    }

    /// The spans that are no part of the minimum.
    fn spans(&self) -> Vec<Span<'_>> {
        let (mut spans, minimum) = (self.volume.spans(), self.volume.minimum_from());
        spans.retain(|it| minimum.is_none_or(|from| it.base.id < from));
        spans
    }

    fn log(&self, usage: Usage) -> Vec<(Shortening, Sacrifice, u64)> {
        let (volume, block_size) = (self.volume, usage.geometry.block_size);
        let step = |span: Span<'_>| {
            let is_held = volume
                .holds()
                .iter()
                .any(|it| (it.moment.base..it.moment.end).contains(&span.base.id));
            let kept = |log| Span { log, ..span }.writes(block_size).map_or(0, |it| it.kept);
            let bytes =
                if is_held { 0 } else { kept(span.log).saturating_sub(kept(SpanLog::GivenUp)) };
            let shortening = match span.log {
                SpanLog::Until(end) => Shortening::LogBefore(end.id),
                _ => Shortening::WholeLog,
            };
            (shortening, Sacrifice::Log, self.here(bytes))
        };
        let mut steps = Vec::from_iter(self.spans().into_iter().filter(Span::has_log).map(step));
        // Only the next checkpoint shows what the writer has overwritten since the last one.
        if let Some(bytes) =
            self.recent_bytes.filter(|_| Shortage::of(usage) == Some(Shortage::Severe))
            && volume.lock.is_some()
            && volume.kept_series().is_some()
            && volume.minimum_from().is_none()
        {
            steps.push((Shortening::WholeLog, Sacrifice::Log, bytes));
        }
        steps
    }

    /// A point frees what was new in it, as far as that was overwritten since.
    fn points(&self, block_size: u32) -> Vec<(Shortening, Sacrifice, u64)> {
        let spans = self.spans();
        let writes = |span: &Span<'_>| {
            Span { log: SpanLog::GivenUp, ..*span }.writes(block_size).unwrap_or_default()
        };
        let is_held = |span: &Span<'_>| {
            span.ends_with_rewind()
                || self
                    .volume
                    .holds()
                    .iter()
                    .any(|it| [it.moment.base, it.moment.end].contains(&span.base.id))
        };
        let mut overwritten = 0;
        let step = |(at, span): (usize, &Span<'_>)| {
            overwritten += self.here(writes(span).kept);
            let (added, sacrifice) = match at.checked_sub(1) {
                Some(before) => (writes(&spans[before]).added, Sacrifice::Points),
                None => (span.base.head.used_bytes, Sacrifice::OldestPoint),
            };
            let bytes = if is_held(span) { 0 } else { self.here(added).min(overwritten) };
            overwritten -= bytes;
            (Shortening::PointsFrom(span.base.id), sacrifice, bytes)
        };
        spans.iter().enumerate().rev().map(step).collect()
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockSpec, Epoch, Geometry, INodeIndex};
    use torus_metadata_core::{
        Clock, Head, History, LogPosition, Point, Snapshot, SnapshotId, SnapshotOwner,
    };

    use super::*;

    const MIB: u64 = 1 << 20;

    /// It has 1000 MiB of data, and has overwritten so many MiB after each of its points.
    fn volume(id: u64, written: &[u64]) -> Volume {
        let mut volume = Volume::new(
            VolumeId::new(id).unwrap(),
            String::new(),
            1000 * MIB,
            BlockSpec::default(),
        );
        let head = |blocks| Head {
            volume: volume.id,
            inode: INodeIndex(1),
            blocks: 1,
            epoch: Epoch(1),
            position: LogPosition { inode: INodeIndex(1), block: BlockIndex(blocks), offset: 0 },
            used_bytes: 1000 * MIB,
            adopted: None,
            clock: Some(Clock { blocks, written: blocks * MIB, ..Clock::default() }),
        };
        let mut total = 0;
        for (more, id) in written.iter().zip(1..) {
            volume.snapshots.push(Snapshot {
                id: SnapshotId(id),
                name: String::new(),
                size: 0,
                head: head(total),
                created_ms: 0,
                needs_parent: false,
                readers: [].into(),
                new_readers: [].into(),
                is_protected: false,
                is_retired: false,
                owner: Some(SnapshotOwner::History(Point { age_ms: id * 1000, until: None })),
                lineage: 1,
                own_bytes: None,
            });
            total += more;
        }
        volume.head = Some(head(total));
        let history = History {
            period_ms: 60_000,
            age_ms: 5500,
            log_from: Some(SnapshotId(1)),
            ..History::default()
        };
        Volume { history: Some(Box::new(history)), ..volume }
    }

    /// The store has 10,000 MiB, and its marks are at 2000, 1000 and 500 free ones. Volume 1 has filled it.
    fn planned(volumes: &[Volume], free: u64) -> Vec<(u64, Shortening)> {
        let geometry = Geometry { block_size: 1 << 20, capacity_blocks: 10_000 };
        let usage = Usage { used_blocks: 10_000 - free, geometry };
        let tenant = |volume: &Volume| {
            Tenant { volume, share: 1000, recent_bytes: (volume.id.get() == 1).then_some(0) }
                .steps(usage, 10 * MIB)
        };
        let steps = Vec::from_iter(volumes.iter().flat_map(tenant));
        plan(&steps, usage, Sacrifice::OldestPoint, 100 * MIB)
            .into_iter()
            .map(|(id, it)| (id.get(), it))
            .collect()
    }

    #[test]
    fn the_cause_pays_first_and_only_as_much_as_ends_the_shortage() {
        let volumes = [volume(2, &[3000, 3000]), volume(1, &[1200, 1200, 1200])];
        assert_eq!(planned(&volumes, 2001), []);
        assert_eq!(planned(&volumes, 1950), [(1, Shortening::LogBefore(SnapshotId(2)))]);
        assert_eq!(
            planned(&volumes, 1100),
            [(1, Shortening::WholeLog), (2, Shortening::LogBefore(SnapshotId(2)))]
        );
    }

    #[test]
    fn a_history_within_its_budget_does_not_pay_for_others() {
        let mut bystander = volume(2, &[1500, 1500]);
        bystander.history.as_mut().unwrap().budget = Some(3000 * MIB);
        assert_eq!(planned(&[bystander, volume(3, &[1, 1])], 400), []);
    }

    #[test]
    fn the_good_points_outlast_those_of_the_damage() {
        let attacked = [volume(1, &[1, 1, 1, 1000, 1000, 1000])];
        assert_eq!(planned(&attacked, 1500), []);
        assert_eq!(planned(&attacked, 900), [(1, Shortening::PointsFrom(SnapshotId(6)))]);
        assert_eq!(planned(&attacked, 50), [(1, Shortening::PointsFrom(SnapshotId(5)))]);
        let last = [volume(1, &[1, 1, 1, 1000])];
        assert_eq!(planned(&last, 900), []);
        assert_eq!(planned(&last, 500), [(1, Shortening::PointsFrom(SnapshotId(1)))]);
    }

    #[test]
    fn the_minimum_is_not_counted_on() {
        let mut volume = volume(1, &[1, 1, 3000, 3000]);
        volume.history.as_mut().unwrap().min_ms = Some(1000);
        assert_eq!(planned(&[volume], 400), []);
    }
}
