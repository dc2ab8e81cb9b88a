//! Mounts, by the programs `mount` and `umount`, which know the options of all file systems.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;
use torus_client::Failure;

/// Runs a program, and returns what it prints.
pub(super) async fn run(command: &mut Command) -> Result<String, Failure> {
    let output = command.env("LC_ALL", "C").stdin(Stdio::null()).output().await;
    let program = command.as_std().get_program().display();
    let output =
        output.map_err(|error| Failure::failed(format!("cannot start {program}: {error}")))?;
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
        run(Command::new("umount").arg(path)).await?;
    }
    Ok(())
}
