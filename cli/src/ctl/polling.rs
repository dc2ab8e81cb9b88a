//! `--follow` for lists that no watch reports.

use std::time::Duration;

use tokio::time::sleep;
use torus_client::Failure;
use torus_client::advice::failed;
use torus_host::{interrupt, output};
use torus_metadata::Error;

const PAUSE: Duration = Duration::from_secs(1);

/// Prints until it is interrupted, or nobody reads any more. `next` returns `None` if nothing is new.
pub(super) async fn print(
    mut next: impl AsyncFnMut() -> Result<Option<String>, Error>,
) -> Result<(), Failure> {
    let stop = interrupt::token()?;
    while let Some(text) = stop.run_until_cancelled(next()).await {
        match text {
            Ok(Some(text)) if output::print(&text)? => continue,
            Ok(Some(_)) => break,
            Ok(None) => {}
            Err(error @ Error::Unavailable { .. }) => {
                output::print_error(&format!("{error}; trying again\n"))
            }
            Err(error) => return Err(failed(&error)),
        }
        stop.run_until_cancelled(sleep(PAUSE)).await;
    }
    Ok(())
}
