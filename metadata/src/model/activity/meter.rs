//! Counts the work of an open volume.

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
}

/// A request in the queue. It may be dropped without an answer.
struct Queued<'a>(&'a Meter);

impl Meter {
    /// `None`: requests are not counted.
    pub fn start() -> Option<Self> {
        let reading = Mutex::new(Reading { opening: rand::random(), ..Reading::default() });
        Some(Self { opened: Stopwatch::start()?, reading })
    }

    /// Requests wait for the result, so keep it for a moment only.
    pub fn lock(&self) -> MutexGuard<'_, Reading> {
        self.reading.lock()
    }

    /// Begins a request. Call the result with whether it has succeeded.
    pub fn begin(&self, operation: Operation, bytes: u64) -> impl FnOnce(bool) {
        self.lock().queue += 1;
        let (queued, began) = (Queued(self), self.opened.elapsed());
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

    pub fn report(&self, volume: VolumeId) -> Report {
        let open_ms = u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX);
        Report::Volume(volume, Box::new(Reading { open_ms, ..self.lock().clone() }))
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.lock().queue -= 1;
    }
}
