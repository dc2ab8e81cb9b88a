//! The disks of a node. Each has a process of its own, with the credentials for its volume, that runs `torusblk`'s code.
//!
//! These processes [outlive](super::host) the driver where they can. If one ends, the kernel keeps its device and lets I/O wait, and
//! the journal in `/dev/shm` keeps what was acknowledged. So the driver only has to start it again.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures::future::join_all;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use parking_lot::{Mutex, MutexGuard};
use tokio::process::{Child, Command};
use tokio::time::sleep;
use tonic::Status;
use torus_client::cluster::wait_for;
use torus_client::name::Source;
use torus_client::{Code, Failure};
use torus_frontend::attach;

use super::notes::{Disk, Ending, Folder};
use super::{Attach, Node, host, loops, shutdown};
use crate::SIZE_MAX;

/// How often to look for disks without a process.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often to look whether a new disk is there.
const START_INTERVAL: Duration = Duration::from_millis(20);
/// How long a process may take to close its volume.
const END_TIMEOUT: Duration = Duration::from_secs(70);

/// The processes that this one has started.
#[derive(Default)]
pub(super) struct Processes(Mutex<BTreeMap<Folder, Child>>);

impl Processes {
    fn running(&self) -> MutexGuard<'_, BTreeMap<Folder, Child>> {
        let mut all = self.0.lock();
        all.retain(|_, child| matches!(child.try_wait(), Ok(None)));
        all
    }
}

/// The main function of such a process, in which `torusblk` runs that program. It tells the driver why it has ended.
pub fn serve_disk<T>(
    folder: &Path,
    torusblk: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let folder = Folder(folder.to_owned());
    let running = File::create(folder.lock())?;
    running.lock()?;
    // Only nbdfuse passes a socket. Without nbdfuse, nobody could end this process.
    if std::env::var_os("LISTEN_FDS").is_some() {
        set_pdeathsig(Signal::SIGTERM)?;
    }
    let watched = folder.clone();
    std::thread::Builder::new()
        .name("shutdown".to_owned())
        .spawn(move || shutdown::await_request(&watched))?;
    torusblk().inspect_err(|failure| {
        let ending = Ending { error: failure.line(), is_outdated: attach::is_outdated(failure) };
        // The log has the error in any case.
        let _ = folder.write(&ending);
    })
}

impl Node {
    /// The device of a volume or a snapshot of this size. It is attached unless it is there.
    pub(super) async fn attach(
        &self,
        folder: &Folder,
        source: String,
        size: u64,
        is_shared: bool,
    ) -> Result<PathBuf, Status> {
        let _guard = self.disks.lock(folder).await;
        let mut disk = match folder.read()? {
            Some(Disk { lost: Some(why), .. }) => return Err(Status::failed_precondition(why)),
            Some(Disk { device: Some(device), .. }) => return Ok(device),
            Some(disk) => disk,
            // The kernel knows a disk only by the name of its volume, which another cluster may have too.
            None if self.options.attach == Attach::Nbd
                && attach::device_of(&source.parse().map_err(Failure::from)?)?.is_some() =>
            {
                return Err(Status::failed_precondition(format!(
                    "another driver or torusblk has a disk named {source} on this node; detach \
                     that, or rename the volume"
                )));
            }
            None => {
                Disk { source, attach: self.options.attach, is_shared, device: None, lost: None }
            }
        };
        folder.write(&disk)?;
        if !self.is_served(folder) {
            self.start(folder, &disk)?;
        }
        let device = loop {
            let is_served = self.is_served(folder);
            let device = match disk.attach {
                Attach::Nbd => attach::device_of(&name(&disk)?)?
                    .filter(|it| it.size().is_ok_and(|it| it > 0))
                    .map(|it| it.path),
                Attach::Fuse => {
                    loops::attach(folder, size, matches!(name(&disk)?, Source::Snapshot(_))).await?
                }
            };
            match device {
                Some(device) => break device,
                None if is_served => sleep(START_INTERVAL).await,
                None => {
                    let why = folder
                        .read::<Ending>()?
                        .map_or("its process has died".to_owned(), |it| it.error);
                    return Err(Status::failed_precondition(format!(
                        "cannot attach {}: {why}",
                        disk.source
                    )));
                }
            }
        };
        disk.device = Some(device.clone());
        folder.write(&disk)?;
        tracing::info!(volume = disk.source, device = %device.display(), "attached");
        Ok(device)
    }

