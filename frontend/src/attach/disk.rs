//! The connections between a device of the kernel and its volume.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use nix::sys::socket::{Shutdown, shutdown};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use torus_base::poll_while;
use torus_client::Failure;
use torus_client::name::Source;
use torus_nbd::kernel::{self, AttachOptions, Device, KernelError};
use torus_nbd::{Export, ExportInfo, Progress, Scratch, Server, ServerOptions, Siblings};

use super::choice::backend;
use super::{Options, WhenFull};
use crate::export::VolumeExport;
use crate::exports::info_of;

/// Limit for the payloads of requests in flight, in bytes.
const PAYLOADS: u64 = 2 << 20;
/// Limit for the writes to a snapshot, in bytes.
pub(crate) const SCRATCH: usize = 1 << 30;
/// How long the kernel may take to notice that a connection was lost.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);
/// How often the size of the volume is checked, and whether requests wait.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for a moment without requests before the device is left.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
const IDLE_INTERVAL: Duration = Duration::from_millis(1);

/// The device waits, but the volume has changed.
#[derive(Debug, thiserror::Error)]
#[error(
    "another client has opened {name} since {} lost its process, or --scratch was used, so what is mounted \
     from it is outdated: unmount it, run 'torusblk detach --force {name}', and attach it again",
    .device.display()
)]
pub(super) struct Outdated {
    pub(super) name: String,
    pub(super) device: PathBuf,
}

/// A volume that is served as a device.
pub(super) struct Disk {
    /// What the kernel knows the volume by.
    backend: String,
    options: Options,
    /// Keeps the volume open when all connections are lost.
    volume: torus_device::Device,
    scratch: Option<Scratch>,
    /// The servers of the connections. Each returns whether the kernel has disconnected.
    serving: JoinSet<bool>,
    /// Their sockets.
    sockets: Vec<Weak<OwnedFd>>,
    siblings: Siblings,
    progress: Progress,
    /// The device does not have the size of the volume yet, because requests wait.
    is_resize_due: bool,
}

impl Disk {
    /// `attached_as` is the name that the volume had when its device was attached.
    pub(super) fn new(
        options: Options,
        attached_as: &Source,
        volume: torus_device::Device,
    ) -> Self {
        let backend = backend(attached_as);
        Self {
            scratch: options.scratch.then(|| Scratch::new(SCRATCH)),
            backend,
            options,
            volume,
            serving: JoinSet::new(),
            sockets: Vec::new(),
            siblings: Siblings::default(),
            progress: Progress::default(),
            is_resize_due: false,
        }
    }

    pub(super) fn is_read_only(&self) -> bool {
        (self.volume.taken_ms().is_some() && !self.options.scratch) || self.options.read_only
    }

    fn info(&self) -> ExportInfo {
        ExportInfo { read_only: self.is_read_only(), ..info_of(&self.volume) }
    }

    /// Attaches a new device.
    pub(super) async fn attach(&mut self, index: Option<u32>) -> Result<Device, Failure> {
        // The servers are started first: the kernel may read the partition table while it attaches.
        let mut sockets = Vec::new();
        for _ in 0..self.options.connections {
            sockets.push(self.connect().await?);
        }
        let options = AttachOptions {
            index,
            sector_size: self.options.sector_size,
            patience: self.options.time_limit(),
            // A udev rule makes /dev/torus/NAME of it.
            backend: Some(self.backend.clone()),
        };
        let info = self.info();
        Ok(kernel::attach(options, &info, sockets).await?)
    }

    /// Serves a device whose process is gone.
    pub(super) async fn take_over(&mut self, device: &Device) -> Result<(), Failure> {
        for _ in 0..device.connections()? {
            self.reconnect(device).await?;
        }
        Ok(())
    }

