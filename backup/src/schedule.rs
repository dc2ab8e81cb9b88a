//! Schedules: when a snapshot or a backup is due, and which ones stay. Pure.
//!
//! A rule divides time into periods, in UTC or from a [`DayStart`] on, and keeps the first copy of each of the last periods that have one. Copies
//! are counted in the order in which they were made, and the present time plays no part. So neither a long pause nor a
//! wrong clock makes them expire.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use minicbor::{Decode, Encode};

use crate::DayStart;

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
const WEEK: u64 = 7 * DAY;
/// These two stand for the months and the years of the calendar.
const MONTH: u64 = 31 * DAY;
const YEAR: u64 = 366 * DAY;
const NAMED: [(&str, u64); 5] =
    [("hourly", HOUR), ("daily", DAY), ("weekly", WEEK), ("monthly", MONTH), ("yearly", YEAR)];
/// A volume can have 1024 snapshots.
const KEPT_MAX: u64 = 1000;

/// Rules: a period in seconds, and how many to keep. The shortest period comes first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct Schedule(Vec<(u64, u32)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error(
        "write PERIOD:COUNT, like \"hourly:24 daily:7\"; a period is hourly, daily, weekly, \
         monthly, yearly, or a time from 1s to 30days"
    )]
    Syntax,
    #[error("each period must keep at least 1, and all together at most {KEPT_MAX}")]
    Count,
    #[error("a period is named twice")]
    Twice,
}

/// When a copy was made, and when the days of its schedule began then.
pub(crate) type CopyTime = (u64, Option<DayStart>);

/// A time in a form that sorts, like `20261225T095300Z`.
pub(crate) fn stamp(ms: u64) -> String {
    /// humantime formats no time after the year 9999.
    const LAST_MS: u64 = 253_402_300_799_000;
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(LAST_MS));
    humantime::format_rfc3339_seconds(time).to_string().replace(['-', ':'], "")
}

/// The number of the period that a time is in.
fn period_of(period: u64, start: Option<&DayStart>, ms: u64) -> Option<u64> {
    if let Some(start) = start {
        let (day, seconds) = start.day_of(ms)?;
        // A day has up to 26 hours when clocks are changed.
        return match period < DAY {
            true => Some(day * 2 * DAY + seconds.checked_div(period)?),
            false => period_of(period, None, (day * DAY + seconds.min(DAY - 1)) * 1000),
        };
    }
    // 1970 began on a Thursday, and a week begins on Monday.
    let shift = if period == WEEK { 3 * DAY } else { 0 };
    match period {
        MONTH => stamp(ms)[..6].parse().ok(),
        YEAR => stamp(ms)[..4].parse().ok(),
        _ => (ms / 1000 + shift).checked_div(period),
    }
}

impl Schedule {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn shortest_ms(&self) -> u64 {
        self.0.first().map_or(YEAR, |(period, _)| *period).saturating_mul(1000)
    }

    /// Like `daily:7 at 02:30 Europe/Berlin`.
    pub fn text_from(&self, start: Option<&DayStart>) -> String {
        start.map_or_else(|| self.to_string(), |start| format!("{self} at {start}"))
    }

