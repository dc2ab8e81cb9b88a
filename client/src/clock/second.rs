//! A second of the past, as people type it and read it.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use torus_metadata::cluster_time;

use super::spelled::in_numbers;

const FORMS: &str = "write a time like 14:03:07, 'yesterday 23:50', '2027-01-02 14:03', \
                     2027-01-02T13:03:07Z, '10 minutes ago' or @1798894987";

/// A number from here on is no count of seconds: that would be beyond the year 5000.
const MILLISECONDS_FROM: u64 = 100_000_000_000;

/// Counts from 1970. It is shown and parsed in the time zone of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Second(pub u64);

impl Second {
    /// By the time of the cluster, once a daemon has answered.
    pub fn now() -> Self {
        Self(cluster_time::now_ms() / 1000)
    }

    /// Parses what follows the `@` in a name like `db@14:03:07` or `db@1798894987`.
    pub fn in_name(text: &str) -> Option<u64> {
        let count = text.parse().ok().filter(|it| (1_000_000_000..MILLISECONDS_FROM).contains(it));
        count.or_else(|| text.parse().ok().map(|Self(second)| second))
    }

    /// Whether a text stands for another second a moment later.
    pub fn is_relative(text: &str) -> bool {
        let [one, other] =
            [0, 1].map(|more| parse(text, Self(Self::now().0 / 2 * 2 + more), None).ok());
        one != other
    }

    pub fn ms(self) -> u64 {
        self.0.saturating_mul(1000)
    }

    /// Parses a time that has its own zone, or needs none: the sender may be anywhere.
    pub fn without_local_zone(text: &str) -> Result<Self, String> {
        parse(text, Self::now(), None)
    }

    /// Its date and its time, without the zone.
    pub fn local(self) -> String {
        format!("{}", TimeZone::system().to_datetime(self.timestamp()).strftime("%F %T"))
    }

    fn timestamp(self) -> Timestamp {
        let second = i64::try_from(self.0).ok().and_then(|it| Timestamp::from_second(it).ok());
        second.unwrap_or(Timestamp::MAX)
    }
}

impl FromStr for Second {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let local = local_zone();
        parse(text, Self::now(), local.as_ref()).map_err(|why| match local {
            Some(_) => why,
            None => format!("{why}; the variable TZ names no known time zone"),
        })
    }
}

/// `None` if the variable `TZ` is misspelt. Otherwise that would mean UTC.
pub(super) fn local_zone() -> Option<TimeZone> {
    (std::env::var_os("TZ").is_none() || TimeZone::try_system().is_ok()).then(TimeZone::system)
}

/// In a form that can be parsed again anywhere.
impl fmt::Display for Second {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let offset = TimeZone::system().to_offset(self.timestamp());
        f.write_str(&with_offset(offset.to_datetime(self.timestamp()), offset))
    }
}

fn with_offset(time: DateTime, offset: Offset) -> String {
    let minutes = offset.seconds().abs() / 60;
    let zone = match offset.seconds() {
        0 => "UTC".to_owned(),
        ..0 => format!("-{:02}:{:02}", minutes / 60, minutes % 60),
        _ => format!("+{:02}:{:02}", minutes / 60, minutes % 60),
    };
    format!("{} {zone}", time.strftime("%F %T"))
}

fn parse(text: &str, now: Second, local: Option<&TimeZone>) -> Result<Second, String> {
    let (typed, text) = (text.trim(), text.trim().to_ascii_lowercase());
    let second = if text == "now" {
        Some(now.0)
    } else if let Some(number) = text.strip_prefix('@') {
        let whole = number.split_once('.').filter(|(_, fraction)| fraction.parse::<u64>().is_ok());
        whole.map_or(number, |(whole, _)| whole).parse().ok().filter(|it| *it < MILLISECONDS_FROM)
    } else if let Some(span) = text.strip_suffix(" ago") {
        // To `humantime`, `1M` is a month and `1m` a minute.
        let span = if typed[..span.len()].ends_with('M') { &typed[..span.len()] } else { span };
        humantime::parse_duration(span).ok().and_then(|it| now.0.checked_sub(it.as_secs()))
    } else {
        let today = local.map(|zone| zone.to_datetime(now.timestamp()).date());
        of_calendar(&in_numbers(&text, today).ok_or(FORMS)?, now, local)?
            .as_second()
            .try_into()
            .ok()
    };
    second.map(Second).ok_or_else(|| FORMS.to_owned())
}

fn of_calendar(text: &str, now: Second, local: Option<&TimeZone>) -> Result<Timestamp, String> {
    let no_zone = || "add the time zone, as in 2027-01-02T13:03:07Z".to_owned();
    let today = || Ok::<_, String>(local.ok_or_else(no_zone)?.to_datetime(now.timestamp()).date());
    let (date, time) = match text.split_once(' ') {
        Some(("today", time)) => (today()?.to_string(), time),
        Some(("yesterday", time)) => (today()?.yesterday().or(Err(FORMS))?.to_string(), time),
        _ if text.as_bytes().get(4) == Some(&b'-') => {
            let (date, time) =
                text.split_once([' ', 't']).ok_or("add a time of day, like 14:03")?;
            (date.to_owned(), time)
        }
        _ => (today()?.to_string(), text),
    };
    // A number alone might be an hour, a minute or a span.
    let (hour, rest) = time.trim().split_once(':').ok_or(FORMS)?;
    let (rest, abbreviation) = match rest.split_at(rest.trim_end_matches(char::is_alphabetic).len())
    {
        (rest, "z" | "utc" | "gmt") => (format!("{rest}z"), ""),
        (rest, abbreviation) => (rest.to_owned(), abbreviation),
    };
    let iso = format!("{date}T{hour:0>2}:{}", rest.replace(' ', ""));
    let pieces = Pieces::parse(&iso).ok().filter(|it| it.time_zone_annotation().is_none());
    let pieces = pieces.ok_or(FORMS)?;
    let time = pieces.date().to_datetime(pieces.time().ok_or(FORMS)?);
    let offset = match pieces.to_numeric_offset() {
        Some(offset) if abbreviation.is_empty() => offset,
        Some(_) => return Err(FORMS.to_owned()),
        None => offset_in(local.ok_or_else(no_zone)?, time, abbreviation)?,
    };
    offset.to_timestamp(time).or(Err(FORMS.to_owned()))
}

