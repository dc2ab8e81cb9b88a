//! What clients do to a volume.

use std::collections::VecDeque;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::store::{Policy, Store};

/// 128 MiB.
pub(crate) const PAGES: usize = 1 << 15;
const DAYS: usize = 60;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Pattern {
    Uniform,
    /// Four in five writes go to the same fifth.
    Skewed,
    /// A circular journal, hot single pages, and files of up to 1 MiB.
    FileSystem,
}

/// Each day overwrites a tenth of the pages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct History {
    pub(crate) pattern: Pattern,
    /// How many are kept. They cover at most a week.
    pub(crate) snapshots: usize,
    /// Every tenth day's snapshot stays for a clone, up to this many. What a clone writes is a volume of its own.
    pub(crate) clones: usize,
}

impl History {
    /// Returns the relative space, and the pages copied for each page written.
    pub(crate) fn run(self, policy: Policy) -> (f64, f64) {
        let (mut store, mut random) = (Store::new(policy), StdRng::seed_from_u64(1));
        let (mut kept, mut writes) = (VecDeque::new(), self.pattern.writes(&mut random));
        let (mut space, mut copied) = (0.0, 0);
        let per_day = self.snapshots.div_ceil(7);
        for day in 0..DAYS {
            for _ in 0..per_day {
                writes.by_ref().take(PAGES / 10 / per_day).for_each(|page| store.write(page));
                kept.push_back(store.snapshot());
                kept.drain(..kept.len().saturating_sub(self.snapshots))
                    .for_each(|it| store.delete(it));
            }
            if day % 10 == 0 && day / 10 < self.clones {
                store.snapshot();
            }
            let (space_now, copied_now) = store.collect();
            if day >= DAYS / 2 {
                space += space_now;
                copied += copied_now;
            }
        }
        let days = (DAYS / 2) as f64;
        (space / days, copied as f64 / days / (PAGES / 10) as f64)
    }
}

impl Pattern {
    fn writes(self, random: &mut StdRng) -> impl Iterator<Item = usize> {
        let mut journal = 0;
        let extent = move || match (self, random.random_range(0..1000)) {
            (Self::Uniform, _) => (random.random_range(0..PAGES), 1),
            (Self::Skewed, ..800) => (random.random_range(0..PAGES / 5), 1),
            (Self::Skewed, _) => (random.random_range(PAGES / 5..PAGES), 1),
            (Self::FileSystem, ..200) => {
                journal = (journal + 8) % (PAGES / 64);
                (journal, 8)
            }
            (Self::FileSystem, ..900) => (PAGES / 64 + random.random_range(0..PAGES / 20), 1),
            (Self::FileSystem, _) => {
                (random.random_range(PAGES / 10..PAGES - 256), 1 << random.random_range(0..=8))
            }
        };
        std::iter::repeat_with(extent).flat_map(|(first, count)| first..first + count)
    }
}
