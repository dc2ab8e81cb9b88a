//! How long a sync of the disk takes.

use std::collections::VecDeque;
use std::time::Duration;

/// An idle disk is synced every five seconds, so it takes 25 s to outvote the others.
const REMEMBERED: usize = 9;

/// The times of the last syncs, in microseconds.
#[derive(Default)]
pub(super) struct SyncTimes(VecDeque<u64>);

impl SyncTimes {
    /// Returns the median. A mean would call a disk slow for minutes after a single long sync.
    pub(super) fn add(&mut self, took: Duration) -> u64 {
        self.0.truncate(REMEMBERED - 1);
        self.0.push_front(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
        let mut times = Vec::from(self.0.clone());
        *times.select_nth_unstable((self.0.len() - 1) / 2).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(syncs: &[u64], expected: u64) {
        let mut times = SyncTimes::default();
        let medians: Vec<_> =
            syncs.iter().map(|it| times.add(Duration::from_micros(*it))).collect();
        assert_eq!(medians.last(), Some(&expected));
    }

    #[test]
    fn one_long_sync_does_not_make_a_disk_slow() {
        check(&[900, 2], 2);
        check(&[2, 2, 900], 2);
    }

    #[test]
    fn five_syncs_show_a_change() {
        check(&[&[2; 100][..], &[900; 4]].concat(), 2);
        check(&[&[2; 100][..], &[900; 5]].concat(), 900);
        check(&[&[900; 100][..], &[2; 5]].concat(), 2);
    }
}
