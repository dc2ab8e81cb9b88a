//! Wall-clock time, and how it is displayed.

mod second;
mod spelled;

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use humantime::{format_duration, format_rfc3339_seconds};
use jiff::civil::Date;
use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, ToSpan};
pub use torus_metadata::now_ms;

pub use self::second::Second;

/// A time in UTC, like 2026-11-22T18:42:05Z.
pub fn utc(ms: u64) -> String {
    // The end of the year 9999: the formatter fails on later times.
    const LAST: u64 = 253_402_300_799_000;
    format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.min(LAST))).to_string()
}

/// A time span, like 3m 20s or 45days.
pub fn span(ms: u64) -> String {
    const DAY: u64 = 24 * 3600;
    // The formatter's months and years have fractions of days.
    const YEAR: u64 = DAY * 1461 / 4;
    let plain = |seconds| format_duration(Duration::from_secs(seconds)).to_string();
    match ms / 1000 {
        seconds if seconds < 2 * DAY || seconds.is_multiple_of(YEAR) => plain(seconds),
        seconds if seconds.is_multiple_of(DAY) => format!("{}days", seconds / DAY),
        seconds => format!("{}days {}", seconds / DAY, plain(seconds % DAY)),
    }
}

/// The time since then, like 3m 20s.
pub fn age(ms: u64) -> String {
    span(now_ms().saturating_sub(ms))
}

/// What most of these clocks say, if `ms` differs from it by more than a minute.
pub fn contradiction(ms: u64, mut clocks: Vec<u64>) -> Option<u64> {
    const DIFFERENCE_MAX_MS: u64 = 60_000;
    clocks.sort_unstable();
    let usual = *clocks.get(clocks.len().saturating_sub(1) / 2)?;
    (ms.abs_diff(usual) > DIFFERENCE_MAX_MS).then_some(usual)
}

/// Parses a time span of the command line: with a unit, or in seconds.
pub fn duration(text: &str) -> Result<Duration, &'static str> {
    let parsed = text.parse().map(Duration::from_secs).or_else(|_| humantime::parse_duration(text));
    parsed.map_err(|_| "write a time like 30s, 10m, 2h or 90days; a number alone is seconds")
}

/// Parses the beginning of a period that lasts until now: a [`duration`], a day or a [`Second`]. Returns its first millisecond.
pub fn since(text: &str) -> Result<u64, String> {
    if let Ok(span) = duration(text) {
        return Ok(now_ms().saturating_sub(span.as_millis().try_into().unwrap_or(u64::MAX)));
    }
    let period = period(text).map_err(|why| format!("{why}; or a day, or a period like 2h"))?;
    Ok(period.start)
}

/// Parses a day, a minute or a second, and returns its last millisecond. Without an offset, it is in this host's time zone.
pub fn moment(text: &str) -> Result<u64, &'static str> {
    period(text).map(|period| period.end - 1).or(Err(
        "write a date like 2026-12-20, or a time like '2026-12-20 14:30' or 2026-12-20T13:30:00Z",
    ))
}

/// The milliseconds of a day, a minute or a [`Second`].
fn period(text: &str) -> Result<Range<u64>, String> {
    let of_second = || text.parse().map(|second: Second| second.ms()..second.ms() + 1000);
    second::local_zone().and_then(|local| period_in(text, local)).map_or_else(of_second, Ok)
}

/// `today`, `yesterday`, or a date in ISO 8601, with or without a time.
fn period_in(text: &str, local: TimeZone) -> Option<Range<u64>> {
    let today = local.to_datetime(Timestamp::now()).date();
    let text = match &*text.trim().to_ascii_lowercase() {
        "today" => &today.to_string(),
        "yesterday" => &today.yesterday().ok()?.to_string(),
        _ => text.trim(),
    };
    // ISO 8601 also has a form without dashes, with which the names of backups begin.
    text.get(..10)?.parse::<Date>().ok().filter(|_| text.as_bytes()[4] == b'-')?;
    let pieces = Pieces::parse(text).ok().filter(|it| it.time_zone_annotation().is_none())?;
    let clock = text[10..].split(['+', '-']).next()?;
    let unit: Span = match (pieces.time(), clock.matches(':').count()) {
        (None, _) => 1.day(),
        (Some(time), 2) if time.subsec_nanosecond() != 0 => 1.millisecond(),
        (Some(_), 2) => 1.second(),
        (Some(_), 1) => 1.minute(),
        _ => return None,
    };
    let zone = pieces.to_numeric_offset().map_or(local, TimeZone::fixed);
    let start = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let start = start.to_zoned_datetime(zone).ok()?;
    let end = start.checked_add(unit).ok()?;
    let [start, end] = [start, end].map(|it| u64::try_from(it.timestamp().as_millisecond()).ok());
    Some(start?..end?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_is_shown_as_it_was_typed() {
        for text in ["3m 20s", "1day 2h", "45days", "400days 1h", "10years"] {
            assert_eq!(span(duration(text).unwrap().as_secs() * 1000), text);
        }
    }

    #[test]
    fn a_period_begins_at_a_time_on_a_day_or_so_long_ago() {
        let [hours, days] = [3_600_000, 86_400_000];
        let ago = |text| since(text).map(|ms| now_ms() - ms).unwrap();
        assert!((2 * hours..3 * hours).contains(&ago("2 hours")));
        assert!((2 * hours..3 * hours).contains(&ago("2 hours ago")));
        assert!((days - hours..2 * days + hours).contains(&ago("Yesterday")));
        assert_eq!(since("2027-01-03"), moment("2027-01-02").map(|ms| ms + 1).map_err(Into::into));
        assert_eq!(since(&utc(1_798_894_987_000)), Ok(1_798_894_987_000));
        assert_eq!(moment("Sat Jan  2 13:03:07 UTC 2027"), Ok(1_798_894_987_999));
    }

    #[test]
    fn a_moment_is_the_end_of_what_is_written() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        let parse = |text| period_in(text, berlin.clone()).map(|it| utc(it.end - 1));
        assert_eq!(parse("2026-12-20").unwrap(), "2026-12-20T22:59:59Z");
        assert_eq!(parse("2026-07-20 14:30").unwrap(), "2026-07-20T12:30:59Z");
        assert_eq!(parse("2026-12-20T14:30-05:00").unwrap(), "2026-12-20T19:30:59Z");
        assert_eq!(parse("2026-12-20T14:30:05Z").unwrap(), "2026-12-20T14:30:05Z");
        for text in [
            "20261220T143005Z-3f2a9c",
            "20261220T143005Z",
            "2026-13-01",
            "2026-12-20T14",
            "1960-01-01",
            "2026-12-2\u{fc}",
            "",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_clock_is_wrong_if_most_others_say_something_else() {
        let minutes = |clocks: &[u64]| clocks.iter().map(|it| it * 60_000).collect::<Vec<_>>();
        let check = |own: u64, clocks: &[u64]| {
            contradiction(own * 60_000, minutes(clocks)).map(|usual| usual / 60_000)
        };
        assert_eq!(check(5, &[5, 6, 7]), None);
        assert_eq!(check(90, &[5, 90, 6]), Some(6));
        assert_eq!(check(5, &[5, 90, 6]), None);
        assert_eq!(check(0, &[0, 5, 5, 5]), Some(5));
        assert_eq!([check(5, &[5, 90]), check(90, &[5, 90])], [None, Some(5)]);
        assert_eq!(check(5, &[]), None);
    }
}
