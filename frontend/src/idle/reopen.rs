//! Opens the volumes of the idle clients that the former process has left.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::stat::fstat;
use torus_base::chain;
use torus_device::is_transient;
use torus_nbd::Parked;

use super::IdleClients;
use crate::client_socket::ClientSocket;
use crate::exports::VolumeExports;

/// The pause after a volume could not be opened.
const RETRY: Duration = Duration::from_secs(5);

impl IdleClients {
    /// Opens the volumes of these clients in the background, as one that has to wait must not delay other clients. Those that are `parked`
    /// are still connected.
    pub(crate) fn resume(
        &self,
        clients: Vec<(ClientSocket, String)>,
        parked: &[Parked],
        exports: &Arc<VolumeExports>,
    ) {
        let client_of =
            |it: &Parked| ClientSocket::opposite(fstat(&it.socket).ok()?.st_ino).ok()?;
        let connected: BTreeSet<_> =
            parked.iter().filter_map(client_of).map(|it| it.cookie).collect();
        for (socket, name) in clients {
            if !connected.contains(&socket.cookie) {
                self.holds.spawn(self.clone().reopen(socket, name, Arc::clone(exports)));
            }
        }
    }

    async fn reopen(self, socket: ClientSocket, name: String, exports: Arc<VolumeExports>) {
        while self.expects(socket) && exports.serves(&name) {
            let error = match exports.devices.open_if_whole(&name).await {
                Ok(device) => return self.hold(socket, device).await,
                Err(error) => error,
            };
            tracing::warn!(
                volume = name,
                error = chain(&error),
                "cannot open the volume of an idle client"
            );
            if !is_transient(&error) {
                break;
            }
            self.pause(RETRY).await;
        }
        self.forget(socket);
    }
}
