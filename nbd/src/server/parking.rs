//! Parks the connections of a server that stops, and resumes those of the former one.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;
use torus_base::chain;
use tracing::{error, warn};

use super::ConnectionContext;
use crate::check::ConnectionParams;
use crate::listener::Connection;
use crate::parked::{Parked, ParkedState};
use crate::siblings::is_closed;
use crate::{Export, OpenError};

/// The pause between attempts to open the export of a parked connection.
const RETRY: Duration = Duration::from_secs(1);

/// `None` if the connection cannot be resumed.
pub(super) fn unpack(parked: Parked) -> Option<(Connection, ParkedState)> {
    let unpacked = minicbor::decode(&parked.state)
        .map_err(io::Error::other)
        .and_then(|state| Ok((Connection::adopt(parked.socket)?, state)));
    unpacked.inspect_err(|error| warn!(error = %chain(error), "cannot resume a connection")).ok()
}

impl ConnectionContext {
    /// Passes the connection on. It must not be used afterwards.
    pub(super) fn park(&self, state: &ParkedState) {
        let (Some(parking), Some(socket)) = (&self.options.parking, self.socket) else { return };
        // SAFETY: the socket is open until the connection has ended.
        let socket = unsafe { BorrowedFd::borrow_raw(socket) };
        let parked = socket.try_clone_to_owned().and_then(|socket| {
            let state = minicbor::to_vec(state).map_err(io::Error::other)?;
            parking.send(Parked { socket, state }).map_err(io::Error::other)
        });
        if let Err(error) = parked {
            error!(name = state.name, error = %chain(&error), "cannot park a connection");
        }
    }

    pub(super) async fn resume<S>(self, stream: S, state: ParkedState)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        // From now on, a newer connection of the same client waits until the requests of this one are gone.
        let member = self.join(&state.name);
        let Some(export) = self.reopen(&state).await else { return };
        let params = ConnectionParams::new(&export.info(), state.headers, state.contexts);
        self.serve(stream, state.name, export, params, state.backlog, member).await;
    }

    /// The client cannot be told to try again, so its requests wait. A shutdown parks the connection again.
    async fn reopen(&self, state: &ParkedState) -> Option<Arc<dyn Export>> {
        let ParkedState { name, contexts, token, .. } = state;
        while !self.shutdown.is_cancelled() {
            // The requests of a client that has ended may be older than what others have written since.
            if self.socket.is_some_and(is_closed) {
                return None;
            }
            let mut opening = self.exports.resume(name, contexts, token);
            match self.shutdown.run_until_cancelled(&mut opening).await {
                Some(Ok(export)) => return Some(export),
                Some(Err(OpenError::Unknown)) => {
                    warn!(name, "closing a parked connection: its export is no longer served");
                    return None;
                }
                Some(Err(error)) => {
                    warn!(name, error = %chain(&error), "cannot resume a connection yet");
                    self.shutdown.run_until_cancelled(sleep(RETRY)).await;
                }
                None => {
                    self.park(state);
                    opening.await.ok()?.close().await;
                    return None;
                }
            }
        }
        self.park(state);
        None
    }
}
