//! Delays and limits of retries.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::{Error, OpenError};

/// Pause between attempts while peers or the metadata service do not answer.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Attempts to find a block that no peer has: for ten seconds.
pub(crate) const MAX_MISSES: u32 = 50;

/// Limits a step of opening that would otherwise be retried for ever.
pub(crate) async fn in_time<T>(
    deadline: Instant,
    step: impl Future<Output = Result<T, Error>>,
) -> Result<T, OpenError> {
    Ok(timeout_at(deadline, step).await.map_err(|_| OpenError::TimedOut)??)
}
