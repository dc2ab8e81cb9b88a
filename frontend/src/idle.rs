//! Keeps volumes open for idle clients that have not noticed the end of their connection, so that nobody takes them for unused.
//!
//! QEMU connects again only with its next request, and keeps its old socket until then (`nbd_reconnect_attempt` in its
//! `block/nbd.c`). Each connection has a file `INODE-COOKIE.client` for that socket, with the name of the export. So the next
//! process knows them too.

mod reopen;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fs, io};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use torus_base::chain;
use torus_device::Device;

use crate::client_socket::ClientSocket;

/// The pause between two looks at a socket. A client that has closed it has the same time to connect again.
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct IdleClients {
    directory: Arc<Path>,
    holds: TaskTracker,
    stop: CancellationToken,
}

impl IdleClients {
    pub(crate) fn new(directory: &Path, stop: CancellationToken) -> Self {
        Self { directory: directory.into(), holds: TaskTracker::new(), stop }
    }

    /// The clients of the former process, with the names of their exports.
    pub(crate) fn load(&self) -> io::Result<Vec<(ClientSocket, String)>> {
        fs::create_dir_all(&self.directory)?;
        let mut clients = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            if let Some(socket) = socket_of(&path) {
                clients.push((socket, fs::read_to_string(path)?));
            }
        }
        Ok(clients)
    }

    /// Waits until the volumes are closed, after the stop.
    pub(crate) async fn close(&self) {
        self.holds.close();
        self.holds.wait().await;
    }

    async fn hold(self, socket: ClientSocket, device: Device) {
        tracing::info!(
            volume = device.name(),
            "keeping the volume open until its client connects again"
        );
        while self.expects(socket) && !device.is_lost() {
            self.pause(INTERVAL).await;
        }
        self.pause(INTERVAL).await;
        self.forget(socket);
        if let Err(error) = device.release().await {
            tracing::error!(volume = device.name(), error = chain(&error), "cannot close");
        }
    }

    /// If in doubt, the client is still there.
    fn expects(&self, socket: ClientSocket) -> bool {
        !self.stop.is_cancelled() && socket.is_open() != Ok(false)
    }

    async fn pause(&self, time: Duration) {
        self.stop.run_until_cancelled(sleep(time)).await;
    }

    /// After the stop, the file is left for the next process.
    fn forget(&self, socket: ClientSocket) {
        if !self.stop.is_cancelled() {
            // If this fails, the next process finds the socket closed.
            drop(fs::remove_file(self.path(socket)));
        }
    }

    fn path(&self, ClientSocket { inode, cookie }: ClientSocket) -> PathBuf {
        self.directory.join(format!("{inode}-{cookie}.client"))
    }
}

fn socket_of(path: &Path) -> Option<ClientSocket> {
    let (inode, cookie) = path.file_name()?.to_str()?.strip_suffix(".client")?.split_once('-')?;
    Some(ClientSocket { inode: inode.parse().ok()?, cookie: cookie.parse().ok()? })
}

/// One connection, whose client may be idle when it ends.
pub(crate) struct Remembered {
    clients: IdleClients,
    socket: OnceLock<ClientSocket>,
    is_expected_back: AtomicBool,
}

impl Remembered {
    pub(crate) fn new(clients: IdleClients) -> Self {
        Self { clients, socket: OnceLock::new(), is_expected_back: AtomicBool::new(false) }
    }

    pub(crate) fn begin(&self, inode: u64, volume: &str) {
        match ClientSocket::opposite(inode) {
            Ok(Some(socket)) => {
                let path = self.clients.path(*self.socket.get_or_init(|| socket));
                if let Err(error) = fs::write(&path, volume) {
                    tracing::warn!(volume, ?path, %error, "cannot remember a client");
                }
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(
                volume,
                %error,
                "cannot remember a client: it must be in this network namespace, and the kernel \
                 needs the module unix_diag"
            ),
        }
    }

    /// The server is about to end the connection.
    pub(crate) fn expect_back(&self) {
        self.is_expected_back.store(true, Ordering::Relaxed);
    }

    pub(crate) async fn end(&self, device: &Device) {
        let Some(&socket) = self.socket.get() else { return };
        if self.is_expected_back.load(Ordering::Relaxed) {
            self.clients.holds.spawn(self.clients.clone().hold(socket, device.share().await));
        } else {
            self.clients.forget(socket);
        }
    }
}
