//! A bug that the simulation plants, to check that it finds it. Only with the feature `planted`, which no released
//! program has.

#[cfg(feature = "planted")]
use std::sync::atomic::{AtomicBool, Ordering};

/// Makes members keep running although their applied entries were replaced.
#[cfg(feature = "planted")]
pub static IGNORES_FORKS: AtomicBool = AtomicBool::new(false);

pub(crate) fn ignores_forks() -> bool {
    #[cfg(feature = "planted")]
    return IGNORES_FORKS.load(Ordering::Relaxed);
    #[cfg(not(feature = "planted"))]
    false
}
