//! The wall clock of all hosts in a run with histories. It can be set wrong.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

/// The year 2100. The simulated leader has the real clock, which never contradicts this one.
const START_SECOND: u64 = 4_102_444_800;
/// How far a clock that is set wrong is off, unless it is [years](YEARS_MS) ahead.
pub(crate) const ERROR_MS: i64 = 2000;
pub(crate) const YEARS_MS: i64 = 100_000_000_000;

#[derive(Clone, Copy)]
struct Wall {
    started: Instant,
    offset_ms: i64,
    /// When it was first set wrong, and first years ahead.
    wrong_since: Option<Instant>,
    far_since: Option<Instant>,
}

thread_local! {
    // The product takes a plain function, and each run has a thread.
    static WALL: Cell<Option<Wall>> = const { Cell::new(None) };
}

fn wall() -> Wall {
    WALL.get().expect("the run has started the clock")
}

pub(crate) fn start() {
    let started = Instant::now();
    WALL.set(Some(Wall { started, offset_ms: 0, wrong_since: None, far_since: None }));
}

/// Sets it this far ahead of the true time.
pub(crate) fn set(offset_ms: i64) {
    let (mut wall, now) = (Wall { offset_ms, ..wall() }, Some(Instant::now()));
    wall.wrong_since = wall.wrong_since.or(now.filter(|_| offset_ms != 0));
    wall.far_since = wall.far_since.or(now.filter(|_| offset_ms > ERROR_MS));
    WALL.set(Some(wall));
}

fn true_ms() -> u64 {
    START_SECOND * 1000 + super::network::millis(wall().started.elapsed())
}

/// What it shows.
pub(crate) fn now_ms() -> u64 {
    true_ms().saturating_add_signed(wall().offset_ms)
}

/// The last second that has begun, however the clock may be set from now on.
pub(crate) fn last_past_second(may_be_set: bool) -> u64 {
    true_ms().saturating_add_signed(if may_be_set { -ERROR_MS } else { 0 }) / 1000
}

/// When this second has begun for a volume that was restored so often. While its clock is ahead of the wall, each
/// restore advances it by a second.
pub(crate) fn beginning_of(second: u64, restores: u32) -> Range<Instant> {
    let Wall { started, wrong_since, far_since, .. } = wall();
    let exact = started + Duration::from_secs(second - START_SECOND);
    let error = Duration::from_millis(ERROR_MS.unsigned_abs());
    let Some(wrong_since) = wrong_since.filter(|since| *since <= exact + error) else {
        return exact..exact;
    };
    let earliest = exact.checked_sub(error + Duration::from_secs(restores.into()));
    let earliest = earliest.unwrap_or(started).max(wrong_since.min(exact));
    far_since.map_or(earliest, |since| since.min(earliest))..exact + error
}
