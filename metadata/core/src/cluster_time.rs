//! The time of the cluster, by which histories are dated. A process has one such clock, so its volumes agree on the order
//! of their writes, whatever happens to the date of its host.
//!
//! It runs by the monotonic clock. Daemons [set](lead) it to what most voters say. Other programs [follow] the answers of daemons.

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::clock::EARLIEST_MS;

/// After a smaller correction, the time stands still until it has caught up.
const STEP_BACK_MIN_MICROS: u64 = 3_600_000_000;

static CLOCK: Clock = Clock::new();

/// Milliseconds since 1970. Until a daemon has answered, that is the date of this host.
pub fn now_ms() -> u64 {
    now_micros() / 1000
}

/// The time for clients. `None` until this daemon has compared its clock with those of the voters.
#[doc(hidden)]
pub fn announced_micros() -> Option<u64> {
    CLOCK.leads.load(Relaxed).then(now_micros)
}

fn now_micros() -> u64 {
    CLOCK.read(uptime(), date)
}

/// Takes the time from an answer to a request that was sent `round_trip` ago. A daemon ignores it.
pub fn follow(micros: u64, round_trip: Duration) {
    if !CLOCK.leads.load(Relaxed) {
        CLOCK.correct(uptime(), date, micros, in_micros(round_trip));
    }
}

/// Sets the time to the date of this host, plus what that is behind.
pub fn lead(behind_ms: i64) {
    // The thread may be interrupted between the readings.
    let (before, date, after) = (uptime(), date(), uptime());
    let micros = date.saturating_add_signed(behind_ms.saturating_mul(1000));
    CLOCK.correct(after, || micros, micros, after - before);
    CLOCK.leads.store(true, Relaxed);
}

/// All times are in microseconds.
struct Clock {
    /// The time at which the uptime was 0. It is 0 until the clock is set.
    origin: AtomicU64,
    latest: AtomicU64,
    leads: AtomicBool,
}

impl Clock {
    const fn new() -> Self {
        Self { origin: AtomicU64::new(0), latest: AtomicU64::new(0), leads: AtomicBool::new(false) }
    }

    fn read(&self, uptime: u64, date: impl Fn() -> u64) -> u64 {
        let now = match self.origin.load(Relaxed) {
            0 => date(),
            origin => origin.saturating_add(uptime),
        };
        match self.latest.fetch_max(now, Relaxed) {
            latest if latest.saturating_sub(now) < STEP_BACK_MIN_MICROS => latest.max(now),
            _ => {
                self.latest.store(now, Relaxed);
                now
            }
        }
    }

    /// The true time is from `earliest` to `slack` later. A clock that agrees stays as it is, so slow answers do no harm.
    fn correct(&self, uptime: u64, date: impl Fn() -> u64, earliest: u64, slack: u64) {
        let origin = self.origin.load(Relaxed);
        let own = if origin == 0 { date() } else { origin.saturating_add(uptime) };
        let now = own.clamp(earliest, earliest.saturating_add(slack));
        self.origin.store(now.saturating_sub(uptime), Relaxed);
        if origin == 0 {
            // The date of the host may have been ahead.
            self.latest.store(now, Relaxed);
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "this is the driver of the clock")]
fn uptime() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    in_micros(START.elapsed())
}

#[expect(clippy::disallowed_methods, reason = "this is the driver of the clock")]
fn date() -> u64 {
    in_micros(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
        .max(EARLIEST_MS * 1000)
}

fn in_micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = STEP_BACK_MIN_MICROS;

    #[test]
    fn the_date_of_the_host_counts_only_until_the_first_answer() {
        let clock = Clock::new();
        assert_eq!(clock.read(10, || 9000), 9000);
        clock.correct(20, || 9010, 5000, 30);
        assert_eq!(clock.read(120, || 1), 5130);
        clock.correct(200, || 1, 4000, 2000);
        assert_eq!(clock.read(200, || 1), 5210, "a slow answer agrees with it");
    }

    #[test]
    fn it_goes_back_only_by_more_than_an_hour() {
        let clock = Clock::new();
        clock.correct(0, || 0, 5 * HOUR, 0);
        clock.correct(0, || 0, 5 * HOUR - 100, 0);
        assert_eq!([50, 150].map(|uptime| clock.read(uptime, || 0)), [5 * HOUR, 5 * HOUR + 50]);
        clock.correct(200, || 0, 2 * HOUR, 0);
        assert_eq!(clock.read(201, || 0), 2 * HOUR + 1);
    }
}
