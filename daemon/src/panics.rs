//! Which panics the daemon survives.
//!
//! A panic aborts the process, unless it is known to break nothing that others depend on. Locks are not poisoned, so the daemon
//! would otherwise serve blocks or vote from a state that is half changed, or go on without a task that it needs.
//!
//! | where | what happens |
//! |---|---|
//! | in a request to the local store, whoever makes it | abort |
//! | elsewhere in a worker | that run fails, and `status` shows it |
//! | on the threads of [`backups`]: jobs, orders, and the volumes that they open | that job or order fails; after an abort, the job would move on and stop every peer |
//! | anywhere else, including the threads on which workers read and change the store | abort |

use std::{env, panic, process, thread};

use torus_base::{OnPanic, Workers};

use crate::backups;

pub(crate) fn install_hook() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        let is_survived = match OnPanic::current() {
            Some(scope) => scope == OnPanic::Unwind,
            None => thread::current().name() == Some(backups::THREAD),
        };
        if !is_survived {
            process::abort();
        }
    }));
}

/// Makes the worker panic that a system test names.
pub(crate) fn inject(workers: &Workers) {
    if let Ok(name) = env::var("TORUS_TEST_PANIC") {
        workers.inject_panic(name);
    }
}
