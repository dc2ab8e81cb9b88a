//! Repeats an operation that has failed.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

/// The pauses between attempts. They double up to a limit; a `Duration` converts to pauses that stay the same.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    next: Duration,
    max: Duration,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, next: first, max }
    }

    /// Returns the next pause, and doubles the one after it.
    pub fn pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = self.max.min(pause * 2);
        pause
    }

    /// The pause that follows so many earlier ones.
    pub(crate) fn after(self, pauses: u32) -> Duration {
        self.max.min(self.first.saturating_mul(2_u32.saturating_pow(pauses)))
    }

    /// Starts again with the first pause.
    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

impl From<Duration> for Backoff {
    fn from(pause: Duration) -> Self {
        Self::new(pause, pause)
    }
}

/// Repeats `attempt` until it succeeds, or `should_retry` rejects its error.
pub async fn retry<T, E, F: Future<Output = Result<T, E>>>(
    backoff: impl Into<Backoff>,
    attempt: impl FnMut() -> F,
    mut should_retry: impl FnMut(&E) -> bool,
) -> Result<T, E> {
    repeat(backoff.into(), attempt, |error| (!should_retry(&error)).then_some(error)).await
}

/// Repeats `attempt` until it succeeds. `report` gets each error.
pub async fn until_ok<T, E, F: Future<Output = Result<T, E>>>(
    backoff: impl Into<Backoff>,
    attempt: impl FnMut() -> F,
    mut report: impl FnMut(E),
) -> T {
    let never = |error| {
        report(error);
        None::<Infallible>
    };
    let Ok(value) = repeat(backoff.into(), attempt, never).await;
    value
}

async fn repeat<T, E, Fatal, F: Future<Output = Result<T, E>>>(
    mut backoff: Backoff,
    mut attempt: impl FnMut() -> F,
    mut fatal: impl FnMut(E) -> Option<Fatal>,
) -> Result<T, Fatal> {
    loop {
        match attempt().await.map_err(&mut fatal) {
            Ok(value) => return Ok(value),
            Err(Some(error)) => return Err(error),
            Err(None) => {}
        }
        sleep(backoff.pause()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::Instant;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_double_up_to_the_limit_and_start_again() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        assert_eq!([(); 5].map(|()| backoff.pause().as_secs()), [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.pause(), SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn a_permanent_error_is_returned_without_a_pause() {
        let (began, mut errors) = (Instant::now(), 1..);
        let attempt = || ready(Err::<(), _>(errors.next()));
        assert_eq!(retry(SECOND, attempt, |error| *error < Some(3)).await, Err(Some(3)));
        assert_eq!(began.elapsed(), 2 * SECOND);
    }
}
