//! What has gone wrong with a disk in the last weeks, and whether that is too much. Pure.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The faults of one day, or those to add to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Faults {
    #[n(0)]
    pub damaged_copies: u64,
    #[n(1)]
    pub failed_reads: u64,
    /// One bit for each hour (UTC) in which the disk was slow or out of order.
    #[n(2)]
    sick_hours: u32,
}

/// The faults of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct FaultLog {
    /// By days since 1970. Days without any have no entry.
    #[n(0)]
    days: BTreeMap<u64, Faults>,
    /// It outlasts the faults: a disk that has been emptied shows no new ones.
    #[n(1)]
    is_failing: bool,
}

impl Faults {
    pub fn of_data(damaged_copies: u64, failed_reads: u64) -> Self {
        Self { damaged_copies, failed_reads, sick_hours: 0 }
    }

    /// The disk is sick at this time, in milliseconds since 1970.
    pub fn sick_at(now_ms: u64) -> Self {
        Self { sick_hours: 1 << (now_ms % DAY_MS / HOUR_MS), ..Self::default() }
    }
}

impl FaultLog {
    /// How long a fault is remembered. The scrub reads each copy twice in this time.
    pub const DAYS: u64 = 28;
    /// One bad sector damages one copy, and a scratch a few.
    const FAILING_COPIES: u64 = 8;
    const FAILING_DAYS: usize = 3;

    /// The log with these faults added at `now_ms`, and without those that are too old then.
    #[must_use]
    pub fn with(&self, new: Faults, now_ms: u64) -> Self {
        let (mut days, today) = (self.days.clone(), now_ms / DAY_MS);
        let sum = days.entry(today).or_default();
        sum.damaged_copies = sum.damaged_copies.saturating_add(new.damaged_copies);
        sum.failed_reads = sum.failed_reads.saturating_add(new.failed_reads);
        sum.sick_hours |= new.sick_hours;
        days.retain(|day, faults| day + Self::DAYS > today && *faults != Faults::default());
        let mut log = Self { days, is_failing: self.is_failing };
        // Sickness does not count, as load can cause it.
        log.is_failing |=
            log.damaged_copies() >= Self::FAILING_COPIES || log.bad_days() >= Self::FAILING_DAYS;
        log
    }

    pub fn is_empty(&self) -> bool {
        self.days.is_empty() && !self.is_failing
    }

    pub fn damaged_copies(&self) -> u64 {
        self.days.values().map(|it| it.damaged_copies).fold(0, u64::saturating_add)
    }

    pub fn failed_reads(&self) -> u64 {
        self.days.values().map(|it| it.failed_reads).fold(0, u64::saturating_add)
    }

    /// The number of hours in which the disk was sick at some time.
    pub fn sick_hours(&self) -> u64 {
        self.days.values().map(|it| u64::from(it.sick_hours.count_ones())).sum()
    }

    /// The number of days on which it has damaged a copy or failed a read.
    fn bad_days(&self) -> usize {
        self.days.values().filter(|it| it.damaged_copies > 0 || it.failed_reads > 0).count()
    }

    /// Whether the disk has damaged data again and again.
    pub fn is_failing(&self) -> bool {
        self.is_failing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each fault is a day, damaged copies and failed reads.
    fn log(faults: &[(u64, u64, u64)]) -> FaultLog {
        faults.iter().fold(FaultLog::default(), |log, (day, copies, reads)| {
            log.with(Faults::of_data(*copies, *reads), day * DAY_MS)
        })
    }

    #[test]
    fn only_much_or_repeated_damage_counts() {
        assert!(!log(&[(1, 1, 500)]).is_failing());
        assert!(!log(&[(1, 3, 0), (1, 3, 0), (2, 1, 0)]).is_failing());
        assert!(log(&[(1, 4, 0), (1, 4, 0)]).is_failing());
        assert!(log(&[(1, 1, 0), (9, 0, 1), (28, 1, 0)]).is_failing());
    }

    #[test]
    fn faults_are_forgotten_after_four_weeks() {
        assert!(!log(&[(1, 1, 0), (9, 0, 1), (29, 1, 0)]).is_failing());
        assert!(log(&[(1, 7, 0), (29, 0, 0)]).is_empty());
    }

    #[test]
    fn neither_time_nor_a_wrong_clock_mends_a_disk() {
        assert!(log(&[(1, 8, 0), (900, 0, 0)]).is_failing());
        assert_eq!(log(&[(900, 7, 0), (0, 0, 0)]).damaged_copies(), 7);
    }

    #[test]
    fn an_hour_of_sickness_counts_once() {
        let times = [0, HOUR_MS - 1, HOUR_MS, DAY_MS, 3 * DAY_MS];
        let log = times.iter().fold(log(&[]), |log, ms| log.with(Faults::sick_at(*ms), *ms));
        assert_eq!((log.sick_hours(), log.is_failing()), (4, false));
    }
}
