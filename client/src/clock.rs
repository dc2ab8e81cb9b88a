//! Wall-clock time, and how it is displayed.

use std::time::{Duration, UNIX_EPOCH};

use humantime::{format_duration, format_rfc3339_seconds};
pub use torus_metadata::now_ms;

/// A time in UTC, like 2026-11-22T18:42:05Z.
pub fn utc(ms: u64) -> String {
    // The end of the year 9999: the formatter fails on later times.
    const LAST: u64 = 253_402_300_799_000;
    format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.min(LAST))).to_string()
}

/// A time span, like 3m 20s.
pub fn span(ms: u64) -> String {
    format_duration(Duration::from_secs(ms / 1000)).to_string()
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

#[cfg(test)]
mod tests {
    use super::*;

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
