//! Slows writes down to the rate at which garbage collection frees space for them. Pure.
//!
//! While space is short, each write adds to a *debt*, and each block that dies pays some of it back. The greater the debt, the
//! longer the pause after a write. So the rate settles where both are in balance, and follows a change smoothly. ZFS throttles its
//! writers by a curve of the same form (`dmu_tx_delay`).

use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::Space;

/// The rate in bytes per second at half of the greatest debt.
const MIDDLE_RATE: u128 = 32 << 20;
/// The greatest debt is this part of the space that is wanted free, up to [`DEBT_MAX`].
const DEBT_DIVISOR: u64 = 8;
const DEBT_MAX: u64 = 16 << 20;
/// This part of the greatest debt always stays open, so the rate never falls below about 0.5 MiB/s.
const ROOM_DIVISOR: u64 = 64;
/// What a byte costs, in sixteenths of a byte. Above 1, the free space grows again.
const PRICE_UNIT: u64 = 16;
const PRICE_MAX: u64 = 24;
const COLD_PRICE_MIN: u64 = 18;
/// Timers are late by about this much. Writes may make up for that.
const SLACK: Duration = Duration::from_millis(2);
/// Writes do not wait for a collection that has freed nothing for this long. That of cold blocks also waits for the peers to code.
const PATIENCE: Duration = Duration::from_secs(1);
const COLD_PATIENCE: Duration = Duration::from_secs(5);

/// The state of garbage collection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Collection {
    pub(super) is_running: bool,
    /// Whether the victims are cold. Writes that took the room for their copies would slow themselves down for good.
    pub(super) is_cold: bool,
    /// Bytes to free until the cluster is no longer nearly full.
    pub(super) missing: u64,
    /// Bytes of all blocks that have died so far, and of all copies. Only their growth counts.
    pub(super) dead: u64,
    pub(super) copied: u64,
}

#[derive(Debug, Default)]
pub(super) struct Pace {
    debt: u64,
    debt_max: u64,
    price: u64,
    /// The dead and the copied bytes as of the last update.
    totals: Option<(u64, u64)>,
    /// When writes stop waiting, unless another block dies first.
    gives_up_at: Option<Instant>,
    /// The time and the bytes of the last write.
    last_write: Option<(Instant, u64)>,
}

impl Pace {
    pub(super) fn update(&mut self, collection: Collection, space: Space, now: Instant) {
        let Collection { is_running, is_cold, missing, dead, copied } = collection;
        let before = self.totals.replace((dead, copied)).unwrap_or((dead, copied));
        let (freed, used) = (dead.saturating_sub(before.0), copied.saturating_sub(before.1));
        if freed > 0 {
            self.gives_up_at = Some(now + if is_cold { COLD_PATIENCE } else { PATIENCE });
        }
        // The balance is where half of the wanted space is missing.
        let price = missing.saturating_mul(2 * PRICE_UNIT).checked_div(space.wanted).unwrap_or(0);
        let price = price.clamp(if is_cold { COLD_PRICE_MIN } else { 0 }, PRICE_MAX);
        self.price = if is_running { price } else { 0 };
        self.debt_max = (space.wanted / DEBT_DIVISOR).min(DEBT_MAX);
        self.owe(if is_running { (self.debt + used).saturating_sub(freed) } else { 0 });
    }

    fn owe(&mut self, debt: u64) {
        self.debt = debt.min(self.debt_max - self.debt_max / ROOM_DIVISOR);
    }

    /// The bytes that writes can take while nothing is freed.
    pub(super) fn allowance(&self) -> u64 {
        self.debt_max.saturating_sub(self.debt)
    }

    /// Whether writes are slowed down.
    pub(super) fn is_slowed(&self) -> bool {
        self.debt > 0 && self.price > 0
    }

