//! Passes the connection of another daemon on to a peer that it cannot reach itself.

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy};
use tokio::time::timeout;
use torus_metadata_core::View;

use super::PeerServer;
use super::connection::{HELLO_TIMEOUT, ServeError};
use crate::Refusal;
use crate::protocol::hello::Hello;

impl PeerServer {
    /// Lets other daemons reach the peers of this view through this server.
    pub fn forward_within(&self, view: View) {
        self.inner.view.get_or_init(|| view);
    }

    /// Forwards a connection until either side closes it. The target peer does so if the daemon stays silent.
    pub(super) async fn forward(
        &self,
        hello: Hello,
        mut reader: impl AsyncRead + Unpin,
        mut writer: impl AsyncWrite + Unpin,
    ) -> Result<(), ServeError> {
        let find = || self.inner.view.get()?.read().peers.as_ref()?.get(&hello.peer?).cloned();
        let peer = find().ok_or(ServeError::Refused(Refusal::WrongPeer))?;
        let connecting =
            timeout(HELLO_TIMEOUT, torus_dial::connect_for_data(&peer.address, peer.id.0));
        let (mut from_peer, mut to_peer) = connecting.await.map_err(std::io::Error::from)??;
        to_peer.write_all(&hello.encode()).await?;
        to_peer.flush().await?;
        tokio::select! {
            sent = copy(&mut reader, &mut to_peer) => sent.map(drop)?,
            received = copy(&mut from_peer, &mut writer) => received.map(drop)?,
            () = self.inner.stop.cancelled() => {}
        }
        Ok(())
    }
}
