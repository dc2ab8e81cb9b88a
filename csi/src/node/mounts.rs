//! Mounts, by the programs `mount` and `umount`, which know the options of all file systems.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::{Output, Stdio};

use tokio::process::Command;
use tonic::Status;
use torus_client::Failure;

use super::host;

/// Runs a program.
pub(super) async fn output_of(command: &mut Command) -> Result<Output, Failure> {
    let output = command.env("LC_ALL", "C").stdin(Stdio::null()).output().await;
    output.map_err(|error| {
        Failure::failed(format!(
            "cannot start {}: {error}",
            command.as_std().get_program().display()
        ))
    })
}

/// Runs a program that must succeed, and returns what it prints.
pub(super) async fn run(command: &mut Command) -> Result<String, Failure> {
    let output = output_of(command).await?;
    let program = command.as_std().get_program().display();
    if !output.status.success() {
        // mkfs.xfs adds its whole usage.
        let error = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<_> =
            error.lines().take_while(|line| !line.starts_with("Usage")).map(str::trim).collect();
        return Err(Failure::failed(format!(
            "{program} has failed ({}): {}",
            output.status,
            lines.join(" ")
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Whether something is mounted at this very path. The path itself is not touched: its disk may hang.
pub(super) fn is_mounted(path: &Path) -> Result<bool, Failure> {
    let real = path.parent().and_then(|it| it.canonicalize().ok()).zip(path.file_name());
    let Some(real) = real.map(|(folder, name)| folder.join(name)) else { return Ok(false) };
    Ok(torus_host::mounts::read()?.iter().any(|mount| mount.point == real))
}

/// Shows a folder or a device at `path` too.
pub(super) async fn bind(source: &Path, path: &Path, is_read_only: bool) -> Result<(), Failure> {
    if !is_mounted(path)? {
        let created = match source.is_dir() {
            true => fs::create_dir_all(path),
            false => fs::File::options().create(true).append(true).open(path).map(drop),
        };
        created.map_err(|error| {
            Failure::failed(format!("cannot create {}: {error}", path.display()))
        })?;
        run(Command::new("mount").arg("--bind").arg(source).arg(path)).await?;
    }
    // That is a second system call in any case (mount(8), "Bind mount operation"), so it may be missing after a crash.
    if is_read_only {
        run(Command::new("mount").args(["-o", "remount,bind,ro"]).arg(path)).await?;
    }
    Ok(())
}

pub(super) async fn unmount(path: &Path) -> Result<(), Failure> {
    while is_mounted(path)? {
        let mut command = Command::new("umount");
        // It cannot be killed while it waits for the disk, and would keep the container from ending.
        host::outlive(&mut command)?;
        run(command.arg(path)).await?;
    }
    Ok(())
}

/// Also ends the copies of the mount that other containers got at their start. Linux does that when the folder is removed
/// (mount_namespaces(7), "Restrictions on mount namespaces").
pub(super) async fn unmount_everywhere(path: &Path) -> Result<(), Failure> {
    unmount(path).await?;
    // It stays if it has files.
    if fs::remove_dir(path).is_ok() {
        fs::DirBuilder::new().mode(0o750).create(path)?;
    }
    Ok(())
}

/// kubelet creates these folders before it calls. A mount in one that only this container has would not reach the pod, which would
/// write to the disk of its node.
pub(super) fn check_shared(folder: &Path) -> Result<(), Status> {
    if is_mounted(folder)? || folder.is_dir() {
        return Ok(());
    }
    let is_own = |it: &&Path| it.ends_with("plugins/kubernetes.io") || it.ends_with("pods");
    let own = folder
        .ancestors()
        .find(is_own)
        .and_then(|it| it.ancestors().nth(if it.ends_with("pods") { 1 } else { 2 }));
    Err(Status::failed_precondition(format!(
        "the driver cannot see kubelet's folder {}: set node.kubeletDir in the chart to {}",
        folder.display(),
        own.map_or("kubelet's --root-dir".to_owned(), |it| it.display().to_string())
    )))
}
