//! A [`Rate`] for each of many, such as the addresses of visitors.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;
use torus_client::rate::Rate;

/// While so many have not rested, no other is admitted.
const KEYS_MAX: usize = 10_000;

pub(crate) struct Limiter<K> {
    rate: Rate,
    started: Instant,
    rested_ms: Mutex<BTreeMap<K, u64>>,
}

impl<K: Ord> Limiter<K> {
    pub(crate) fn new(rate: Rate) -> Self {
        Self { rate, started: Instant::now(), rested_ms: Mutex::default() }
    }

    pub(crate) fn admit(&self, key: K) -> bool {
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut all = self.rested_ms.lock();
        all.retain(|_, rested_ms| *rested_ms > now_ms);
        (all.len() < KEYS_MAX || all.contains_key(&key))
            && self.rate.admit(all.entry(key).or_default(), now_ms)
    }

    /// Takes back one admission.
    pub(crate) fn refund(&self, key: K) {
        self.rested_ms
            .lock()
            .entry(key)
            .and_modify(|it| *it = it.saturating_sub(self.rate.interval_ms));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_key_has_a_rate_of_its_own() {
        let limiter = Limiter::new(Rate { interval_ms: 1000, burst: 10 });
        let admitted = |key| (0..100).filter(|_| limiter.admit(key)).count();
        assert_eq!([1, 1, 2].map(admitted), [10, 0, 10]);
        limiter.refund(1);
        assert_eq!(admitted(1), 1);
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(admitted(1), 3);
    }
}
