//! Counts the work of an open volume.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use torus_blockstore::VolumeId;

use super::{Operation, Reading, Report};
use crate::clock::now_ms;
use crate::cluster_time;

static IS_OFF: AtomicBool = AtomicBool::new(false);

/// Measures one request.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts measuring. `None` if counting is switched off.
    #[expect(
        clippy::disallowed_methods,
        reason = "nothing is decided by it, and tokio's clock costs more"
    )]
    pub fn start() -> Option<Self> {
        (!IS_OFF.load(Ordering::Relaxed)).then(|| Self(Instant::now()))
    }

    /// Switches counting off, for the benchmark that measures its cost.
    pub fn switch_off() {
        IS_OFF.store(true, Ordering::Relaxed);
    }

    pub fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}

/// The counters of one opening of a volume.
#[derive(Debug)]
pub struct Meter {
    opened: Stopwatch,
    reading: Mutex<Reading>,
    queue: Mutex<Queue>,
}

/// The requests without an answer.
#[derive(Debug, Default)]
struct Queue {
    /// A logical clock, which only [`Meter::pass`] advances.
    clock: Duration,
    /// The number of requests for each start time.
    requests: BTreeMap<Duration, u64>,
}

/// A request in the queue, with the time at which it began. It may be dropped without an answer.
struct Queued<'a>(&'a Meter, Duration);

impl Meter {
    /// Creates a meter. `None` if counting is switched off.
    pub fn start() -> Option<Self> {
        let reading = Mutex::new(Reading { opening: rand::random(), ..Reading::default() });
        Some(Self { opened: Stopwatch::start()?, reading, queue: Mutex::default() })
    }

    /// Locks the reading. Requests wait for this lock, so hold it only briefly.
    pub fn lock(&self) -> MutexGuard<'_, Reading> {
        let queue = self.queue.lock().requests.values().sum();
        let mut reading = self.reading.lock();
        reading.queue = queue;
        reading
    }

    /// Begins a request. When it ends, call the returned function with whether it succeeded.
    pub fn begin(&self, operation: Operation, bytes: u64) -> impl FnOnce(bool) {
        let began = self.opened.elapsed();
        let mut queue = self.queue.lock();
        let queued = Queued(self, queue.clock);
        *queue.requests.entry(queued.1).or_default() += 1;
        move |is_ok| {
            let took = self.opened.elapsed().saturating_sub(began);
            drop(queued);
            let requests = &mut self.reading.lock().counters[operation];
            requests.latency.record(took);
            match is_ok {
                true => requests.bytes = requests.bytes.saturating_add(bytes),
                false => requests.errors += 1,
            }
        }
    }

    /// Advances the clock by `time`. Returns a lower bound of how long the oldest request has waited.
    pub fn pass(&self, time: Duration) -> Duration {
        let mut queue = self.queue.lock();
        queue.requests.retain(|_, count| *count > 0);
        let longest = queue.requests.keys().next().map_or(Duration::ZERO, |it| queue.clock - *it);
        queue.clock += time;
        self.reading.lock().longest_wait_seconds = longest.as_secs();
        longest
    }

    pub fn report(&self, volume: VolumeId) -> Report {
        let open_ms = u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX);
        let clock_ahead_seconds =
            now_ms().checked_signed_diff(cluster_time::now_ms()).unwrap_or(0) / 1000;
        Report::Volume(
            volume,
            Box::new(Reading { open_ms, clock_ahead_seconds, ..self.lock().clone() }),
        )
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.queue.lock().requests.entry(self.1).and_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_answers_do_not_hide_a_request_that_waits() {
        let meter = Meter::start().unwrap();
        let stuck = meter.begin(Operation::Write, 1);
        let after_a_second = || meter.pass(Duration::from_secs(1)).as_secs();
        assert_eq!([after_a_second(), after_a_second()], [0, 1]);
        meter.begin(Operation::Read, 1)(true);
        let _later = meter.begin(Operation::Write, 1);
        assert_eq!(after_a_second(), 2);
        stuck(true);
        assert_eq!(after_a_second(), 1);
    }
}
