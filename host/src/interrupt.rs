//! Signal handling: the first SIGTERM or SIGINT starts a graceful shutdown, the second one exits
//! immediately.

use std::io;

use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::logging;

/// Returns a token that the first SIGTERM or SIGINT cancels. The second one exits with code 130. A signal between two calls
/// cancels the second token too. Must be called on a tokio runtime.
pub fn token() -> io::Result<CancellationToken> {
    static TOKEN: Mutex<Option<CancellationToken>> = Mutex::new(None);
    match &mut *TOKEN.lock() {
        Some(token) => Ok(token.child_token()),
        none => Ok(none.insert(listen()?).child_token()),
    }
}

fn listen() -> io::Result<CancellationToken> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let token = CancellationToken::new();
    let shutdown = token.clone();
    tokio::spawn(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            if shutdown.is_cancelled() {
                tracing::warn!("received a second signal; exiting immediately");
                logging::finish();
                std::process::exit(130);
            }
            shutdown.cancel();
        }
    });
    Ok(token)
}
