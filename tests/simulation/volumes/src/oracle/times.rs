//! What a power cut at some time may have left of a volume.

use std::ops::Range;

use tokio::time::Instant;

use super::super::node::lock;
use super::snapshot::Prefixes;
use super::{History, Snapshot};

/// A restore that was begun.
pub(super) struct Attempt {
    /// The number of the last generation then.
    pub(super) after: usize,
    pub(super) at: Instant,
    pub(super) to: Snapshot,
}

impl History {
    /// The volume at one of these times, which have passed. It has all that was flushed before the first, and nothing
    /// that was sent from the last on.
    pub(crate) fn between(&self, name: String, times: &Range<Instant>) -> Snapshot {
        let (generations, mut all) = (lock(&self.generations), Vec::new());
        for (at, shared) in generations.iter().enumerate() {
            let is_replaced =
                generations.get(at + 1).is_some_and(|it| lock(it).began < times.start);
            let generation = lock(shared);
            if is_replaced || (at > 0 && generation.began > times.end) {
                continue;
            }
            let flush = generation.flushes.iter().rfind(|(time, _)| *time < times.start);
            let from = flush.map_or(0, |(_, count)| *count);
            let to = generation.effects.partition_point(|it| it.issued_at < times.end);
            all.push(Prefixes::new(shared, from..to));
            let attempts = lock(&self.attempts);
            let begun = attempts.iter().filter(|it| it.after == at && it.at <= times.end);
            all.extend(begun.flat_map(|it| it.to.prefixes.clone()));
        }
        Snapshot::one_of(name, all)
    }

    /// How many restores were begun.
    pub(crate) fn restore_count(&self) -> u32 {
        u32::try_from(lock(&self.attempts).len()).unwrap_or(u32::MAX)
    }
}
