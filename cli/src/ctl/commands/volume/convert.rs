//! Converts images of virtual machines with `qemu-img`: this process serves the new volume to it over a
//! unix socket, so that no temporary file is needed.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::Value;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::transfer::import::{Converter, DiskFormat};
use torus_client::volumes::content::Tally;
use torus_client::volumes::opening::options;
use torus_frontend::exports::VolumeExports;
use torus_nbd::{Listener, Server, ServerOptions};

/// Exit codes of `qemu-img check` for images that can be read: no errors, only unused space that is
/// marked as used, and formats that it cannot check.
const USABLE: [i32; 3] = [0, 3, 63];

/// Why an image was not converted.
#[derive(Debug, thiserror::Error)]
enum ConvertError {
    #[error(
        "{} is a {format} image, and importing it needs qemu-img: install it (Debian: apt install \
         qemu-utils), or use --format raw to import the file as it is", .path.display()
    )]
    NotInstalled { path: PathBuf, format: &'static str },
    #[error("{0} is damaged or incomplete: 'qemu-img check {0}' shows the errors", .path.display())]
    Damaged { path: PathBuf },
    #[error("cannot run qemu-img")]
    Run(#[source] io::Error),
    #[error("qemu-img failed: {0}")]
    Failed(String),
    #[error("qemu-img did not report the size of the image")]
    NoSize,
}

/// An image that has to be converted.
#[derive(Debug)]
pub(super) struct DiskImage {
    path: PathBuf,
    format: DiskFormat,
    size: u64,
}

impl Converter for DiskImage {
    /// Asks `qemu-img` for the size of the disk, and checks the image: the missing end of a file that was
    /// cut off would be read as zeroes.
    async fn open(path: &Path, format: DiskFormat) -> Result<Self, Failure> {
        // qemu-img would take a relative path with a colon for a URL.
        let path = std::path::absolute(path).map_err(ConvertError::Run)?;
        let run = async |arguments: [&str; 2]| {
            let mut command = Command::new("qemu-img");
            command.args(arguments).args(["-f", format.driver]).arg(&path).kill_on_drop(true);
            command.output().await.map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => {
                    ConvertError::NotInstalled { path: path.clone(), format: format.name }
                }
                _ => ConvertError::Run(error),
            })
        };
        let output = run(["info", "--output=json"]).await?;
        if !output.status.success() {
            return Err(failed(&output.stderr).into());
        }
        let checked = run(["check", "-q"]).await?.status.code();
        if !checked.is_some_and(|code| USABLE.contains(&code)) {
            return Err(ConvertError::Damaged { path }.into());
        }
        let info: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let size = info["virtual-size"].as_u64().ok_or(ConvertError::NoSize)?;
        Ok(Self { path, format, size })
    }

    fn size(&self) -> u64 {
        self.size
    }

    async fn copy(&self, cluster: &Cluster, volume: &str) -> Result<Tally, Failure> {
        let connection = cluster.connect_for_blocks().await?;
        let exports = VolumeExports::new(connection.services.clone(), &[], options());
        let exports = Arc::new(exports);
        let device = exports.devices.open(volume).await?;
        let folder = tempfile::tempdir()?;
        // The name of the folder may be too long for a socket (108 bytes, unix(7)), or invalid in a URL.
        let opened = File::open(folder.path())?;
        let socket = format!("/proc/self/fd/{}/socket", opened.as_raw_fd());
        let listener = Listener::unix(&socket).await?;
        let done = CancellationToken::new();
        let serving = Server::serve(listener, exports, done.clone(), ServerOptions::default());
        let converting = async {
            let _end = done.drop_guard();
            let mut command = Command::new("qemu-img");
            command.args(["convert", "-n", "-f", self.format.driver, "-O", "raw"]).arg(&self.path);
            command.arg(format!("nbd+unix:///{volume}?socket=socket")).current_dir(folder.path());
            command.kill_on_drop(true).output().await.map_err(ConvertError::Run)
        };
        let ((), converted) = tokio::join!(serving, converting);
        // Closing makes a checkpoint, so that all data is durable.
        let closed = device.release().await;
        let output = converted?;
        if !output.status.success() {
            return Err(failed(&output.stderr).into());
        }
        closed?;
        let head = cluster.volume(volume).await?.head;
        Ok(Tally(head.map_or(0, |head| head.used_bytes)))
    }
}

/// The error with the last line that `qemu-img` printed.
fn failed(stderr: &[u8]) -> ConvertError {
    let text = String::from_utf8_lossy(stderr);
    let line = text.lines().next_back().unwrap_or("it printed no message");
    ConvertError::Failed(line.trim_start_matches("qemu-img: ").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_qemu_img_are_reported() {
        let error = failed(b"qemu-img: warning\nqemu-img: Could not open 'x': Image is corrupt\n");
        assert_eq!(error.to_string(), "qemu-img failed: Could not open 'x': Image is corrupt");
    }
}
