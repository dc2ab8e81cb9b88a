//! Limits how often something happens, by the generic cell rate algorithm. Pure.

/// `burst` times at once, and then once in each interval.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub interval_ms: u64,
    pub burst: u64,
}

impl Rate {
    /// Counts one more, unless that is too many. `rested_ms` is when a whole burst is allowed again.
    pub fn admit(self, rested_ms: &mut u64, now_ms: u64) -> bool {
        let then = now_ms.max(*rested_ms) + self.interval_ms;
        let is_admitted = then - now_ms <= self.burst * self.interval_ms;
        if is_admitted {
            *rested_ms = then;
        }
        is_admitted
    }
}
