//! The data that a volume and its snapshots have lost.

use std::collections::BTreeSet;
use std::ops::Range;

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;

use super::SnapshotId;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Loss {
    /// How many of the blocks that it needs have no intact copy.
    #[n(0)]
    pub blocks: u64,
    /// The losses of the head and of each snapshot. The head comes first, if it has lost anything.
    #[n(1)]
    pub parts: Vec<LostPart>,
    #[n(2)]
    pub log: Option<LostLog>,
    /// Whether an operator has acknowledged the loss. Then it raises no alarm.
    #[n(3)]
    pub is_acknowledged: bool,
}

/// What the head or one snapshot has lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LostPart {
    /// The affected snapshot, or `None` for the head.
    #[n(0)]
    pub snapshot: Option<SnapshotId>,
    /// In ascending order.
    #[n(1)]
    pub ranges: Vec<LostRange>,
    /// Whether the map is unreadable in the last range. Then it is unknown how much of that range is lost.
    #[n(2)]
    pub is_map_lost: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LostRange {
    /// In bytes.
    #[n(0)]
    pub span: Range<u64>,
    /// The lost bytes in the span. That is all of it, unless ranges were merged to limit their number.
    #[n(1)]
    pub bytes: u64,
    /// The snapshots of backups that have the same data there.
    #[n(2)]
    pub backups: BTreeSet<(VolumeId, SnapshotId)>,
}

/// A loss among the writes since the last checkpoint. No map records their ranges yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum LostLog {
    /// The next checkpoint of the writer shows the ranges.
    #[n(0)]
    Unmapped,
    /// The writer is gone, so the log ends early. After the recovery, only this record shows that.
    #[n(1)]
    Cut,
}

impl Loss {
    /// The most ranges of all parts together, unless there are more parts.
    pub const RANGES_MAX: usize = 256;

    pub fn of_head(&self) -> Option<&LostPart> {
        self.parts.first().filter(|part| part.snapshot.is_none())
    }

    /// Combines a `new` finding with the `former` one into the loss to record.
    pub(super) fn merge(former: Option<&Self>, mut new: Option<Self>) -> Option<Self> {
        let Some(former) = former else { return new };
        if former.log == Some(LostLog::Cut) && !former.is_acknowledged {
            new.get_or_insert_default().log = former.log;
        }
        new.map(|new| Self {
            is_acknowledged: former.is_acknowledged && former.covers(&new),
            ..new
        })
    }

    /// Whether `other` contains no further loss. A later snapshot of data that was already lost does not count as one.
    fn covers(&self, other: &Self) -> bool {
        let most = |loss: &Self| loss.parts.iter().map(LostPart::bytes).max();
        other.blocks <= self.blocks
            && most(other) <= most(self)
            && (other.log.is_none() || other.log == self.log)
    }
}

impl LostPart {
    pub fn bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.bytes).sum()
    }

    /// Appends a lost range. Once there are `limit` ranges, the last one is extended instead.
    pub fn add(
        &mut self,
        span: Range<u64>,
        backups: BTreeSet<(VolumeId, SnapshotId)>,
        limit: usize,
    ) {
        let bytes = span.end - span.start;
        let is_full = self.ranges.len() >= limit;
        match self.ranges.last_mut() {
            Some(last) if is_full || (last.span.end == span.start && last.backups == backups) => {
                last.span.end = span.end;
                last.bytes += bytes;
                last.backups.retain(|backup| backups.contains(backup));
            }
            _ => self.ranges.push(LostRange { span, bytes, backups }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(blocks: u64, bytes: u64) -> Loss {
        let mut part = LostPart::default();
        part.add(0..bytes, [].into(), 1);
        Loss { blocks, parts: vec![part], ..Loss::default() }
    }

    #[test]
    fn an_acknowledgement_ends_when_the_loss_grows() {
        let former = Loss { is_acknowledged: true, ..loss(2, 100) };
        let holds = |new| Loss::merge(Some(&former), Some(new)).unwrap().is_acknowledged;
        let all = [loss(2, 100), loss(1, 50), loss(3, 100), loss(2, 101)];
        assert_eq!(all.map(holds), [true, true, false, false]);
    }

    #[test]
    fn a_log_that_was_cut_is_kept_until_it_is_acknowledged() {
        let cut = Loss { log: Some(LostLog::Cut), ..Loss::default() };
        assert_eq!(Loss::merge(Some(&cut), None), Some(cut.clone()));
        assert_eq!(Loss::merge(Some(&Loss { is_acknowledged: true, ..cut }), None), None);
        assert_eq!(Loss::merge(Some(&loss(1, 1)), None), None);
    }

    #[test]
    fn the_last_range_takes_what_exceeds_the_limit() {
        let mut part = LostPart::default();
        let backup = (VolumeId::new(1).unwrap(), SnapshotId(1));
        for span in [0..1, 1..2, 4..5] {
            part.add(span, [backup].into(), 2);
        }
        part.add(8..9, [].into(), 2);
        let found = part.ranges.into_iter().map(|it| (it.span, it.bytes, it.backups.len()));
        assert_eq!(found.collect::<Vec<_>>(), [(0..2, 2, 1), (4..9, 2, 0)]);
    }
}
