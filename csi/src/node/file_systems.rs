//! Makes, mounts and grows ext4 and XFS.

use std::fs;
use std::path::Path;

use tokio::process::Command;
use torus_client::Failure;
use torus_client::size::Bytes;
use torus_host::devices;

use super::mounts::{output_of, run};
use crate::FileSystem;

/// Both leave out a last group of blocks that is too small to be useful. In bytes.
const SLACK: u64 = 16 << 20;
/// These turn off the features that Linux 5.14 lacks (mkfs.xfs(8)). A version of mkfs.xfs that refuses one lacks that feature too.
const OLD_XFS: [[&str; 2]; 3] = [["-i", "nrext64=0"], ["-i", "exchange=0"], ["-n", "parent=0"]];

pub(super) async fn make(kind: FileSystem, device: &Path) -> Result<(), Failure> {
    // A former attempt may have left something. Pods do not run as root, so nothing is reserved for it.
    let (program, options) = match kind {
        FileSystem::Ext4 => ("mkfs.ext4", &["-q", "-F", "-m", "0"][..]),
        FileSystem::Xfs => ("mkfs.xfs", &["-q", "-f"][..]),
    };
    let mut command = Command::new(program);
    for option in OLD_XFS.into_iter().filter(|_| kind == FileSystem::Xfs) {
        if run(Command::new(program).args(["-N", "-f"]).args(option).arg(device)).await.is_ok() {
            command.args(option);
        }
    }
    run(command.args(options).arg(device)).await.map(drop)
}

/// Repairs an ext4 that has recorded an error, as a boot would. XFS needs nothing before it is mounted (fsck.xfs(8)).
pub(super) async fn check(kind: FileSystem, device: &Path) -> Result<(), Failure> {
    // With other data, e2fsck might find the remains of a former file system.
    if kind != FileSystem::Ext4
        || run(Command::new("dumpe2fs").arg("-h").arg(device)).await.is_err()
    {
        return Ok(());
    }
    let output = output_of(Command::new("e2fsck").arg("-p").arg(device)).await?;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        .split_whitespace()
        .take(80)
        .collect::<Vec<_>>()
        .join(" ");
    // See "Exit code" in e2fsck(8).
    match output.status.code() {
        Some(0) => {}
        Some(1..=3) => tracing::warn!(device = %device.display(), said, "repaired the file system"),
        _ => {
            return Err(Failure::failed(format!(
                "its file system cannot be repaired safely: {said}"
            )));
        }
    }
    Ok(())
}

pub(super) async fn mount(
    kind: FileSystem,
    device: &Path,
    path: &Path,
    flags: &[String],
) -> Result<(), Failure> {
    // A clone has the UUID of its source, and XFS mounts only one of them otherwise (xfs(5)).
    let own = (kind == FileSystem::Xfs).then_some("nouuid");
    let flags: Vec<_> =
        ["defaults"].into_iter().chain(own).chain(flags.iter().map(String::as_str)).collect();
    fs::create_dir_all(path)?;
    run(Command::new("mount")
        .args(["-t", kind.name(), "-o", &flags.join(",")])
        .arg(device)
        .arg(path))
    .await
    .map(drop)
}

/// Makes a mounted file system fill its device, and checks that it does.
pub(super) async fn grow(kind: FileSystem, device: &Path, path: &Path) -> Result<(), Failure> {
    let room = devices::size(device)?;
    if size(kind, device, path).await? + (1 << 20) > room {
        return Ok(());
    }
    match kind {
        FileSystem::Ext4 => run(Command::new("resize2fs").arg(device)).await?,
        FileSystem::Xfs => run(Command::new("xfs_growfs").arg("-d").arg(path)).await?,
    };
    match size(kind, device, path).await? {
        size if size + SLACK >= room => Ok(()),
        size => Err(Failure::failed(format!(
            "the file system has stayed at {} of {}",
            Bytes(size),
            Bytes(room)
        ))),
    }
}

/// In bytes, with all that the file system needs for itself.
async fn size(kind: FileSystem, device: &Path, path: &Path) -> Result<u64, Failure> {
    let text = match kind {
        FileSystem::Ext4 => run(Command::new("dumpe2fs").arg("-h").arg(device)).await?,
        FileSystem::Xfs => run(Command::new("xfs_growfs").arg("-n").arg(path)).await?,
    };
    size_in(kind, &text).ok_or_else(|| {
        Failure::failed(format!("cannot find the size of the file system in: {text}"))
    })
}

fn size_in(kind: FileSystem, text: &str) -> Option<u64> {
    let (text, count, size) = match kind {
        FileSystem::Ext4 => (text, "\nBlock count:", "\nBlock size:"),
        FileSystem::Xfs => (text.split_once("\ndata")?.1, " blocks=", " bsize="),
    };
    let after = |key| {
        text.split_once(key)?
            .1
            .trim_start()
            .split(|it: char| !it.is_ascii_digit())
            .next()?
            .parse::<u64>()
            .ok()
    };
    after(count)?.checked_mul(after(size)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_found_among_similar_numbers() {
        let ext4 =
            "Inode count: 16\nBlock count:    100\nReserved block count: 5\nBlock size:  1024\n";
        assert_eq!(size_in(FileSystem::Ext4, ext4), Some(102_400));
        let xfs = "meta-data=/dev/x isize=512 agsize=9 blks\ndata     =   bsize=4096   blocks=80, \
                   imaxpct=25\nlog =internal bsize=512 blocks=7\n";
        assert_eq!(size_in(FileSystem::Xfs, xfs), Some(327_680));
        assert_eq!(size_in(FileSystem::Xfs, ext4), None);
    }
}
