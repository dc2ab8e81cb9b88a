//! Serves all volumes to NBD clients, which then need nothing of Torus.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::connection::Connection;
use torus_client::volumes::opening::options_of;
use torus_frontend::exports::VolumeExports;
use torus_frontend::nbd_address::{self, NbdAddress};
use torus_frontend::nbd_security::NbdSecurity;
use torus_metadata::{GlobalMetadata, MemberState};
use torus_nbd::{ListenError, Listener, Server, ServerOptions, Tls};

use crate::port;
use crate::storage::{Storage, settings};

/// Where clients connect. They wait until [`serve`] or [`serve_member`] accepts them.
pub(crate) struct Port {
    pub(crate) listener: Listener,
    tls: Option<Tls>,
}

/// Listens on this address.
pub(crate) async fn listen(
    address: &NbdAddress,
    security: &NbdSecurity,
    on: &Handle,
) -> Result<Port, Failure> {
    let addresses = address.resolve().await?;
    let tls = security.tls_for(&addresses)?;
    let listening = on.spawn(async move { nbd_address::listen(&addresses).await });
    let listener = listening.await?.map_err(|error| match error {
        ListenError::Tcp { address, source } => port::cannot_listen(&address, &source),
        error => error.into(),
    })?;
    Ok(Port { listener, tls })
}

/// Serves volumes until `stop`, and closes them.
pub(crate) async fn serve(
    port: Port,
    global: GlobalMetadata,
    storage: Arc<Storage>,
    stop: CancellationToken,
) {
    let connection = Connection::over(storage.view.clone(), global, storage.server());
    let options = options_of("torusd");
    let exports = VolumeExports::new(connection.services.clone(), &[], options);
    let limits = ServerOptions { tls: port.tls, ..ServerOptions::default() };
    Server::serve(port.listener, Arc::new(exports), stop, limits).await;
}

/// Like [`serve`], as soon as the daemon is a member of a cluster and its store is open.
pub(crate) async fn serve_member(
    port: Port,
    mut state: watch::Receiver<MemberState>,
    storage: Arc<Storage>,
    stop: CancellationToken,
) {
    let is_running = |now: &MemberState| matches!(now, MemberState::Running { .. });
    let ready = async {
        state.wait_for(is_running).await.ok()?;
        storage.opened().await;
        Some(settings(storage.view.service()).await)
    };
    if let Some(Some(global)) = stop.run_until_cancelled(ready).await {
        serve(port, global, storage, stop).await;
    }
}

/// Waits until all volumes are closed, if there is a server.
pub(crate) async fn closed(server: Option<JoinHandle<()>>, limit: Duration) {
    if let Some(serving) = server
        && timeout(limit, serving).await.is_err()
    {
        tracing::warn!(
            "not all volumes were closed in time; they can be opened again in a few seconds"
        );
    }
}
