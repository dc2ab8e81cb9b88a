//! Counts the work of an open volume.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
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
    /// How often the queue was [marked](Self::mark), and how many marked requests are left. Both change under the lock.
    marks: AtomicU64,
    marked: AtomicU64,
}

/// A request in the queue, with the number of marks before it. It may be dropped without an answer.
struct Queued<'a>(&'a Meter, u64);

impl Meter {
    /// `None`: requests are not counted.
    pub fn start() -> Option<Self> {
        let reading = Mutex::new(Reading { opening: rand::random(), ..Reading::default() });
        Some(Self { opened: Stopwatch::start()?, reading, marks: 0.into(), marked: 0.into() })
    }

    /// Requests wait for the result, so keep it for a moment only.
    pub fn lock(&self) -> MutexGuard<'_, Reading> {
        self.reading.lock()
    }

    /// Begins a request. Call the result with whether it has succeeded.
    pub fn begin(&self, operation: Operation, bytes: u64) -> impl FnOnce(bool) {
        let (began, mut reading) = (self.opened.elapsed(), self.lock());
        reading.queue += 1;
        let queued = Queued(self, self.marks.load(Ordering::Relaxed));
        move |is_ok| {
            let took = self.opened.elapsed().saturating_sub(began);
            drop(queued);
            let requests = &mut self.lock().counters[operation];
            requests.latency.record(took);
            match is_ok {
                true => requests.bytes = requests.bytes.saturating_add(bytes),
                false => requests.errors += 1,
            }
        }
    }

    /// Marks the requests that wait now.
    pub fn mark(&self) {
        let reading = self.lock();
        self.marks.fetch_add(1, Ordering::Relaxed);
        self.marked.store(reading.queue, Ordering::Relaxed);
    }

    /// Whether a request has waited since the last mark.
    pub fn has_marked(&self) -> bool {
        self.marked.load(Ordering::Relaxed) > 0
    }

    pub fn report(&self, volume: VolumeId) -> Report {
        let open_ms = u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX);
        Report::Volume(volume, Box::new(Reading { open_ms, ..self.lock().clone() }))
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let Self(meter, marks) = *self;
        let mut reading = meter.lock();
        reading.queue -= 1;
        if marks < meter.marks.load(Ordering::Relaxed) {
            meter.marked.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_answers_do_not_hide_a_request_that_waits() {
        let meter = Meter::start().unwrap();
        let stuck = meter.begin(Operation::Write, 1);
        meter.mark();
        meter.begin(Operation::Read, 1)(true);
        let _later = meter.begin(Operation::Write, 1);
        assert!(meter.has_marked());
        stuck(true);
        assert!(!meter.has_marked());
    }
}
