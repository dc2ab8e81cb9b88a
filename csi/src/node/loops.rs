//! Disks without the kernel's NBD driver: nbdfuse shows the volume as a file, and a loop device shows that as a disk.
//!
//! nbdfuse asks for the size only once. So its file is as large as a volume can be, and the loop device has a limit.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use tokio::process::Command;
use torus_client::Failure;

use super::mounts::{self, run};
use super::notes::{Folder, remove};

/// `struct loop_info64` of Linux, `include/uapi/linux/loop.h`, in words of eight bytes.
type LoopInfo = [u64; 29];
const SIZE_LIMIT: usize = 4;
nix::ioctl_write_ptr_bad!(set_status, 0x4c04, LoopInfo);
nix::ioctl_read_bad!(get_status, 0x4c05, LoopInfo);

fn mount_point(folder: &Folder) -> PathBuf {
    folder.0.join("fuse")
}

fn file(folder: &Folder) -> PathBuf {
    mount_point(folder).join("disk")
}

/// nbdfuse writes this when it serves its file (nbdfuse(1), `--pidfile`).
fn pid_file(folder: &Folder) -> PathBuf {
    folder.0.join("nbdfuse.pid")
}

/// The command that starts nbdfuse and its server. The arguments of `server` follow.
pub(super) fn nbdfuse(folder: &Folder, server: &Path) -> Result<Command, Failure> {
    remove(&pid_file(folder))?;
    fs::create_dir_all(mount_point(folder))?;
    let mut command = Command::new("nbdfuse");
    command.args(["--connections", "1", "--pidfile"]).arg(pid_file(folder)).arg(file(folder));
    command.arg("--socket-activation").arg(server);
    Ok(command)
}

/// `None` until nbdfuse is ready.
pub(super) async fn attach(
    folder: &Folder,
    size: u64,
    is_read_only: bool,
) -> Result<Option<PathBuf>, Failure> {
    if !pid_file(folder).exists() {
        return Ok(None);
    }
    if let Some(device) = find(folder)? {
        return Ok(Some(device));
    }
    let mut command = Command::new("losetup");
    command.args(["--find", "--show", "--direct-io=on", "--sizelimit", &size.to_string()]);
    Ok(Some(
        run(command.args(is_read_only.then_some("--read-only")).arg(file(folder)))
            .await?
            .trim()
            .into(),
    ))
}

fn find(folder: &Folder) -> Result<Option<PathBuf>, Failure> {
    let mut loops = torus_host::loops::attached(Path::new("/sys/block"))?.into_iter();
    Ok(loops.find(|it| Path::new(&it.file) == file(folder)).map(|it| it.device))
}

pub(super) fn resize(device: &Path, size: u64) -> Result<(), Failure> {
    let (file, mut info) = (File::open(device)?, LoopInfo::default());
    // SAFETY: both calls use only `info`, which is as large as the kernel's structure.
    unsafe {
        get_status(file.as_raw_fd(), &raw mut info)?;
        info[SIZE_LIMIT] = size;
        set_status(file.as_raw_fd(), &raw const info)?;
    }
    Ok(())
}

/// Does what is possible now, and returns whether that was all. The kernel lets go of the file a little later.
pub(super) async fn detach(folder: &Folder) -> Result<bool, Failure> {
    match find(folder)? {
        Some(device) => {
            run(Command::new("losetup").arg("--detach").arg(device)).await.map(|_| false)
        }
        None => mounts::unmount(&mount_point(folder)).await.map(|()| true),
    }
}