    /// Returns when another node can open the volume. Fails if the device is in use.
    pub(super) async fn detach(&self, folder: &Folder) -> Result<(), Failure> {
        let _guard = self.disks.lock(folder).await;
        let Some(disk) = folder.read::<Disk>()? else { return Ok(()) };
        let has_ended = async || {
            match disk.attach {
                Attach::Nbd
                    if attach::device_of(&name(&disk)?)?.is_some() && disk.lost.is_none() =>
                {
                    if !drop_if_outdated(folder, &disk).await? {
                        // Without a process, the writes in the journal would not reach the peers.
                        if !self.is_served(folder) {
                            let why = format!("{} waits for its process", disk.source);
                            return Err(Failure::failed(why));
                        }
                        attach::detach(&disk.source, false).await?;
                    }
                }
                Attach::Nbd => {}
                Attach::Fuse if !loops::detach(folder).await? => return Ok(None),
                Attach::Fuse => {}
            }
            Ok((!self.is_served(folder)).then_some(()))
        };
        let late = || {
            Failure::new(Code::TimedOut, format!("{} is not closed yet", disk.source))
                .with_hint("see 'torusctl status'")
        };
        wait_for(END_TIMEOUT, has_ended).await?.ok_or_else(late)?;
        folder.relay_log();
        tracing::info!(volume = disk.source, "detached");
        folder.remove::<Disk>()
    }

    /// Starts the process of each disk that has none: after a restart of the driver, and when one has died.
    pub(crate) async fn look_after_disks(&self) {
        loop {
            let check = async |folder: Folder| {
                folder.relay_log();
                let Some(_guard) = self.disks.try_lock(&folder) else { return };
                if let Err(status) = self.revive(&folder).await {
                    tracing::error!(volume = %folder, error = status.message(), "cannot serve the disk again");
                }
                self.update_labels(&folder).await;
            };
            match Folder::all(&self.options.notes) {
                Ok(folders) => _ = join_all(folders.into_iter().map(check)).await,
                Err(failure) => tracing::error!(error = failure.line(), "cannot read the notes"),
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn revive(&self, folder: &Folder) -> Result<(), Status> {
        let Some(disk) = folder.read::<Disk>()?.filter(|it| it.lost.is_none()) else {
            return Ok(());
        };
        if self.is_served(folder) {
            return Ok(());
        }
        let is_there = disk.attach == Attach::Nbd && attach::device_of(&name(&disk)?)?.is_some();
        // The call that attaches it says why that has failed.
        if disk.device.is_none() && !is_there {
            return Ok(());
        }
        let why = if !is_there {
            "its disk has ended"
        } else if drop_if_outdated(folder, &disk).await? {
            "it was taken from the node"
        } else {
            tracing::warn!(volume = disk.source, "the disk has no process; starting one");
            self.meta(folder).await?;
            return Ok(self.start(folder, &disk)?);
        };
        let why = format!(
            "volume {} can no longer be used on this node, because {why}; its pods here must be restarted",
            disk.source
        );
        tracing::error!("{why}");
        Ok(folder.write(&Disk { lost: Some(why), ..disk })?)
    }

    pub(super) fn is_served(&self, folder: &Folder) -> bool {
        // Processes outlive a driver that runs in no container.
        let is_locked =
            || File::open(folder.lock()).is_ok_and(|file| file.try_lock_shared().is_err());
        self.processes.running().contains_key(folder) || is_locked()
    }

    fn start(&self, folder: &Folder, disk: &Disk) -> Result<(), Failure> {
        folder.remove::<Ending>()?;
        let program = std::env::current_exe()?;
        let mut command = match disk.attach {
            Attach::Nbd => Command::new(program),
            Attach::Fuse => loops::nbdfuse(folder, &program)?,
        };
        let addresses: Vec<_> = self.cluster.addresses.iter().map(ToString::to_string).collect();
        command.arg("disk").arg(&folder.0).args(["--cluster", &addresses.join(",")]);
        if folder.credentials().exists() {
            command.arg("--credentials").arg(folder.credentials());
        }
        if folder.key().exists() {
            command.arg("--key-file").arg(folder.key());
        }
        command
            .args(torus_dial::is_plain().then_some("--insecure"))
            .args(disk.is_shared.then_some("--shared"));
        match disk.attach {
            Attach::Nbd => {
                command.args(["nbd", "--end-when-lost", &disk.source]).args(&disk.device)
            }
            Attach::Fuse => command.args([
                "nbdserve",
                &disk.source,
                "--cache",
                "1MiB",
                "--announce-size",
                &SIZE_MAX.to_string(),
            ]),
        };
        host::outlive(&mut command)?;
        // Ctrl-C for the driver is not for its disks.
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(folder.log()?)
            .process_group(0)
            .spawn();
        let program = command.as_std().get_program().display();
        let child =
            child.map_err(|error| Failure::failed(format!("cannot start {program}: {error}")))?;
        self.processes.running().insert(folder.clone(), child);
        Ok(())
    }
}

/// Detaches a disk by force if it was taken from this node, and returns whether it was. Its writes will never reach the
/// peers, and its pods could not even be stopped while their I/O waits.
async fn drop_if_outdated(folder: &Folder, disk: &Disk) -> Result<bool, Failure> {
    let is_outdated = folder.read::<Ending>()?.is_some_and(|it| it.is_outdated);
    if is_outdated {
        attach::detach(&disk.source, true).await?;
    }
    Ok(is_outdated)
}

fn name(disk: &Disk) -> Result<Source, Failure> {
    Ok(disk.source.parse()?)
}
