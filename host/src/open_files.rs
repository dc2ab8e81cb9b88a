//! How many files and sockets a process may have open.

use std::io;

/// Raises the limit as far as this user may. The usual one of 1024 is for programs that call `select`, which
/// cannot wait for more (`select(2)`, section BUGS).
pub fn raise_limit() {
    if let Err(error) = try_raise() {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

fn try_raise() -> io::Result<()> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is valid for the call, which only writes to it.
    checked(unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) })?;
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: `limit` is valid for the call, which only reads it.
    checked(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) })
}

fn checked(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
