//! `torusblk nbdserve`: serves volumes to NBD clients over TCP or a unix socket, or to the one client that
//! started it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::future::{LocalBoxFuture, OptionFuture, join_all};
use futures::{StreamExt, stream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::clock::duration;
use torus_client::connection::Connection;
use torus_device::Device;
use torus_host::interrupt;
use torus_nbd::{Parked, ServerOptions};
use torus_volume::{Error, OpenError};

use crate::exports::VolumeExports;
use crate::freeze::Freezer;
use crate::idle::IdleClients;
use crate::journal;
use crate::losses::Losses;
use crate::memory::{self, Memory};
use crate::parking::Parking;
pub use crate::sockets::Sockets;
use crate::threads;

/// How many volumes are closed at the same time. Each waits for several commits of the metadata.
const CLOSING: usize = 32;
/// How often the journals of deleted volumes are removed.
const JOURNALS_INTERVAL: Duration = Duration::from_secs(60);

/// What a server does for virtual machines.
#[derive(Clone, Debug, Args)]
pub struct Guests {
    /// End the connections of a volume that has grown, so that QEMU connects again and sees the new size. Clients
    /// that do not reconnect get errors.
    #[arg(long)]
    reconnect_on_grow: bool,
    /// Keep the volume of an idle client on a Unix socket in use until it connects again, after a restart or after
    /// --reconnect-on-grow, and know which clients have lost writes. Each server needs its own directory for the list of its clients.
    #[arg(long, value_name = "DIRECTORY")]
    remember_clients: Option<PathBuf>,
    /// Keep the connections open for up to TIME after the server was stopped. The next one with this option and the same
    /// --remember-clients continues them, so their clients only pause. This does not work with TLS.
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "remember_clients")]
    keep_connections: Option<Duration>,
    /// Run 'PROGRAM freeze VOLUME...' and 'PROGRAM thaw VOLUME...' around scheduled snapshots and backups of volumes with the
    /// label freeze=required or freeze=try.
    #[arg(long, value_name = "PROGRAM", env = "TORUS_FREEZE_HOOK")]
    freeze_hook: Option<PathBuf>,
    /// How long freezing and the snapshot may take together.
    #[arg(
        long,
        value_name = "TIME",
        env = "TORUS_FREEZE_TIMEOUT",
        default_value = "10s",
        value_parser = freeze_timeout
    )]
    freeze_timeout: Duration,
}

impl Guests {
    /// Makes the server park its connections, if that is wanted, and returns those of the former one. The future passes them on.
    async fn parking(
        &self,
        limits: &mut ServerOptions,
    ) -> Result<(OptionFuture<impl Future + use<>>, Vec<Parked>), Failure> {
        let (Some(directory), Some(patience)) = (&self.remember_clients, self.keep_connections)
        else {
            return Ok((None.into(), Vec::new()));
        };
        if limits.tls.is_some() {
            tracing::warn!(
                "--keep-connections has no effect with TLS: clients must connect again after a restart"
            );
            return Ok((None.into(), Vec::new()));
        }
        let (parking, parked) = Parking::open(directory, patience).await.map_err(unusable)?;
        let (sender, connections) = mpsc::unbounded_channel();
        limits.parking = Some(sender);
        Ok((Some(parking.park(connections)).into(), parked))
    }
}

fn unusable(error: io::Error) -> Failure {
    Failure::from(error).context("cannot use the directory of --remember-clients")
}

/// The other volumes of a group wait for 30 s.
fn freeze_timeout(text: &str) -> Result<Duration, &'static str> {
    duration(text)
        .ok()
        .filter(|time| (1..=25).contains(&time.as_secs()))
        .ok_or("write a time from 1s to 25s")
}

