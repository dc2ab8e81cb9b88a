//! Ends the disks in order when their host shuts down without a drain.
//!
//! systemd leaves the containers of containerd running until the network is gone, so their file systems could never write what they have cached. A
//! unit that is stopped before the network asks the process of each disk to end, by a file in its folder. That needs no driver.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, raise};
use tokio::process::Command;
use torus_client::Failure;
use torus_frontend::attach;

use super::mounts::{is_mounted, run};
use super::notes::{Disk, Folder, Staged};
use super::{Attach, Node};
use crate::Sharing;

/// How often the process of a disk looks for the request.
const INTERVAL: Duration = Duration::from_millis(500);
/// The files of the host, as its first process sees them.
const HOST: &str = "/proc/1/root";
const REQUEST: &str = "shutdown";

/// Its argument is the folder with the notes. Stopping the unit by hand must not end the disks.
const SCRIPT: &str = r#"systemctl list-jobs --no-legend shutdown.target | grep -q start || exit 0
for lock in "$1"/*/lock; do [ ! -e "$lock" ] || : >"${lock%/*}/shutdown"; done
for lock in "$1"/*/lock; do [ ! -e "$lock" ] || flock --shared "$lock" true; done
"#;

// `EXT4_IOC_SHUTDOWN` and `XFS_IOC_GOINGDOWN` of Linux. With the flags 0, the file system writes all that it has, and fails from then on.
nix::ioctl_read!(shut_down, b'X', 125, u32);

impl Node {
    /// Starts the unit, on a host with systemd (sd_booted(3)).
    pub(crate) async fn prepare_shutdown(&self) {
        if self.options.outlive
            && Path::new(HOST).join("run/systemd/system").exists()
            && let Err(failure) = start_unit(&self.options.notes).await
        {
            tracing::warn!(
                error = failure.line(),
                "a reboot without a drain will lose what pods have not synced"
            );
        }
    }
}

async fn start_unit(notes: &Path) -> Result<(), Failure> {
    let on_host = async |words: &[&str]| {
        run(Command::new("nsenter").args(["--target", "1", "--mount", "--"]).args(words)).await
    };
    let unit = format!("{}-shutdown", notes.file_name().unwrap_or_default().display());
    fs::write(format!("{HOST}/run/{unit}.sh"), SCRIPT)?;
    if on_host(&["systemctl", "is-active", &unit]).await.is_err() {
        let stop = format!("--property=ExecStop=/bin/sh /run/{unit}.sh \"{}\"", notes.display());
        let after = "--property=After=network.target network-online.target torusd.service torus-disks.target";
        let about = "--description=Ends the Torus disks of pods at shutdown";
        on_host(&[
            "systemd-run",
            "--unit",
            &unit,
            about,
            "--remain-after-exit",
            "--property=TimeoutStopSec=5min",
            after,
            &stop,
            "/bin/true",
        ])
        .await?;
    }
    Ok(())
}

/// Runs in the process of a disk, on a thread of its own.
#[expect(clippy::disallowed_methods, reason = "the thread does nothing else")]
pub(super) fn await_request(folder: &Folder) {
    while !folder.0.join(REQUEST).exists() {
        std::thread::sleep(INTERVAL);
    }
    if let Err(failure) = end_disk(folder) {
        tracing::error!(error = failure.line(), "cannot end the disk for the shutdown");
    }
}

fn end_disk(folder: &Folder) -> Result<(), Failure> {
    let (Some(staged), Some(disk)) = (folder.read::<Staged>()?, folder.read::<Disk>()?) else {
        return Ok(());
    };
    fs::remove_file(folder.0.join(REQUEST))?;
    let flush = || {
        match (&staged.usage.file_system, &disk.device) {
            _ if staged.usage.sharing == Sharing::ManyRead => {}
            (Some(_), _) if is_mounted(&staged.path)? => {
                let root = File::open(&staged.path)?;
                // SAFETY: the call only reads the flags.
                unsafe { shut_down(root.as_raw_fd(), &mut 0) }?;
            }
            (_, device) => device.iter().try_for_each(|it| File::open(it)?.sync_all())?,
        }
        Ok(())
    };
    let flushed = flush();
    let lost = Some(format!("volume {} was closed for the shutdown of this node", disk.source));
    folder.write(&Disk { lost, ..disk.clone() })?;
    match disk.attach {
        Attach::Nbd => tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(attach::detach(&disk.source, true))?,
        Attach::Fuse => raise(Signal::SIGTERM)?,
    }
    flushed
}
