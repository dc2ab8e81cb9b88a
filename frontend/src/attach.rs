//! `torusblk attach` and `torusblk nbd`: a volume as a disk of this host's kernel.
//!
//! The device outlives the process. If the process ends while the device is in use, I/O waits until the next
//! process takes the device over.

pub mod background;
mod choice;
mod claim;
mod disk;
pub mod list;
mod open;
pub mod protect;
mod shutdown;

use std::io::{IsTerminal, stdout};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use futures::future::LocalBoxFuture;
use sd_notify::NotifyState;
use tokio::process::Command;
use tokio::time::{Instant, timeout};
use torus_base::poll;
use torus_client::Failure;
use torus_client::clock::duration;
use torus_client::name::Source;
use torus_host::{interrupt, output};
use torus_nbd::kernel::{self, Device, KernelError};

use self::background::Ready;
use self::claim::Claim;
pub(crate) use self::disk::SCRATCH;
pub use self::open::is_outdated;
use self::open::{Opened, open};
use self::shutdown::Shutdown;
use crate::memory::Memory;
use crate::serve::{NotClosed, too_late};

/// How often a device in use is checked while the host shuts down.
const IN_USE_INTERVAL: Duration = Duration::from_millis(200);
/// How long systemd may take to say whether the host shuts down.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait until others have closed a device that was detached, to tell udev.
const CLOSED_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `detach` waits until the volume can be opened elsewhere.
const RELEASED_TIMEOUT: Duration = Duration::from_secs(60);

/// What to attach, and how.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// What to attach; snapshots and times like db@14:03:07 are read-only.
    #[arg(value_name = "VOLUME[@SNAPSHOT]")]
    volume: Source,
    /// The device to use, like /dev/nbd0 [default: any free one]
    device: Option<PathBuf>,
    /// Refuse writes.
    #[arg(short, long)]
    read_only: bool,
    /// Let a snapshot take up to 1GiB of writes in memory, so that a file system can replay its log. They are lost
    /// when the process ends.
    #[arg(long, conflicts_with = "read_only")]
    scratch: bool,
    /// Keep trying while the cluster does not answer or another client has the volume open.
    #[arg(short, long)]
    wait: bool,
    /// Let I/O fail if no process has served the device for this time [default: I/O waits]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    io_timeout: Option<u32>,
    /// What writes do while the cluster is full. File systems become read-only when a write fails.
    #[arg(long, value_name = "ACTION", default_value = "wait")]
    when_full: WhenFull,
    /// Sector size of a new device, in bytes: 512 or 4096. Partition tables and XFS depend on it.
    #[arg(long, value_name = "BYTES", default_value = "512", value_parser = sector_size)]
    sector_size: u32,
    /// Connections between the kernel and a new device. With more than one, the kernel repeats requests
    /// that take longer than 30 s.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 1,
        value_parser = clap::value_parser!(u16).range(1..=16)
    )]
    connections: u16,
    /// For torus-csi, which must learn that another client has had the volume. Otherwise all I/O fails then.
    #[arg(long, hide = true)]
    end_when_lost: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum WhenFull {
    /// Wait until there is space again
    Wait,
    /// Fail with an I/O error
    Fail,
}

impl Options {
    /// How long I/O waits for a process that serves the device.
    fn time_limit(&self) -> Option<Duration> {
        self.io_timeout.map(|seconds| Duration::from_secs(seconds.into()))
    }
}

fn seconds(text: &str) -> Result<u32, &'static str> {
    let seconds = u32::try_from(duration(text)?.as_secs()).ok();
    seconds.filter(|seconds| *seconds > 0).ok_or("write a time from 1s to 100years")
}

fn sector_size(text: &str) -> Result<u32, &'static str> {
    match text {
        "512" => Ok(512),
        "4096" => Ok(4096),
        _ => Err("write 512 or 4096"),
    }
}

/// Attaches a volume and serves it until it is detached or the process is stopped.
pub fn run(
    addresses: Vec<String>,
    options: Options,
    memory: Memory,
    background: Option<Ready>,
) -> LocalBoxFuture<'static, Result<(), Failure>> {
    // An `async fn` would be compiled in the crate of its caller, which is optimised less, and the data path with it.
    Box::pin(attach(addresses, options, memory, background))
}

