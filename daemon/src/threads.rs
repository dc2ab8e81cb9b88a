//! The daemon's tokio runtimes.
//!
//! Each data thread has its own runtime, and a connection stays on one of them. So a request never wakes
//! a second thread, which costs more than most requests. A runtime with several threads wakes another one
//! whenever a thread finds work. Compared with that, one thread took 15 % less CPU time for a flushed
//! write.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::{Handle, Runtime};
use tokio::time::timeout;
use torus_host::threads::{ThreadError, processors, runtime};

/// How long a runtime may run nothing. A write to the Raft log may take this long.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);

/// Aborts the process if `watched` hangs, for example because of a failed disk. Otherwise others would
/// keep waiting for it. The check runs on `watcher`.
pub(crate) fn abort_on_hang(watched: Handle, watcher: &Handle) {
    watcher.spawn(async move {
        wait_for_hang(&watched, HANG_TIMEOUT).await;
        tracing::error!("the thread of the metadata group hangs; aborting the process");
        std::process::abort();
    });
}

/// Returns when `watched` has not run a task for `limit`.
async fn wait_for_hang(watched: &Handle, limit: Duration) {
    loop {
        tokio::time::sleep(limit / 10).await;
        let mut task = watched.spawn(async {});
        // If the whole process was paused, the first timeout may end before the other thread could run.
        if timeout(limit, &mut task).await.is_err() && timeout(limit / 10, task).await.is_err() {
            return;
        }
    }
}

pub(crate) struct DataThreads {
    runtimes: Vec<Runtime>,
    next: AtomicUsize,
}

impl DataThreads {
    /// Starts one thread per CPU.
    pub(crate) fn start() -> Result<Self, ThreadError> {
        let count = processors()?;
        let runtimes = (0..count)
            .map(|index| runtime(&format!("data-{index}"), 1))
            .collect::<Result<_, _>>()?;
        Ok(Self { runtimes, next: AtomicUsize::new(0) })
    }

    /// The thread for the next connection, round-robin.
    pub(crate) fn next(&self) -> Handle {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        self.runtimes[next % self.runtimes.len()].handle().clone()
    }

    /// Shuts all threads down, within `time` in total.
    pub(crate) fn shutdown(self, time: Duration) {
        let each = time / u32::try_from(self.runtimes.len()).unwrap_or(u32::MAX);
        self.runtimes.into_iter().for_each(|runtime| runtime.shutdown_timeout(each));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_blocked_thread_is_detected() {
        let [watched, watcher] = ["watched", "watcher"].map(|name| runtime(name, 1).unwrap());
        let (release, gate) = channel::<()>();
        watched.spawn(async move { gate.recv() });
        let watching = wait_for_hang(watched.handle(), Duration::from_millis(50));
        let detected = watcher.block_on(async { timeout(HANG_TIMEOUT, watching).await });
        detected.expect("the hang is detected");
        drop(release);
    }
}
