//! The threads that busy NBD connections move to.

use std::sync::LazyLock;

use torus_host::helpers;
use torus_nbd::Helpers;

/// The helper threads, which all NBD servers of this process share.
pub(crate) fn for_clients() -> Helpers {
    static THREADS: LazyLock<Helpers> = LazyLock::new(|| Helpers::new(helpers::for_clients()));
    THREADS.clone()
}
