//! What every layer needs: error chains, retries, durable names of files, and the running and pacing of background work. It knows nothing of
//! Torus, and takes the time from tokio, so that simulations control it.

mod chain;
mod checks;
mod crc;
mod durable;
mod foreign;
mod member;
mod pace;
mod panics;
mod poll;
mod retry;
mod worker;

pub use chain::{causes, chain};
pub use checks::{are_checks_enabled, enable_checks};
pub use crc::CrcWriter;
pub use durable::{replace_dir, sync_parent};
pub use foreign::{Foreign, printable};
pub use member::{Member, Role};
pub use pace::{Pace, Pacer, RateLimit};
pub use panics::{OnPanic, Panic, catch_panic};
pub use poll::{poll, poll_until, poll_while};
pub use retry::{Backoff, retry, until_ok};
pub use worker::{Run, Worker, WorkerError, WorkerHandle, WorkerStatus, Workers};

// Its name in earlier releases.
#[doc(hidden)]
pub use self::WorkerError as Setback;