async fn attach(
    addresses: Vec<String>,
    options: Options,
    memory: Memory,
    background: Option<Ready>,
) -> Result<(), Failure> {
    let stop = interrupt::token()?;
    let name = options.volume.to_string();
    if options.scratch && matches!(options.volume, Source::Volume(_)) {
        return Err(Failure::usage(format!("--scratch needs a snapshot: write {name}@SNAPSHOT")));
    }
    let index = options.device.as_deref().map(index_of).transpose()?;
    load_driver().await;
    let opened = tokio::select! {
        opened = open(&addresses, options, index, memory) => opened?,
        () = stop.cancelled() => return Ok(()),
    };
    let Opened { mut disk, waiting, _claim, _connection } = opened;
    let attached = match &waiting {
        Some(device) => disk.take_over(device).await.map(|()| device.clone()),
        None => disk.attach(index).await,
    };
    let device = match attached {
        Ok(device) => device,
        Err(failure) => {
            disk.close().await?;
            return Err(failure);
        }
    };
    match background {
        Some(ready) => ready.announce(&device.path)?,
        None if waiting.is_some() => {
            output::announce(&format!("Serving {name} as {} again.", device.path.display()));
        }
        None => output::announce(&attached_line(&name, &device.path, disk.is_read_only())),
    }
    sd_notify::notify(&[NotifyState::Ready])?;

    let is_detached = tokio::select! {
        served = disk.serve(&device) => served.map(|()| true)?,
        detached = async { stop.cancelled().await; detach_unless_in_use(&device).await } => detached?,
    };
    if !is_detached {
        let path = device.path.display();
        output::announce(&format!("{path} is in use. I/O waits until {name} is attached again."));
        disk.leave(&device).await;
    }
    tokio::select! {
        closed = disk.close() => closed?,
        () = too_late(&stop) => return Err(NotClosed.into()),
    }
    if is_detached {
        // Somebody may have the device open for ever.
        let _ = timeout(CLOSED_TIMEOUT, kernel::wait_until_detached(&device)).await;
    }
    Ok(())
}

/// Detaches the device when the process is stopped. Returns whether it did. While the host shuts down, waits
/// until nobody uses it: file systems write what they have cached.
async fn detach_unless_in_use(device: &Device) -> Result<bool, Failure> {
    let start = Instant::now();
    poll(IN_USE_INTERVAL, async || {
        match kernel::detach(device, false).await {
            Ok(()) => return Ok(Some(true)),
            Err(KernelError::InUse { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        match shutdown::state().await {
            Shutdown::No => return Ok(Some(false)),
            Shutdown::Running => unmount(device).await,
            Shutdown::Unknown if start.elapsed() > SYSTEMD_TIMEOUT => return Ok(Some(false)),
            Shutdown::Unknown => {}
        }
        Ok(None)
    })
    .await
}

/// Unmounts what systemd leaves to us.
async fn unmount(device: &Device) {
    for folder in list::mounts(device).unwrap_or_default() {
        if shutdown::is_unmounted_after_us(&folder).await {
            // It fails while programs that are about to end use the file system.
            let _ = Command::new("umount").arg(folder).output().await;
        }
    }
}

/// Loads the kernel's NBD driver. If that fails, attaching does, with an error that says what to do.
pub(crate) async fn load_driver() {
    if !Path::new("/sys/module/nbd").exists() {
        let _ = Command::new("modprobe").arg("nbd").status().await;
    }
}

/// What the user can do next.
fn attached_line(name: &str, device: &Path, read_only: bool) -> String {
    let device = device.display();
    let next = match read_only {
        true => format!("'mount -o ro {device} /mnt'"),
        false => {
            format!(
                "'mkfs.ext4 {device}' if the volume is new, then 'mount -o discard {device} /mnt'"
            )
        }
    };
    let line = format!("Attached {name} as {device}; Ctrl-C detaches it.");
    if stdout().is_terminal() { format!("{line}\nNext: {next}.") } else { line }
}

/// Detaches a device, whichever process serves it, and waits until the volume can be opened elsewhere.
pub async fn detach(target: &str, force: bool) -> Result<(), Failure> {
    let attached = Device::attached()?;
    let (device, source) = choice::find(&attached, target, |path| path.canonicalize().ok())?;
    kernel::detach(&device, force).await?;
    if let Some(source) = source {
        Claim::take(&source, RELEASED_TIMEOUT).await?;
    }
    if !force {
        kernel::wait_until_detached(&device).await?;
    }
    Ok(())
}

/// The device that was attached under this name.
pub fn device_of(name: &Source) -> Result<Option<Device>, Failure> {
    Ok(choice::existing(&Device::attached()?, name, None)?)
}

/// The path is not one of /dev/nbdN.
#[derive(Debug, thiserror::Error)]
#[error("{} is not an NBD device; write /dev/nbd0, or leave it out to use any free one", .0.display())]
struct NoDevice(PathBuf);

/// The device may be given by a link.
fn index_of(device: &Path) -> Result<u32, Failure> {
    let path = device.canonicalize().unwrap_or_else(|_| device.to_owned());
    Device::index_of(&path).ok_or_else(|| Failure::usage(NoDevice(device.to_owned())))
}
