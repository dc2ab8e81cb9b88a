//! Counts the work of an open volume.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use torus_blockstore::VolumeId;

use super::{Operation, Reading, Report};

static IS_OFF: AtomicBool = AtomicBool::new(false);

/// Measures one request.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// `None`: requests are not counted.
    #[expect(
        clippy::disallowed_methods,
        reason = "nothing is decided by it, and tokio's clock costs more"
    )]
    pub fn start() -> Option<Self> {
        (!IS_OFF.load(Ordering::Relaxed)).then(|| Self(Instant::now()))
    }

    /// For the benchmark that says what counting costs.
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
    /// It advances only by [`Meter::pass`].
    clock: Duration,
    /// Their number by the time at which they began.
    requests: BTreeMap<Duration, u64>,
}

/// A request in the queue, with the time at which it began. It may be dropped without an answer.
struct Queued<'a>(&'a Meter, Duration);

impl Meter {
    /// `None`: requests are not counted.
    pub fn start() -> Option<Self> {
        let reading = Mutex::new(Reading { opening: rand::random(), ..Reading::default() });
        Some(Self { opened: Stopwatch::start()?, reading, queue: Mutex::default() })
    }

    /// Requests wait for the result, so keep it for a moment only.
    pub fn lock(&self) -> MutexGuard<'_, Reading> {
        let queue = self.queue.lock().requests.values().sum();
        let mut reading = self.reading.lock();
        reading.queue = queue;
        reading
    }

    /// Begins a request. Call the result with whether it has succeeded.
    pub fn begin(&self, operation: Operation, bytes: u64) -> impl FnOnce(bool) {
        let (began, mut queue) = (self.opened.elapsed(), self.queue.lock());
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

    /// Lets `time` pass. Returns how long the oldest request has waited at least.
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
        Report::Volume(volume, Box::new(Reading { open_ms, ..self.lock().clone() }))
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