    /// Admits a write, or says how long it must wait unless a block dies first.
    pub(super) fn admit(&mut self, bytes: u64, now: Instant) -> Result<(), Duration> {
        let Some(end) = self.gives_up_at.filter(|end| self.price > 0 && now < *end) else {
            (self.debt, self.last_write) = (0, None);
            return Ok(());
        };
        let due =
            self.last_write.map_or(now, |(at, bytes)| at + self.pause(bytes).min(COLD_PATIENCE));
        if now < due {
            return Err(due.min(end) - now);
        }
        self.last_write = Some((due.max(now - SLACK), bytes));
        self.owe(self.debt + bytes * self.price / PRICE_UNIT);
        Ok(())
    }

    /// The pause after a write of so many bytes.
    fn pause(&self, bytes: u64) -> Duration {
        let room = self.debt_max.saturating_sub(self.debt).max(1);
        let nanos = u128::from(bytes) * u128::from(self.debt) * 1_000_000_000 / MIDDLE_RATE;
        Duration::from_nanos(u64::try_from(nanos / u128::from(room)).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SPACE: Space = Space { free: 0, wanted: 64 * MIB, for_log: 0 };

    /// Writes pages as fast as it may for 20 s, while garbage collection frees `per_second` bytes, in two bursts for each
    /// `period_ms`. Returns the MiB that were written in the last 10 s, the longest pause in ms, and the MiB that are missing.
    fn run(per_second: u64, period_ms: u64) -> (u64, u64, u64) {
        let (mut pace, start) = (Pace::default(), Instant::now());
        let (mut missing, mut dead, mut written) = (16 * MIB, 0, Vec::new());
        for ms in 0..20_000 {
            let now = start + Duration::from_millis(ms);
            let freed = if ms % period_ms < 2 { per_second * period_ms / 2000 } else { 0 };
            (dead, missing) = (dead + freed, missing.saturating_sub(freed));
            let collection =
                Collection { is_running: true, is_cold: false, missing, dead, copied: 0 };
            pace.update(collection, SPACE, now);
            let pages = (0..50).take_while(|_| pace.admit(4096, now).is_ok()).count();
            missing += 4096 * pages as u64;
            written.extend(std::iter::repeat_n(ms, if ms >= 10_000 { pages } else { 0 }));
        }
        let pause = written.array_windows().map(|[one, next]| next - one).max().unwrap();
        ((written.len() as u64 * 4096 + MIB / 2) / MIB, pause, missing / MIB)
    }

    #[test]
    fn writes_follow_a_collection_in_bursts_without_a_pause() {
        for (mib_per_second, period_ms) in [(100, 20), (25, 100), (8, 100)] {
            let (written, pause, missing) = run(mib_per_second * MIB, period_ms);
            assert!(written.abs_diff(10 * mib_per_second) <= mib_per_second, "{written} MiB");
            assert!(pause <= 2, "a pause of {pause} ms at {mib_per_second} MiB/s");
            assert!((24..40).contains(&missing), "{missing} MiB are missing");
        }
    }

    #[test]
    fn writes_wait_only_for_a_collection_that_frees_space() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        let collection =
            Collection { is_running: true, is_cold: false, missing: 64 * MIB, dead: 0, copied: 0 };
        pace.update(collection, SPACE, now);
        let stall = |pace: &mut Pace, dead| {
            pace.update(Collection { dead, ..collection }, SPACE, now);
            assert_eq!([8 * MIB, 1].map(|bytes| pace.admit(bytes, now)), [Ok(()), Err(PATIENCE)]);
        };
        stall(&mut pace, 1);
        assert_eq!(pace.admit(1, now + PATIENCE), Ok(()));
        stall(&mut pace, 2);
        pace.update(Collection { is_running: false, ..collection }, SPACE, now);
        assert_eq!(pace.admit(1, now), Ok(()));
    }

    #[test]
    fn earlier_copies_are_no_debt_and_many_new_ones_do_not_stop_the_writes() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        let collection = Collection {
            is_running: true,
            is_cold: false,
            missing: 64 * MIB,
            dead: 0,
            copied: 1 << 40,
        };
        pace.update(collection, SPACE, now);
        assert!(!pace.is_slowed());
        pace.update(Collection { dead: 1, copied: 2 << 40, ..collection }, SPACE, now);
        assert_eq!(pace.admit(4096, now), Ok(()));
        assert_eq!(pace.admit(4096, now).unwrap_err().as_millis(), 7);
    }
}