    /// Starts a server and returns the other end of its connection.
    async fn connect(&mut self) -> Result<OwnedFd, Failure> {
        let mut device = self.volume.share().await;
        device.count_as_connection();
        device.waits_when_full = self.options.when_full == WhenFull::Wait;
        // The size may change while the device is attached. The kernel checks requests against the size of the
        // device, and the volume checks them against its own.
        let info = ExportInfo { size: u64::MAX, ..self.info() };
        let export = VolumeExport::new(device, info);
        let export: Arc<dyn Export> = match &self.scratch {
            Some(scratch) => Arc::new(scratch.over(export)),
            None => Arc::new(export),
        };
        let (ours, theirs) = kernel::connection()?;
        let socket = Arc::new(ours.as_fd().try_clone_to_owned()?);
        self.sockets.retain(|socket| socket.strong_count() > 0);
        self.sockets.push(Arc::downgrade(&socket));
        let (siblings, progress) = (self.siblings.clone(), self.progress.clone());
        let limits = ServerOptions {
            max_payload_bytes: PAYLOADS,
            helpers: crate::threads::for_clients(),
            ..ServerOptions::default()
        };
        self.serving.spawn(async move {
            let never = CancellationToken::new();
            let ended = Server::serve_stream(ours, export, siblings, progress, never, limits).await;
            drop(socket);
            ended
        });
        Ok(theirs)
    }

    async fn reconnect(&mut self, device: &Device) -> Result<(), Failure> {
        let socket = self.connect().await?;
        Ok(kernel::reconnect(device, &self.backend, self.options.time_limit(), socket).await?)
    }

    /// Serves the device until it is detached.
    pub(super) async fn serve(&mut self, device: &Device) -> Result<(), Failure> {
        let mut ticks = interval(CHECK_INTERVAL);
        loop {
            tokio::select! {
                Some(disconnected) = self.serving.join_next() => {
                    if disconnected? {
                        return Ok(());
                    }
                    // The kernel gave up the connection, or had not yet noticed that it lost the one before.
                    sleep(RECONNECT_DELAY).await;
                    match self.reconnect(device).await {
                        Err(failure) if is_detached(&failure) => return Ok(()),
                        result => result?,
                    }
                }
                _ = ticks.tick() => {
                    if self.options.end_when_lost && self.volume.is_lost() {
                        let (name, device) = (self.options.volume.to_string(), device.path.clone());
                        return Err(Outdated { name, device }.into());
                    }
                    let waits = self.progress.check();
                    self.follow_size(device, waits).await?;
                }
            }
        }
    }

    /// Gives the device the size of the volume, but not while requests wait for long: the kernel would wait for them too, and
    /// answer nobody meanwhile.
    async fn follow_size(&mut self, device: &Device, requests_wait: bool) -> Result<(), Failure> {
        let size = self.volume.size();
        if size / 512 == device.size()? / 512 {
            return Ok(());
        }
        if requests_wait {
            if !std::mem::replace(&mut self.is_resize_due, true) {
                tracing::warn!(size, "I/O waits; the device gets its new size when I/O resumes");
            }
            return Ok(());
        }
        self.is_resize_due = false;
        match kernel::resize(device, &self.backend, size).await {
            Ok(()) => tracing::info!(size, "the device has the volume's new size"),
            Err(error) => tracing::warn!(size, %error, "cannot resize the device"),
        }
        Ok(())
    }

    /// Leaves the device to the next process.
    pub(super) async fn leave(&mut self, device: &Device) {
        // The kernel sends requests again that have no reply, but not at once. Most programs wait for one
        // request before they make the next, so there is soon a moment without any.
        let idle = async {
            poll_while(IDLE_INTERVAL, || matches!(device.is_idle(), Ok(false))).await;
        };
        // Under full load there is none.
        let _ = timeout(IDLE_TIMEOUT, idle).await;
        self.stop_receiving();
    }

    /// From now on, the kernel keeps its requests for the next connection. Those that it has sent are still received and
    /// answered, unless it has another one to send: then it gives up the connection (`nbd_send_cmd`).
    fn stop_receiving(&self) {
        self.siblings.part();
        for socket in self.sockets.iter().filter_map(Weak::upgrade) {
            // It fails only if the kernel has closed the connection.
            let _ = shutdown(socket.as_raw_fd(), Shutdown::Read);
        }
    }

    /// Ends all connections and closes the volume.
    pub(super) async fn close(&mut self) -> Result<(), Failure> {
        self.stop_receiving();
        while let Some(ended) = self.serving.join_next().await {
            ended?;
        }
        Ok(self.volume.release().await?)
    }
}

fn is_detached(failure: &Failure) -> bool {
    matches!(failure.cause(), Some(KernelError::NoDevice { .. }))
}
