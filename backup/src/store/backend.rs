//! What each kind of store can do.

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::error::Cause;

/// Enough for the packs that are in flight on a line of 2 Mbit/s.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Named objects on a server or in a folder.
#[async_trait(?Send)]
pub trait Backend {
    /// `None` if it does not exist.
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Cause>;
    /// Adds or replaces an object, durably and in one step.
    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause>;
    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause>;
    async fn remove(&self, name: &str) -> Result<(), Cause>;
}

/// Whether a request has failed because this peer's line is slow or its user lacks rights. Its object may be intact then.
pub(super) fn is_about_this_peer(error: &Cause) -> bool {
    torus_base::causes(&**error).any(|cause| {
        cause.downcast_ref().is_some_and(reqwest::Error::is_timeout)
            || matches!(cause.downcast_ref(), Some(russh_sftp::client::error::Error::Timeout))
            || matches!(
                cause.downcast_ref().map(io::Error::kind),
                Some(io::ErrorKind::PermissionDenied | io::ErrorKind::TimedOut)
            )
    })
}
