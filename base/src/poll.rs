//! Waits for a state that nothing announces. To repeat an operation that has failed, see [`retry`](crate::retry).

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Backoff;

/// Calls `attempt` until it returns a value or fails. It can report its progress meanwhile.
pub async fn poll<T, E>(
    pauses: impl Into<Backoff>,
    mut attempt: impl AsyncFnMut() -> Result<Option<T>, E>,
) -> Result<T, E> {
    let mut pauses = pauses.into();
    loop {
        if let Some(value) = attempt().await? {
            return Ok(value);
        }
        sleep(pauses.pause()).await;
    }
}

/// Like [`poll`], but returns `None` when `limit` is over. No attempt is cut short, and the last one ends after that time.
pub async fn poll_until<T, E>(
    pauses: impl Into<Backoff>,
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    let mut pauses = pauses.into();
    let began = Instant::now();
    loop {
        let value = attempt().await?;
        if value.is_some() || began.elapsed() >= limit {
            return Ok(value);
        }
        sleep(pauses.pause()).await;
    }
}

/// Returns when `condition` is false.
pub async fn poll_while(pause: Duration, mut condition: impl FnMut() -> bool) {
    while condition() {
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Polls for up to three seconds. Returns the result, and the seconds that it took.
    async fn check(answers: &[Result<Option<u8>, ()>]) -> (Result<Option<u8>, ()>, u64) {
        let began = Instant::now();
        let mut answers = answers.iter().copied();
        let result = poll_until(SECOND, 3 * SECOND, async || answers.next().unwrap()).await;
        (result, began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_value_an_error_or_the_limit_ends_the_wait() {
        assert_eq!(check(&[Ok(Some(7))]).await, (Ok(Some(7)), 0));
        assert_eq!(check(&[Ok(None), Err(())]).await, (Err(()), 1));
        assert_eq!(check(&[Ok(None); 4]).await, (Ok(None), 3));
        assert_eq!(check(&[Ok(None), Ok(None), Ok(None), Ok(Some(7))]).await, (Ok(Some(7)), 3));
    }
}
