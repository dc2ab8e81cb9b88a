//! [`torus_host::interrupt`] with the error of the programs.

use tokio_util::sync::CancellationToken;
use torus_client::Failure;

/// Returns a token that the first SIGTERM or SIGINT cancels.
pub fn token() -> Result<CancellationToken, Failure> {
    Ok(torus_host::interrupt::token()?)
}
