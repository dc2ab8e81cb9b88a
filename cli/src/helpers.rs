//! The threads that take work from the writers of a process. Peers take them from the front and clients from the back, so
//! they share one only if there are few.

use std::sync::OnceLock;

use tokio::runtime::{Handle, Runtime};
use torus_nbd::Helpers;

use crate::daemon::threads::{ThreadError, runtime};

/// More would wait for the writer.
const MAX_DEFAULT: usize = 12;

static HELPERS: OnceLock<(Vec<Runtime>, Helpers)> = OnceLock::new();

/// Starts all at once: a process that serves a disk may get no memory for a thread later.
pub(crate) fn start(count: Option<u8>) -> Result<(), ThreadError> {
    // One processor is for the writer, and one for the client.
    let spare = std::thread::available_parallelism().map_or(0, |all| all.get().saturating_sub(2));
    let count = count.map_or(spare.min(MAX_DEFAULT), usize::from);
    let all: Vec<_> =
        (0..count).map(|at| runtime(&format!("helper-{at}"), 1)).collect::<Result<_, _>>()?;
    let for_clients = Helpers::new(all.iter().rev().map(|it| it.handle().clone()));
    HELPERS.get_or_init(|| (all, for_clients));
    Ok(())
}

pub(crate) fn for_peers() -> Vec<Handle> {
    HELPERS.get().iter().flat_map(|(all, _)| all).map(|it| it.handle().clone()).collect()
}

pub(crate) fn for_clients() -> Helpers {
    HELPERS.get().map(|(_, for_clients)| for_clients.clone()).unwrap_or_default()
}

pub(crate) fn for_cache() -> Option<Handle> {
    let all = for_peers();
    all.get(all.len() / 2).cloned()
}
