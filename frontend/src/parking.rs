//! Keeps the connections of an NBD server open while it restarts, for clients that cannot connect again.
//!
//! A server that stops starts a small process, the [attendant], and gives it each connection. The next server fetches them
//! through the socket `parked.sock` in the directory of its clients. systemd's store for file descriptors would not do: it
//! drops them when the service is stopped, and passes them to an older version too, which then cannot start.

pub mod attendant;
mod transfer;

use std::io::ErrorKind;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use tokio::net::UnixStream;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;
use torus_nbd::Parked;

const SOCKET: &str = "parked.sock";
/// The attendant answers when the former server has closed its volumes, for which that has a minute.
const FETCH_TIMEOUT: Duration = Duration::from_secs(90);

/// Where a server leaves its connections.
pub(crate) struct Parking {
    listener: UnixListener,
    patience: Duration,
}

impl Parking {
    /// Also returns the connections of the former server. Their attendant ends, so nothing may fail from then on.
    pub(crate) async fn open(
        directory: &Path,
        patience: Duration,
    ) -> io::Result<(Self, Vec<Parked>)> {
        let (path, draft) = (directory.join(SOCKET), directory.join("parked.next"));
        if draft.exists() {
            fs::remove_file(&draft)?;
        }
        let listener = UnixListener::bind(&draft)?;
        let in_use = |_| io::Error::new(ErrorKind::AddrInUse, "another server still uses it");
        let parked = timeout(FETCH_TIMEOUT, fetch(&path)).await.map_err(in_use)??;
        fs::rename(draft, path)?;
        if !parked.is_empty() {
            tracing::info!(count = parked.len(), "resuming the connections of the former process");
        }
        Ok((Self { listener, patience }, parked))
    }

    /// Passes on each connection at once, as closing the volumes may take until the process is killed. The attendant waits for
    /// the next server only after the result is dropped.
    pub(crate) async fn park(self, connections: UnboundedReceiver<Parked>) -> Option<UnixStream> {
        self.try_park(connections).await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot keep the connections open; their clients must connect \
                                     again");
            None
        })
    }

    async fn try_park(
        self,
        mut connections: UnboundedReceiver<Parked>,
    ) -> io::Result<Option<UnixStream>> {
        let mut next = connections.recv().await;
        if next.is_none() {
            return Ok(None);
        }
        let mut attendant = start_attendant(self.patience)?;
        transfer::send(&mut attendant, self.listener.as_fd(), &[]).await?;
        while let Some(Parked { socket, state }) = next {
            transfer::send(&mut attendant, socket.as_fd(), &state).await?;
            next = connections.recv().await;
        }
        Ok(Some(attendant))
    }
}

async fn fetch(path: &Path) -> io::Result<Vec<Parked>> {
    let fetching = async {
        let (mut attendant, mut parked) = (UnixStream::connect(path).await?, Vec::new());
        while let Some(connection) = transfer::receive(&mut attendant).await? {
            parked.push(connection);
        }
        io::Result::Ok(parked)
    };
    fetching.await.or_else(|error| match error.kind() {
        // There is no attendant, or it has just ended.
        ErrorKind::NotFound | ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => {
            Ok(Vec::new())
        }
        _ => Err(error),
    })
}

fn start_attendant(patience: Duration) -> io::Result<UnixStream> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    // This is the running program even if an upgrade has replaced its file (proc_pid_exe(5)).
    Command::new("/proc/self/exe")
        .arg0("torusblk")
        .args(["parked", &format!("{}s", patience.as_secs())])
        .stdin(OwnedFd::from(theirs))
        .stdout(Stdio::null())
        // Out of reach of Ctrl-C.
        .process_group(0)
        .spawn()?;
    ours.set_nonblocking(true)?;
    UnixStream::from_std(ours)
}
