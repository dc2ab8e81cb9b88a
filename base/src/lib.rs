//! What every layer needs: error chains, retries, and the pacing of background work. It knows nothing of Torus, and
//! takes the time from tokio, so that simulations control it.

mod chain;
mod pace;
mod retry;

pub use chain::{causes, chain};
pub use pace::{Pace, Pacer, RateLimit};
pub use retry::{Backoff, retry, until_ok};
