//! The local time at which the days of a schedule begin. Pure, except that the host's rules for time zones are used.

use std::fmt;

use jiff::civil::{Date, Time};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp};
use minicbor::{Decode, Encode};

use crate::Error;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DayStart {
    /// Minutes after midnight.
    #[n(0)]
    minute: u16,
    /// Its name in the IANA database.
    #[n(1)]
    zone: String,
}

impl DayStart {
    /// The zone must be one of those that are built in, since a peer may have no others.
    pub fn new(time: Time, zone: &str) -> Result<Self, Error> {
        let unknown = Error::Invalid {
            what: "the time zone",
            why: "write a name like Europe/Berlin or UTC, as 'timedatectl list-timezones' shows them",
        };
        let zone = TimeZoneDatabase::bundled().get(zone).ok();
        let zone = zone.as_ref().and_then(TimeZone::iana_name).ok_or(unknown)?.to_owned();
        let minute = i16::from(time.hour()) * 60 + i16::from(time.minute());
        Ok(Self { minute: minute.unsigned_abs(), zone })
    }

    /// Like `02:30`.
    pub fn time(&self) -> String {
        format!("{:02}:{:02}", self.minute / 60, self.minute % 60)
    }

    pub fn zone(&self) -> &str {
        &self.zone
    }

    /// The day that a time is in, counted from 1970, and the seconds since that day began. When clocks are changed, a day whose
    /// start is skipped begins that much later, and one whose start is repeated begins the first time.
    pub(crate) fn day_of(&self, ms: u64) -> Option<(u64, u64)> {
        // Those of the host are updated more often.
        let zone = TimeZone::get(&self.zone)
            .or_else(|_| TimeZoneDatabase::bundled().get(&self.zone))
            .ok()?;
        let now = Timestamp::from_second((ms / 1000).try_into().ok()?).ok()?;
        let time = Time::midnight().wrapping_add(SignedDuration::from_mins(self.minute.into()));
        let mut date = zone.to_datetime(now).date();
        loop {
            let start = zone.to_timestamp(date.to_datetime(time)).ok()?;
            if let Ok(seconds) = u64::try_from(now.as_second() - start.as_second()) {
                let days = date.duration_since(Date::constant(1970, 1, 1)).as_hours() / 24;
                return Some((days.try_into().ok()?, seconds));
            }
            date = date.yesterday().ok()?;
        }
    }
}

impl fmt::Display for DayStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.time(), self.zone)
    }
}
