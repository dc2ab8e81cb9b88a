//! Gives a parked connection its volume again, or an export that refuses all requests if it cannot go on.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use torus_blockstore::VolumeId;
use torus_device::Device;
use torus_nbd::{Errno, Export, ExportError, ExportInfo, Extent, OpenError, ReadPiece};
use torus_volume::OpenError as VolumeError;

use super::VolumeExports;
use crate::losses::User;
use crate::token::Token;

impl VolumeExports {
    pub(super) async fn resume_export(
        &self,
        name: &str,
        contexts: &[String],
        token: &[u8],
    ) -> Result<Arc<dyn Export>, OpenError> {
        let token: Token = minicbor::decode(token).map_err(|_| OpenError::Unknown)?;
        let outdated = Arc::new(Outdated {
            token: token.outdated(),
            volume: VolumeId::new(token.volume).ok_or(OpenError::Unknown)?,
            user: User::new(self.losses.clone()),
        });
        let Some(position) = token.position() else { return Ok(outdated) };
        let opened = |device: &Device| self.losses.opened(device);
        let device = match self.devices.resume(name, position, opened).await {
            Ok(device) => device,
            Err(VolumeError::Outdated { .. }) => {
                tracing::error!(
                    volume = name,
                    "refusing the requests of a client: the volume was deleted, restored or used \
                     elsewhere; restart the client"
                );
                return Ok(outdated);
            }
            Err(error) => return Err(OpenError::Failed(Box::new(error))),
        };
        match self.export(device, contexts).await {
            Ok(mut export) => {
                export.info.size = token.size;
                Ok(Arc::new(export))
            }
            Err(VolumeError::NoSuchSnapshot { .. }) => Err(OpenError::Unknown),
            Err(error) => Err(OpenError::Failed(Box::new(error))),
        }
    }
}

/// Refuses all requests. If the connection were closed instead, QEMU would connect again and go on with what it has cached.
struct Outdated {
    token: Token,
    volume: VolumeId,
    user: User,
}

fn refusal<T>() -> Result<T, ExportError> {
    Err(Errno::ShuttingDown.into())
}

#[async_trait]
impl Export for Outdated {
    fn info(&self) -> ExportInfo {
        ExportInfo::new(self.token.size)
    }

    async fn read(&self, _: u64, _: u32) -> Result<Vec<ReadPiece>, ExportError> {
        refusal()
    }

    async fn write(&self, _: u64, _: Bytes, _: bool) -> Result<(), ExportError> {
        refusal()
    }

    async fn flush(&self) -> Result<(), ExportError> {
        refusal()
    }

    async fn trim(&self, _: u64, _: u64, _: bool) -> Result<(), ExportError> {
        refusal()
    }

    async fn write_zeroes(&self, _: u64, _: u64, _: bool, _: bool) -> Result<(), ExportError> {
        refusal()
    }

    async fn block_status(&self, _: &str, _: u64, _: u64) -> Result<Vec<Extent>, ExportError> {
        refusal()
    }

    fn connected_from(&self, process: u32) {
        self.user.identify(process);
        self.user.refuse(self.volume);
    }

    fn disconnected(&self) {
        self.user.disconnected();
    }

    fn park(&self) -> Option<Vec<u8>> {
        Some(self.token.to_bytes())
    }

    async fn close(&self) {
        self.user.end(self.volume);
    }
}