/// Serves until the process is stopped. Volumes that are named stay open, and so locked, all the time.
pub fn run(
    addresses: Vec<String>,
    volumes: Vec<String>,
    sockets: Sockets,
    memory: Memory,
    connections_per_address: usize,
    guests: Guests,
) -> LocalBoxFuture<'static, Result<(), Failure>> {
    // An `async fn` would be compiled in the crate of its caller, which is optimised less, and the data path with it.
    Box::pin(serve(addresses, volumes, sockets, memory, connections_per_address, guests))
}

async fn serve(
    addresses: Vec<String>,
    volumes: Vec<String>,
    sockets: Sockets,
    memory: Memory,
    connections_per_address: usize,
    guests: Guests,
) -> Result<(), Failure> {
    let mut limits = ServerOptions {
        max_connections: 8 * connections_per_address,
        max_connections_per_address: connections_per_address,
        max_payload_bytes: memory::for_payloads(),
        tls: sockets.tls().await?,
        helpers: threads::for_clients(),
        ..ServerOptions::default()
    };
    let stop = interrupt::token()?;
    let announced_size = sockets.announce_size;
    let listeners = sockets.listen().await?;
    let connection = Connection::open(addresses).await?;
    let mut options = memory.options(connection.global.cluster)?;
    journal::remove_deleted(&connection.services, &options, Some(JOURNALS_INTERVAL));
    let view = connection.services.view.clone();
    options.snapshot_hook =
        Some(Arc::new(Freezer::new(guests.freeze_hook.clone(), guests.freeze_timeout, view)));
    let mut exports = VolumeExports::new(connection.services.clone(), &volumes, options);
    exports.announced_size = announced_size;
    exports.reconnects_on_grow = guests.reconnect_on_grow;
    exports.losses = Losses::new(guests.remember_clients.as_deref());
    let idle = guests.remember_clients.as_ref().map(|it| IdleClients::new(it, stop.clone()));
    let former = idle.as_ref().map(IdleClients::load).transpose().map_err(unusable)?;
    exports.idle = idle.clone();
    let exports = Arc::new(exports);
    let held = open_all(&exports, &volumes).await?;
    let clients = listeners.announce(&volumes).await?;
    // This is last: if the process fails to start, the connections wait for the next one.
    let (parking, parked) = guests.parking(&mut limits).await?;
    if let Some((idle, former)) = idle.as_ref().zip(former) {
        idle.resume(former, &parked, &exports);
    }
    let closing = async {
        let ((), _attendant) = tokio::join!(clients.serve(parked, exports, &stop, limits), parking);
        // The only client may have left.
        stop.cancel();
        if let Some(idle) = &idle {
            idle.close().await;
        }
        close_all(&held).await.map_err(Failure::from)
    };
    tokio::select! {
        result = closing => result,
        () = too_late(&stop) => Err(NotClosed.into()),
    }
}

/// Opens all of these volumes or none. A volume that was left open would be locked until its
/// session expires, so two processes that are started again and again could block each other for
/// ever.
async fn open_all(exports: &VolumeExports, volumes: &[String]) -> Result<Vec<Device>, OpenError> {
    let opened = join_all(volumes.iter().map(|name| exports.device(name))).await;
    let (mut held, mut failed) = (Vec::new(), None);
    for result in opened {
        match result {
            Ok(device) => held.push(device),
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    match failed {
        None => Ok(held),
        Some(error) => {
            // Nothing was written. The first error is the one to report.
            let _ = close_all(&held).await;
            Err(error)
        }
    }
}

async fn close_all(held: &[Device]) -> Result<(), Error> {
    let closing = stream::iter(held).map(Device::release);
    closing.buffer_unordered(CLOSING).collect::<Vec<_>>().await.into_iter().collect()
}

/// How long closing may take when the process is stopped.
const CLOSE: Duration = Duration::from_secs(60);

/// The peers or the metadata service do not answer.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot close all volumes: the cluster does not answer. Writes that were not flushed may be lost; the \
     volumes can be opened again in a few seconds"
)]
pub(crate) struct NotClosed;

pub(crate) async fn too_late(stop: &CancellationToken) {
    stop.cancelled().await;
    tokio::time::sleep(CLOSE).await;
}
