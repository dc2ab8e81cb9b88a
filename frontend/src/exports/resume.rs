//! What a parked connection needs to find its volume again, and what it gets if it cannot go on.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use minicbor::{Decode, Encode};
use torus_blockstore::{Epoch, VolumeId};
use torus_device::{Device, Position, Tenure};
use torus_nbd::{Errno, Export, ExportError, ExportInfo, Extent, OpenError, ReadPiece};
use torus_volume::OpenError as VolumeError;

use super::VolumeExports;
use crate::losses::User;

/// The token of a parked connection. Later versions must be able to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Token {
    /// What the client was told in its handshake.
    #[n(0)]
    size: u64,
    #[n(1)]
    volume: u64,
    #[n(2)]
    standing: Standing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
enum Standing {
    /// All its requests fail.
    #[n(0)]
    Outdated,
    #[n(1)]
    Writer(#[n(0)] Epoch),
    #[n(2)]
    HandedOver(#[n(0)] Epoch),
    #[n(3)]
    Snapshot(#[n(0)] u64),
}

impl Token {
    pub(crate) fn new(device: &Device, size: u64) -> Self {
        let standing = match device.position().map(|position| position.tenure) {
            None => Standing::Outdated,
            Some(Tenure::Writer(epoch)) => Standing::Writer(epoch),
            Some(Tenure::HandedOver(epoch)) => Standing::HandedOver(epoch),
            Some(Tenure::Snapshot { taken_ms }) => Standing::Snapshot(taken_ms),
        };
        Self { size, volume: device.id().get(), standing }
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        minicbor::to_vec(self).unwrap_or_else(|_| unreachable!("a vector takes all bytes"))
    }

    fn position(self) -> Option<Position> {
        let tenure = match self.standing {
            Standing::Outdated => return None,
            Standing::Writer(epoch) => Tenure::Writer(epoch),
            Standing::HandedOver(epoch) => Tenure::HandedOver(epoch),
            Standing::Snapshot(taken_ms) => Tenure::Snapshot { taken_ms },
        };
        Some(Position { volume: VolumeId::new(self.volume)?, tenure })
    }
}

impl VolumeExports {
    pub(super) async fn resume_export(
        &self,
        name: &str,
        contexts: &[String],
        token: &[u8],
    ) -> Result<Arc<dyn Export>, OpenError> {
        let token: Token = minicbor::decode(token).map_err(|_| OpenError::Unknown)?;
        let outdated = Arc::new(Outdated {
            token: Token { standing: Standing::Outdated, ..token },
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
                    "refusing the requests of a client: the volume was deleted, restored or used elsewhere; restart the client"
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        for (standing, bytes) in [
            (Standing::Outdated, &b"\x83\x05\x06\x82\x00\x80"[..]),
            (Standing::Writer(Epoch(7)), b"\x83\x05\x06\x82\x01\x81\x07"),
            (Standing::HandedOver(Epoch(7)), b"\x83\x05\x06\x82\x02\x81\x07"),
            (Standing::Snapshot(7), b"\x83\x05\x06\x82\x03\x81\x07"),
        ] {
            let token = Token { size: 5, volume: 6, standing };
            assert_eq!(token.to_bytes(), bytes);
            assert_eq!(minicbor::decode::<Token>(bytes).unwrap(), token);
        }
    }
}
