//! The threads that take work from the writers of a process. Peers take them from the front and clients from the back, so
//! they share one only if there are few.

use std::sync::OnceLock;

use tokio::runtime::{Handle, Runtime};

use crate::threads::{ThreadError, runtime};

/// More would wait for the writer.
const MAX_DEFAULT: usize = 12;

static HELPERS: OnceLock<Vec<Runtime>> = OnceLock::new();

/// Starts all at once: a process that serves a disk may get no memory for a thread later.
pub fn start(count: Option<u8>) -> Result<(), ThreadError> {
    // One processor is for the writer, and one for the client.
    let spare = std::thread::available_parallelism().map_or(0, |all| all.get().saturating_sub(2));
    let count = count.map_or(spare.min(MAX_DEFAULT), usize::from);
    let all: Vec<_> =
        (0..count).map(|at| runtime(&format!("helper-{at}"), 1)).collect::<Result<_, _>>()?;
    HELPERS.get_or_init(|| all);
    Ok(())
}

/// The threads for transfers to peers, in the order in which to use them.
pub fn for_peers() -> Vec<Handle> {
    HELPERS.get().into_iter().flatten().map(|runtime| runtime.handle().clone()).collect()
}

/// The threads for busy connections of clients, in the order in which to use them.
pub fn for_clients() -> impl Iterator<Item = Handle> {
    for_peers().into_iter().rev()
}

/// The thread that maintains the cache.
pub fn for_cache() -> Option<Handle> {
    let all = for_peers();
    all.get(all.len() / 2).cloned()
}
