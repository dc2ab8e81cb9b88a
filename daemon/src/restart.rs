//! Starts the daemon again in the same process, when its member has to get the metadata anew. Everything that the daemon
//! has derived from the old metadata ends with that, and no supervisor is needed.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use torus_client::Failure;
use torus_metadata::Diverged;

use crate::advice::SharedError;

/// Returns the failure, unless a restart mends it. All other threads must have finished their work.
pub(crate) fn unless_mended(failure: Failure) -> Failure {
    if !failure.cause().is_some_and(|SharedError(error)| error.is::<Diverged>()) {
        return failure;
    }
    tracing::warn!("restarting, to get the metadata from the leader");
    let error = match env::current_exe() {
        Ok(program) => Command::new(program).args(env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    failure.with_hint(format!("start the daemon again; it cannot do so by itself: {error}"))
}
