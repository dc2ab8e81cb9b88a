//! Starts named threads with a tokio runtime.

use std::io;

use tokio::runtime::{Builder, Runtime};

/// The operating system refused to start a thread.
#[derive(Debug, thiserror::Error)]
#[error("cannot start a thread ({0}); raise the limits on processes and open files of this user")]
pub struct ThreadError(io::Error);

/// Starts a runtime with this number of threads.
pub fn runtime(name: &str, threads: usize) -> Result<Runtime, ThreadError> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_name(name).enable_all().build().map_err(ThreadError)
}

/// The number of processors that this process may use.
pub fn processors() -> Result<usize, ThreadError> {
    Ok(std::thread::available_parallelism().map_err(ThreadError)?.get())
}
