//! A token bucket for the requests of a volume, and one for its bytes. Pure.
//!
//! A request passes while no bucket is in debt, and pays afterwards. So one that is larger than a bucket passes too.

use std::time::Duration;

use torus_metadata_core::Limits;

/// What a bucket holds without a burst. It makes up for late timers and short pauses of the cluster.
const SLACK: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(crate) struct Allowance([f64; 2]);

impl Allowance {
    /// Adds what was earned in `elapsed`, and pays for a request. The error is how long it must wait.
    pub(crate) fn take(
        &mut self,
        limits: Limits,
        elapsed: Duration,
        bytes: u64,
    ) -> Result<(), Duration> {
        let most = Duration::from_millis(limits.burst_ms).max(SLACK).as_secs_f64();
        let mut wait = 0.0_f64;
        for (tokens, rate) in self.0.iter_mut().zip([limits.iops, limits.bytes_per_second]) {
            if rate == 0 {
                *tokens = 0.0;
                continue;
            }
            let rate = rate as f64;
            *tokens = (*tokens + rate * elapsed.as_secs_f64()).min(rate * most);
            wait = wait.max(-*tokens / rate);
        }
        if wait > 0.0 {
            return Err(Duration::from_secs_f64(wait));
        }
        self.0 = [self.0[0] - 1.0, self.0[1] - bytes as f64];
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The requests that pass in ten seconds after a quiet hour, if each timer is 3 ms late.
    #[track_caller]
    fn check([iops, bytes_per_second, burst_ms]: [u64; 3], bytes: u64, expected: u64) {
        let (limits, mut allowance) =
            (Limits { iops, bytes_per_second, burst_ms }, Allowance::default());
        let (mut now, mut elapsed, mut passed) = (Duration::ZERO, Duration::from_secs(3600), 0_u64);
        while now < Duration::from_secs(10) {
            let taken = allowance.take(limits, elapsed, bytes);
            passed += u64::from(taken.is_ok());
            elapsed = taken.err().map_or(Duration::ZERO, |wait| wait + Duration::from_millis(3));
            now += elapsed;
        }
        assert!(passed.abs_diff(expected) * 100 <= expected * 3, "{passed}");
    }

    #[test]
    fn the_lower_limit_holds() {
        check([2000, 0, 0], 4096, 20_000);
        check([2000, 100 << 20, 0], 4096, 20_000);
        check([2000, 100 << 20, 0], 1 << 20, 1000);
        check([0, 1 << 20, 0], 4 << 20, 3);
        check([100, 0, 5000], 0, 1500);
    }
}
