//! The real time, which credentials, backups, generations and the audit trail are dated by.

use std::time::{SystemTime, UNIX_EPOCH};

/// The beginning of 2026. A clock that says less is wrong: that of a host without a battery starts anywhere.
pub(crate) const EARLIEST_MS: u64 = 1_767_225_600_000;

/// Milliseconds since 1970.
#[expect(clippy::disallowed_methods, reason = "see above; nothing else depends on it")]
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX).max(EARLIEST_MS)
}
