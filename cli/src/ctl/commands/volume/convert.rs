//! Converts images of virtual machines with `qemu-img`: this process serves the new volume to it over a
//! unix socket, so that no temporary file is needed.

mod changes;
mod inspect;

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::process::Command;
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::transfer::import::{Converter, DiskFormat};
use torus_client::volumes::content::Tally;
use torus_client::volumes::opening::options;
use torus_frontend::exports::VolumeExports;
use torus_nbd::{Listener, Server, ServerOptions};

use self::inspect::{ConvertError, failed, inspect};

/// An image that has to be converted.
#[derive(Debug)]
pub(super) struct DiskImage {
    path: PathBuf,
    format: DiskFormat,
    size: u64,
}

impl Converter for DiskImage {
    async fn open(path: &Path, format: DiskFormat) -> Result<Self, Failure> {
        // qemu-img would take a relative path with a colon for a URL.
        let path = std::path::absolute(path).map_err(ConvertError::Run)?;
        Ok(Self { size: inspect(&path, format).await?, path, format })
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
