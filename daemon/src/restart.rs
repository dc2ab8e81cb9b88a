//! Starts the daemon again in the same process, when its member has to get the metadata anew. Everything that the daemon
//! has derived from the old metadata ends with that, and no supervisor is needed.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

use torus_client::Failure;
use torus_metadata::{Diverged, Readmitted, now_ms};

use crate::advice::SharedError;

/// Returns the failure, unless a restart mends it. All other threads must have finished their work.
pub(crate) fn unless_mended(failure: Failure) -> Failure {
    let Some(SharedError(cause)) = failure.cause() else { return failure };
    if let Some(Readmitted { dir }) = cause.downcast_ref() {
        if let Err(error) = set_aside(dir) {
            let dir = dir.display();
            let hint = format!("move {dir} away ({error}), and start the daemon with --join");
            return failure.with_hint(hint);
        }
    } else if !cause.is::<Diverged>() {
        return failure;
    }
    tracing::warn!("restarting, to get the metadata from the leader");
    let error = match env::current_exe() {
        Ok(program) => Command::new(program).args(env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    failure.with_hint(format!("start the daemon again; it cannot do so by itself: {error}"))
}

/// Keeps the metadata of a member that was removed under another name.
fn set_aside(dir: &Path) -> io::Result<()> {
    let kept = dir.with_extension(format!("removed-{}", now_ms()));
    fs::rename(dir, &kept)?;
    tracing::warn!(
        "{} has the metadata from before the removal, and can be deleted",
        kept.display()
    );
    torus_base::sync_parent(dir)
}