    /// Adds the rules of another, so that it keeps what either did.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.0.extend(&other.0);
        self.0.sort_unstable_by_key(|(period, count)| (*period, Reverse(*count)));
        self.0.dedup_by_key(|(period, _)| *period);
    }

    /// Whether a period has begun since the last copy, or that one was made by a clock that was far ahead.
    pub(crate) fn is_due(&self, start: Option<&DayStart>, last_ms: u64, now_ms: u64) -> bool {
        match last_ms.checked_sub(now_ms) {
            Some(ahead_ms) => ahead_ms > self.shortest_ms().min(HOUR * 1000),
            None => self.0.iter().any(|(period, _)| {
                period_of(*period, start, last_ms) != period_of(*period, start, now_ms)
            }),
        }
    }

    /// Whether the next copy is late by half a period, and by a minute at least.
    pub fn is_overdue(&self, last_ms: u64, now_ms: u64) -> bool {
        let period_ms = self.shortest_ms();
        now_ms.saturating_sub(last_ms).saturating_sub(period_ms) > (period_ms / 2).max(60_000)
    }

    /// The copies that no rule keeps, of all in the order in which they were made. The newest always stays.
    pub(crate) fn expired<T>(&self, all: Vec<T>, time: impl Fn(&T) -> CopyTime) -> Vec<T> {
        let times: Vec<_> = all.iter().map(time).collect();
        let mut is_kept: Vec<_> = (1..=all.len()).map(|number| number == all.len()).collect();
        for (period, count) in &self.0 {
            let of = |at: usize| period_of(*period, times[at].1.as_ref(), times[at].0);
            // After a wrong clock, a period begins a second time. It counts once, and keeps its first and its last beginning.
            let mut beginnings = BTreeMap::new();
            for at in (0..all.len()).filter(|at| *at == 0 || of(at - 1) != of(*at)) {
                beginnings.entry(of(at)).or_insert([at; 2])[0] = at;
            }
            let newest_first = BTreeSet::from_iter(beginnings.into_values()).into_iter().rev();
            newest_first.take(*count as usize).flatten().for_each(|at| is_kept[at] = true);
        }
        all.into_iter()
            .zip(is_kept)
            .filter_map(|(copy, is_kept)| (!is_kept).then_some(copy))
            .collect()
    }
}

impl FromStr for Schedule {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Self, ScheduleError> {
        let rule = |word: &str| {
            let (period, count) = word.split_once(':')?;
            let named =
                NAMED.iter().find(|(name, _)| name.eq_ignore_ascii_case(period)).map(|it| it.1);
            let time = humantime::parse_duration(period).ok().filter(|it| it.subsec_nanos() == 0);
            let seconds = time.map(|it| it.as_secs()).filter(|it| (1..=30 * DAY).contains(it));
            named.or(seconds).zip(count.parse().ok())
        };
        let rules: Option<Vec<(u64, u32)>> =
            text.replace(',', " ").split_whitespace().map(rule).collect();
        let mut rules = rules.filter(|it| !it.is_empty()).ok_or(ScheduleError::Syntax)?;
        rules.sort_unstable();
        if rules.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err(ScheduleError::Twice);
        }
        if rules.iter().any(|it| it.1 == 0)
            || rules.iter().map(|it| u64::from(it.1)).sum::<u64>() > KEPT_MAX
        {
            return Err(ScheduleError::Count);
        }
        Ok(Self(rules))
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = |(period, count): &(u64, u32)| match NAMED.iter().find(|it| it.1 == *period) {
            Some((name, _)) => format!("{name}:{count}"),
            None => format!("{}:{count}", humantime::format_duration(Duration::from_secs(*period)))
                .replace(' ', ""),
        };
        f.write_str(&self.0.iter().map(rule).collect::<Vec<_>>().join(" "))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Monday, 5 January 2026.
    const START: u64 = 20_458 * DAY;

    /// The cluster runs in these hours. `expected` has the month, the day and the hour of what is left.
    #[track_caller]
    fn check(schedule: &str, hours: &[Range<u64>], expected: &str) {
        check_from(None, schedule, hours, expected);
    }

    #[track_caller]
    fn check_from(start: Option<&DayStart>, schedule: &str, hours: &[Range<u64>], expected: &str) {
        let (schedule, mut kept): (Schedule, Vec<u64>) = (schedule.parse().unwrap(), Vec::new());
        for half_hour in hours.iter().flat_map(|it| it.start * 2..it.end * 2) {
            let now_ms = (START + half_hour * HOUR / 2) * 1000;
            if schedule.is_due(start, kept.last().copied().unwrap_or(0), now_ms) {
                kept.push(now_ms);
                let expired = schedule.expired(kept.clone(), |it| (*it, start.cloned()));
                kept.retain(|it| !expired.contains(it));
            }
        }
        assert_eq!(
            kept.iter().map(|it| stamp(*it)[4..11].to_owned()).collect::<Vec<_>>().join(" "),
            expected
        );
    }

