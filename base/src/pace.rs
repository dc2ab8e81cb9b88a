//! Slows background work down: to a rate that a user has set, and while clients are active.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// How often a second a waiting sender looks for a new rate.
const RATE_STEPS: u64 = 4;
/// How late a timer may fire. Waits that follow each other make up for this much, or high rates would be missed.
const TIMER_LAG: Duration = Duration::from_millis(5);

/// A limit on the bytes per second of several senders. It can change at any time.
#[derive(Debug, Default)]
pub struct RateLimit {
    bytes_per_second: AtomicU64,
    /// When the last wait was due to end.
    due: Mutex<Option<Instant>>,
}

impl RateLimit {
    /// Bytes per second; 0 is no limit.
    pub fn get(&self) -> u64 {
        self.bytes_per_second.load(Ordering::Relaxed)
    }

    pub fn set(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
    }

    /// Waits for as long as these bytes take, after those that came before.
    pub async fn admit(&self, mut bytes: u64, is_needed: impl Fn() -> bool) {
        let mut due = self.due.lock().await;
        while let (1.., rate @ 1..) = (bytes, self.get())
            && is_needed()
        {
            let part = bytes.min(rate.div_ceil(RATE_STEPS));
            let start = due.filter(|due| due.elapsed() < TIMER_LAG).unwrap_or_else(Instant::now);
            sleep_until(*due.insert(start + Duration::from_micros(part * 1_000_000 / rate))).await;
            bytes -= part;
        }
    }
}

/// How much a [`Pacer`] leaves to clients.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// How long clients count as active after a request.
    pub active_for: Duration,
    /// The rest after a step, as a multiple of the time that it took.
    pub rest_factor: u32,
    /// The longest rest. A step that takes longer is taken to hang, and no longer holds up the others.
    pub rest_max: Duration,
}

/// Leaves the disks and the processors of a peer to its clients. While they are active, one step runs at a time, and is
/// followed by a rest that is a multiple of the time that it took. So the busier the peer, the more it leaves to them.
#[derive(Debug)]
pub struct Pacer {
    pace: Pace,
    /// The last count of the clients' requests, and until when they count as active.
    clients: parking_lot::Mutex<(u64, Option<Instant>)>,
    /// When the next step may begin.
    turn: Mutex<Option<Instant>>,
}

impl Pacer {
    pub fn new(pace: Pace) -> Self {
        Self { pace, clients: Default::default(), turn: Mutex::default() }
    }

    /// Takes the number of requests that clients have made so far.
    pub fn observe(&self, requests: u64) {
        let mut clients = self.clients.lock();
        if clients.0 != requests {
            *clients = (requests, Some(Instant::now() + self.pace.active_for));
        }
    }

    /// Runs a step when its turn has come. `requests` returns the number to [observe](Self::observe).
    pub async fn run<T>(&self, requests: impl Fn() -> u64, step: impl Future<Output = T>) -> T {
        self.run_within(Duration::MAX, requests, step).await
    }

    /// The same, but the step and its rest together take at most `period`, if the step itself is that fast.
    pub async fn run_within<T>(
        &self,
        period: Duration,
        requests: impl Fn() -> u64,
        step: impl Future<Output = T>,
    ) -> T {
        let Pace { rest_factor, rest_max, .. } = self.pace;
        let mut turn = self.turn.lock().await;
        self.observe(requests());
        if self.clients.lock().1 <= Some(Instant::now()) {
            drop(turn);
            return step.await;
        }
        sleep_until(turn.unwrap_or_else(Instant::now)).await;
        let began = Instant::now();
        let mut step = pin!(step);
        let quick = timeout(rest_max, &mut step).await;
        let took = began.elapsed();
        *turn = Some(
            Instant::now() + rest_max.min(took * rest_factor).min(period.saturating_sub(took)),
        );
        drop(turn);
        match quick {
            Ok(result) => result,
            Err(_) => step.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_senders_share_a_rate() {
        let (rate, began) = (RateLimit::default(), Instant::now());
        rate.admit(1 << 30, || true).await;
        rate.set(1000);
        join_all([1500, 2500].map(|bytes| rate.admit(bytes, || true))).await;
        assert_eq!(began.elapsed(), Duration::from_secs(4));
    }

    #[tokio::test(start_paused = true)]
    async fn waits_shorter_than_a_tick_of_the_timer_keep_the_rate() {
        let (rate, began) = (RateLimit::default(), Instant::now());
        rate.set(10_000);
        join_all((0..1000).map(|_| rate.admit(1, || true))).await;
        assert_eq!(began.elapsed(), Duration::from_millis(100));
    }

    #[tokio::test(start_paused = true)]
    async fn steps_rest_only_while_clients_are_active() {
        let ms = Duration::from_millis;
        // The time of eight steps of 10 ms, while clients make a request every millisecond up to `until`.
        let run = async |until: u64| {
            let pacer = Pacer::new(Pace { active_for: ms(5), rest_factor: 2, rest_max: ms(1000) });
            let began = Instant::now();
            let requests = || until.min(1 + u64::try_from(began.elapsed().as_millis()).unwrap());
            join_all([(); 8].map(|()| pacer.run(requests, async { sleep(ms(10)).await }))).await;
            began.elapsed()
        };
        assert_eq!([run(0).await, run(1).await, run(1000).await], [10, 20, 7 * 30 + 10].map(ms));
    }

    #[tokio::test(start_paused = true)]
    async fn a_period_shortens_the_rests() {
        let ms = Duration::from_millis;
        let (pacer, began) = (
            Pacer::new(Pace { active_for: ms(5), rest_factor: 9, rest_max: ms(1000) }),
            Instant::now(),
        );
        let requests = || 1 + u64::try_from(began.elapsed().as_millis()).unwrap();
        join_all(
            [(); 3].map(|()| pacer.run_within(ms(15), requests, async { sleep(ms(10)).await })),
        )
        .await;
        assert_eq!(began.elapsed(), ms(40));
    }
}
