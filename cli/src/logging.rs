//! [`torus_host::logging`] with the error of the programs.

use torus_client::Failure;
pub use torus_host::logging::LogFormat;

/// Starts logging. `filter` is a level or a list like `info,torus_volume=debug`.
pub fn start(filter: &str, format: LogFormat) -> Result<(), Failure> {
    torus_host::logging::start(filter, format).map_err(Failure::usage)
}