/// Logs name their zone by an abbreviation, like `CET`. Many zones share one, so only those of this zone are known.
fn offset_in(zone: &TimeZone, time: DateTime, abbreviation: &str) -> Result<Offset, String> {
    let mut offsets = match zone.to_ambiguous_timestamp(time).offset() {
        AmbiguousOffset::Unambiguous { offset } => vec![offset],
        AmbiguousOffset::Fold { before, after } => vec![before, after],
        AmbiguousOffset::Gap { .. } => {
            return Err("clocks skipped this time when they were put forward".to_owned());
        }
    };
    let is_named = |at| zone.to_offset_info(at).abbreviation().eq_ignore_ascii_case(abbreviation);
    offsets.retain(|it| abbreviation.is_empty() || it.to_timestamp(time).is_ok_and(is_named));
    match offsets[..] {
        [offset] => Ok(offset),
        [first, second] => {
            let [first, second] = [first, second].map(|offset| with_offset(time, offset));
            Err(format!("clocks showed this time twice; write '{first}' or '{second}'"))
        }
        _ => Err(format!(
            "{} is not the time zone of this host at that time; write a time like 14:03 or '14:03 +01:00'",
            abbreviation.to_uppercase()
        )),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::clock::utc;

    /// 2027-01-02 14:10:00 in Berlin.
    const NOW: Second = Second(1_798_895_400);

    fn in_berlin(text: &str) -> Result<String, String> {
        parse(text, NOW, Some(&TimeZone::get("Europe/Berlin").unwrap())).map(|it| utc(it.ms()))
    }

    #[test]
    fn all_forms_name_the_same_second() {
        let forms = "14:03:07| Today 14:03:07 |13:03:07Z|13:03:07 UTC|2027-01-02 14:03:07|\
                     2027-01-02T14:03:07.9+01:00|2027-01-02 08:03:07 -05:00|2027-01-02t13:03:07z|\
                     2027-01-02 14:03:07 +0100|2027-01-02 14:03:07.123 CET|13:03:07 GMT|\
                     6 minutes 53 seconds ago|413s ago|@1798894987|@1798894987.5";
        for text in forms.split('|') {
            assert_eq!(in_berlin(text).as_deref(), Ok("2027-01-02T13:03:07Z"), "{text}");
        }
        // As date and journalctl print it.
        let forms = "Sat Jan  2 14:03:07 CET 2027|Sat Jan  2 02:03:07 PM CET 2027|\
                     Sat  2 Jan 13:03:07 UTC 2027|Sat 02 Jan 2027 01:03:07 PM UTC|\
                     Sat, 02 Jan 2027 08:03:07 -0500|Jan 02 14:03:07|Jan 02 14:03:07.123456|\
                     Sat 2027-01-02 14:03:07 CET|Sat Jan  2 16:03:07 +03 2027|2:03:07 pm|\
                     January 2, 2027 14:03:07";
        for text in forms.split('|') {
            assert_eq!(in_berlin(text).as_deref(), Ok("2027-01-02T13:03:07Z"), "{text}");
        }
        assert_eq!(in_berlin("Dec 31 12:30 am").unwrap(), "2026-12-30T23:30:00Z");
        assert_eq!(in_berlin("yesterday 9:05").unwrap(), "2027-01-01T08:05:00Z");
        assert_eq!(in_berlin("2026-10-25 02:30 CEST").unwrap(), "2026-10-25T00:30:00Z");
        assert_eq!(in_berlin("now").unwrap(), "2027-01-02T13:10:00Z");
    }

    #[test]
    fn what_could_mean_several_seconds_is_refused() {
        let errors =
            ["2026-10-25 02:30", "2026-03-29 02:30", "2027-01-02", "14:03 CEST"].map(in_berlin);
        expect![[r#"
            clocks showed this time twice; write '2026-10-25 02:30:00 +02:00' or '2026-10-25 02:30:00 +01:00'
            clocks skipped this time when they were put forward
            add a time of day, like 14:03
            CEST is not the time zone of this host at that time; write a time like 14:03 or '14:03 +01:00'"#]]
        .assert_eq(&errors.map(Result::unwrap_err).join("\n"));
        let others = "|14|10m|10 ago|25:00|2:03 +01:00 cet|13:03 pm|mon 14:03|\
                      Feb 30 14:03|Jan 2|@-1|@|1960-01-01 00:00|99 years ago|\
                      \u{fc}\u{fc}- :|@1798872473000";
        for text in others.split('|') {
            assert_eq!(in_berlin(text).as_deref().map_err(|it| &**it), Err(FORMS), "{text}");
        }
        assert!(parse("2027-01-02 14:03", NOW, None).unwrap_err().starts_with("add the time zone"));
        assert_eq!(parse("2027-01-02 13:10Z", NOW, None), Ok(NOW));
    }

    #[test]
    fn a_shown_second_can_be_typed() {
        assert_eq!(NOW.to_string().parse(), Ok(NOW));
    }
}
