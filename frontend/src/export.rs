//! A device as an NBD export.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use torus_base::chain;
use torus_device::{Device, Run};
use torus_host::heap;
use torus_nbd::{Errno, Export, ExportError, ExportInfo, Extent, ReadPiece};
use torus_volume::{Content, Error};

use crate::idle::Remembered;
use crate::losses::User;
use crate::token::Token;

/// The device of one connection.
pub(crate) struct VolumeExport {
    pub device: Device,
    pub info: ExportInfo,
    /// The snapshots of the metadata contexts that the client uses, by the name of the context.
    pub(crate) bases: BTreeMap<String, Device>,
    pub(crate) reconnects_on_grow: bool,
    pub(crate) remembered: Option<Remembered>,
    pub(crate) user: Option<User>,
}

impl VolumeExport {
    pub(crate) fn new(device: Device, info: ExportInfo) -> Self {
        let bases = BTreeMap::new();
        Self { device, info, bases, reconnects_on_grow: false, remembered: None, user: None }
    }

    /// The device, for a request that reads or changes data.
    fn used(&self) -> &Device {
        if let Some(user) = &self.user {
            user.before_request(&self.device);
        }
        &self.device
    }

    /// NBD states the size only in the handshake, and QEMU refuses to grow a disk beyond it (`nbd_co_truncate` in its `block/nbd.c`).
    async fn grown(&self) {
        if !self.reconnects_on_grow {
            return std::future::pending().await;
        }
        self.device.grown_beyond(self.info.size).await;
        tracing::info!(
            volume = self.device.name(),
            "the volume has grown, so its client must connect again"
        );
        if let Some(client) = &self.remembered {
            client.expect_back();
        }
    }
}

async fn release(device: &Device) {
    if let Err(error) = device.release().await {
        tracing::error!(volume = device.name(), error = chain(&error), "cannot close");
    }
}

fn refuse(error: Error) -> ExportError {
    let errno = match error {
        Error::OutOfRange { .. } => Errno::Invalid,
        Error::NoSpace => Errno::NoSpace,
        Error::ReadOnly => Errno::NotPermitted,
        Error::Closed | Error::TakenOver { .. } => Errno::ShuttingDown,
        _ => Errno::Io,
    };
    ExportError::new(errno, error)
}

pub(crate) fn piece(part: Content) -> ReadPiece {
    match part {
        Content::Data(bytes) => ReadPiece::Data(bytes),
        Content::Hole(length) => ReadPiece::Hole(length),
    }
}

#[async_trait]
impl Export for VolumeExport {
    fn info(&self) -> ExportInfo {
        self.info.clone()
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Vec<ReadPiece>, ExportError> {
        let parts = self.used().read(offset, length).await.map_err(refuse)?;
        Ok(parts.into_iter().map(piece).collect())
    }

    async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), ExportError> {
        self.used().write(offset, data, fua).await.map_err(refuse)
    }

    async fn flush(&self) -> Result<(), ExportError> {
        self.used().flush().await.map_err(refuse)
    }

    async fn trim(&self, offset: u64, length: u64, fua: bool) -> Result<(), ExportError> {
        self.used().trim(offset, length, fua).await.map_err(refuse)
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        fua: bool,
        no_hole: bool,
    ) -> Result<(), ExportError> {
        self.used().write_zeroes(offset, length, fua, no_hole).await.map_err(refuse)
    }

    async fn block_status(
        &self,
        context: &str,
        offset: u64,
        length: u64,
    ) -> Result<Vec<Extent>, ExportError> {
        let (runs, if_set, if_clear) = match self.bases.get(context) {
            Some(base) => (self.device.changes_since(base, offset, length).await, Extent::DIRTY, 0),
            None => (self.device.allocation(offset, length).await, 0, Extent::HOLE | Extent::ZERO),
        };
        let extent = |Run { length, is_set }| Extent {
            length,
            status: if is_set { if_set } else { if_clear },
        };
        Ok(runs.map_err(refuse)?.into_iter().map(extent).collect())
    }

    fn zeroes_fast(&self, _offset: u64, _length: u64, no_hole: bool) -> bool {
        !no_hole
    }

    fn is_shared(&self) -> bool {
        self.device.is_shared()
    }

    fn connected_locally(&self, inode: u64) {
        if let Some(client) = &self.remembered {
            client.begin(inode, self.device.name());
        }
    }

    fn connected_from(&self, process: u32) {
        if let Some(user) = &self.user {
            user.identify(process);
        }
    }

    fn disconnected(&self) {
        if let Some(user) = &self.user {
            user.disconnected();
        }
    }

    async fn outdated(&self) {
        let watching = async {
            if let Some(user) = &self.user {
                user.note_when_taken(&self.device).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = watching => {}
            () = self.grown() => {}
        }
    }

    fn park(&self) -> Option<Vec<u8>> {
        Some(Token::new(&self.device, self.info.size).to_bytes())
    }

    async fn close(&self) {
        if let Some(user) = &self.user {
            user.end(self.device.id());
        }
        if let Some(client) = &self.remembered {
            client.end(&self.device).await;
        }
        for device in std::iter::once(&self.device).chain(self.bases.values()) {
            release(device).await;
        }
        // The allocator would keep the memory of large replies for ever, up to 1 GiB.
        heap::trim();
    }
}
