//! Serves snapshots or seconds to one command, which may write to them. Its writes stay in memory, and are then dropped.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::name::SnapshotName;
use torus_device::{Device, Devices};
use torus_nbd::kernel::{self, AttachOptions};
use torus_nbd::{
    Export, ExportError, ExportInfo, Exports, Listener, OpenError, Scratch, Server, ServerOptions,
};
use torus_volume::{Options, Services};

use crate::attach::{SCRATCH, load_driver};
use crate::export::VolumeExport;
use crate::exports::info_of;

/// How long the I/O of a device waits if this process is killed.
const PATIENCE: Duration = Duration::from_secs(1);

/// Throw-away views of volumes.
pub struct Trial {
    /// The NBD URI or the device of each view.
    pub addresses: Vec<String>,
    views: Views,
    devices: Vec<kernel::Device>,
    servers: JoinSet<()>,
    stop: CancellationToken,
}

/// Each has the name of its volume.
#[derive(Clone, Default)]
struct Views(Vec<(String, Arc<Device>, Scratch)>);

impl Trial {
    /// Serves them on a Unix socket, or without one as disks of this host.
    pub async fn begin(
        services: &Services,
        options: Options,
        names: &[SnapshotName],
        socket: Option<&Path>,
    ) -> Result<Self, Failure> {
        let (addresses, views, devices, servers, stop) = Default::default();
        let mut trial = Self { addresses, views, devices, servers, stop };
        match Box::pin(trial.serve(Devices::new(services.clone(), options), names, socket)).await {
            Ok(()) => Ok(trial),
            Err(failure) => {
                // The first error is the one to report.
                let _ = trial.end().await;
                Err(failure)
            }
        }
    }

    async fn serve(
        &mut self,
        devices: Devices,
        names: &[SnapshotName],
        socket: Option<&Path>,
    ) -> Result<(), Failure> {
        for name in names {
            let device = Arc::new(devices.open(&name.to_string()).await?);
            self.views.0.push((name.volume.clone(), device, Scratch::new(SCRATCH)));
        }
        let limits = ServerOptions::default();
        if let Some(path) = socket {
            let (listener, views) = (Listener::unix(path).await?, Arc::new(self.views.clone()));
            self.servers.spawn(Server::serve(listener, views, self.stop.clone(), limits));
            self.addresses.extend(
                names
                    .iter()
                    .map(|it| format!("nbd+unix:///{}?socket={}", it.volume, path.display())),
            );
            return Ok(());
        }
        load_driver().await;
        for name in names {
            let export = self.views.open(&name.volume, &[]).await?;
            let (info, (ours, theirs)) = (export.info(), kernel::connection()?);
            let served = Server::serve_stream(
                ours,
                export,
                Default::default(),
                Default::default(),
                self.stop.clone(),
                limits.clone(),
            );
            self.servers.spawn(async move { _ = served.await });
            let options = AttachOptions { patience: Some(PATIENCE), ..AttachOptions::default() };
            let device = kernel::attach(options, &info, vec![theirs]).await?;
            self.addresses.push(device.path.display().to_string());
            self.devices.push(device);
        }
        Ok(())
    }

    /// Drops the views. Fails if the command has left a device mounted.
    pub async fn end(self) -> Result<(), Failure> {
        let mut result = Ok(());
        for device in &self.devices {
            if let Err(error) = kernel::detach(device, false).await {
                result =
                    Err(Failure::from(error).with_hint("the command must unmount what it mounts"));
                kernel::detach(device, true).await?;
            }
        }
        self.stop.cancel();
        self.servers.join_all().await;
        for (_, device, _) in &self.views.0 {
            device.release().await?;
        }
        result
    }
}

#[async_trait]
impl Exports for Views {
    async fn list(&self) -> Result<Vec<String>, ExportError> {
        Ok(self.0.iter().map(|(name, ..)| name.clone()).collect())
    }

    async fn info(&self, name: &str) -> Result<ExportInfo, OpenError> {
        let export = self.open(name, &[]).await?;
        export.close().await;
        Ok(export.info())
    }

    async fn open(&self, name: &str, _: &[String]) -> Result<Arc<dyn Export>, OpenError> {
        let (_, device, scratch) =
            self.0.iter().find(|(it, ..)| it == name).ok_or(OpenError::Unknown)?;
        Ok(Arc::new(scratch.over(VolumeExport::new(device.share().await, info_of(device)))))
    }
}
