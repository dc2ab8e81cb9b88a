//! The switch for checks of invariants that cost too much for production.
//!
//! Cheap invariants are plain assertions. A type with costly ones has a method `check`, which its driver calls after each
//! event or command if [`is_checking!`](crate::is_checking) says so.

use std::sync::atomic::{AtomicBool, Ordering};

static ENABLED: AtomicBool = AtomicBool::new(false);

/// Turns the costly checks on in this process. The simulations call this, as they share the optimised crates of the product.
pub fn enable_checks() {
    ENABLED.store(true, Ordering::Relaxed);
}

#[doc(hidden)]
pub fn are_checks_enabled() -> bool {
    ENABLED.load(Ordering::Relaxed)
}

/// Whether the costly checks are on: in the unit tests of the calling crate, in debug builds, and after [`enable_checks`].
#[macro_export]
macro_rules! is_checking {
    () => {
        cfg!(any(test, debug_assertions)) || $crate::are_checks_enabled()
    };
}