    #[test]
    fn each_rule_keeps_the_first_of_its_last_periods() {
        check(
            "hourly:2 daily:2 weekly:2",
            &[0..1, 1..24 * 17],
            "0112T00 0119T00 0120T00 0121T00 0121T22 0121T23",
        );
        check("monthly:2 yearly:1", &[0..1, 1..24 * 100], "0105T00 0301T00 0401T00");
    }

    #[test]
    fn days_begin_at_a_local_time_also_when_clocks_are_changed() {
        let start = DayStart::new("02:30".parse().unwrap(), "europe/berlin").unwrap();
        assert_eq!(start.to_string(), "02:30 Europe/Berlin");
        let check = |schedule, days: Range<u64>, expected| {
            let [first, end] = [days.start, days.end].map(|day| 24 * day);
            check_from(Some(&start), schedule, &[first..first + 1, first + 1..end], expected);
        };
        // 29 March has no 02:30, and 25 October has two.
        check("daily:9", 82..85, "0328T00 0328T01 0329T01 0330T00");
        check("daily:9", 292..295, "1024T00 1024T00 1025T00 1026T01");
        check("weekly:2 monthly:1", 0..40, "0201T01 0202T01 0209T01");
        check("8h:4", 0..2, "0105T17 0106T01 0106T09 0106T17");
        assert!(DayStart::new("02:30".parse().unwrap(), "Europe/Atlantis").is_err());
    }

    #[test]
    fn another_start_of_the_day_moves_no_copy_into_the_year_before() {
        let start = DayStart::new("02:30".parse().unwrap(), "UTC").ok();
        // 1 January 2025 and 2026, and a day in June.
        let copies = [(20_089, None), (20_454, None), (20_620, start)]
            .map(|(day, start)| (day * DAY * 1000, start));
        assert_eq!(
            "yearly:2".parse::<Schedule>().unwrap().expired(copies.into(), Clone::clone),
            []
        );
    }

    #[test]
    fn a_pause_is_made_up_for_once_and_expires_nothing() {
        check("hourly:4", &[0..3, 245..246], "0105T00 0105T01 0105T02 0115T05");
    }

    #[test]
    fn a_wrong_clock_costs_one_copy_and_stops_nothing() {
        check("hourly:4", &[0..3, 2400..2401, 3..4], "0105T01 0105T02 0415T00 0105T03");
        check("hourly:2", &[0..3, 2400..2401, 3..5], "0105T03 0105T04");
        let (third_month, next_year) = (24 * 60, 24 * 400);
        check(
            "monthly:3",
            &[
                0..1,
                24 * 30..24 * 30 + 1,
                third_month..third_month + 1,
                next_year..next_year + 1,
                third_month + 1..third_month + 3,
            ],
            "0204T00 0306T00 0209T00 0306T01",
        );
        let hourly: Schedule = "hourly:1".parse().unwrap();
        assert!(
            !hourly.is_due(None, START * 1000, START * 1000 - 5000),
            "the next peer's clock is a little behind"
        );
        assert!(!hourly.is_overdue(0, 5_400_000) && hourly.is_overdue(0, 5_400_001));
    }

    #[test]
    fn texts_are_checked() {
        let parse = |text: &str| text.parse::<Schedule>().map(|it| it.to_string());
        assert_eq!(parse(" Daily:7,90m:4\t1h:2\r\n").unwrap(), "hourly:2 1h30m:4 daily:7");
        for text in ["", "daily", "daily:", "daily:-1", "0s:1", "1500ms:1", "often:3", "31days:1"] {
            assert_eq!(parse(text), Err(ScheduleError::Syntax), "{text}");
        }
        assert_eq!(parse("daily:0"), Err(ScheduleError::Count));
        assert_eq!(parse("daily:600 hourly:401"), Err(ScheduleError::Count));
        assert_eq!(parse("daily:1 24h:2"), Err(ScheduleError::Twice));
    }
}
