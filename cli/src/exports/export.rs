//! An open volume or snapshot as an export.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::try_join3;
use torus_host::heap;
use torus_metadata::Operation;
use torus_nbd::{Errno, Export, ExportError, ExportInfo, Extent, ReadPiece};
use torus_volume::{Change, Content, Error, PAGE, Volume, changes};

use super::Slot;
use super::lasting::Lasting;
use super::zeroes::{ZEROES, zero_ends};

/// Writes of up to this many bytes are copied.
const COPIED: usize = 32 << 10;

/// Larger writes wait outside of the volume while it has much to store. So a database need not wait behind a backup.
const LARGE: usize = 64 << 10;

/// One user of an open volume or snapshot.
pub(crate) struct VolumeExport {
    pub(super) name: String,
    pub(crate) info: ExportInfo,
    pub(super) volume: Arc<Lasting>,
    pub(super) slot: Arc<Slot>,
    /// The snapshots of the metadata contexts that the client uses, by the name of the context.
    pub(super) bases: BTreeMap<String, VolumeExport>,
    /// Whether writes wait while the cluster is full, in place of failing.
    pub(crate) waits_when_full: bool,
    pub(super) is_connection: bool,
}

impl VolumeExport {
    /// The volume's size in bytes now. `info` keeps the one from when it was opened.
    pub(crate) fn size(&self) -> u64 {
        self.volume.size().unwrap_or(self.info.size)
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.volume.is_lost()
    }

    /// Another user of the same open volume. Unlike [`take`](super::VolumeExports::take), this never opens it
    /// anew, which would show the content that another client has written meanwhile.
    pub(crate) async fn share(&self) -> Self {
        self.slot.held.lock().await.users += 1;
        Self {
            name: self.name.clone(),
            info: self.info.clone(),
            volume: Arc::clone(&self.volume),
            slot: Arc::clone(&self.slot),
            bases: BTreeMap::new(),
            waits_when_full: self.waits_when_full,
            is_connection: false,
        }
        .connected()
    }

    /// Counts this user as the connection of a client.
    pub(super) fn connected(self) -> Self {
        self.volume.gate.meter.iter().for_each(|meter| meter.lock().connections += 1);
        Self { is_connection: true, ..self }
    }

    /// Writes data, and waits for space if that is wanted.
    async fn store(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), Error> {
        let attempt = || self.volume.call(|volume| write(volume, offset, data.clone(), fua));
        match self.waits_when_full {
            true => self.slot.space.wait(&self.name, attempt).await,
            false => attempt().await,
        }
    }

    /// Writes data. Zeros at its ends use no space.
    async fn store_sparse(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), Error> {
        let (head, tail) = zero_ends(offset, &data);
        match data.len() - head - tail {
            0 => self.zero(offset, data.len() as u64, fua).await,
            length if length == data.len() => self.store(offset, data, fua).await,
            length => {
                let (start, end) = (offset + head as u64, offset + (head + length) as u64);
                // The volume gets all three before the next request of the client.
                let parts = try_join3(
                    self.zero(offset, head as u64, fua),
                    self.store(start, data.slice(head..head + length), fua),
                    self.zero(end, tail as u64, fua),
                );
                parts.await.map(|_| ())
            }
        }
    }

    /// Writes zeros that use space.
    async fn fill(&self, offset: u64, length: u64, fua: bool) -> Result<(), Error> {
        let end = offset + length;
        for at in (offset..end).step_by(ZEROES.len()) {
            let part =
                usize::try_from(end - at).map_or(ZEROES.len(), |left| left.min(ZEROES.len()));
            self.store(at, Bytes::from_static(&ZEROES[..part]), false).await?;
        }
        if fua { self.sync().await } else { Ok(()) }
    }

    async fn sync(&self) -> Result<(), Error> {
        self.volume.call(|volume| async move { volume.flush().await }).await
    }

    async fn zero(&self, offset: u64, length: u64, fua: bool) -> Result<(), Error> {
        let zero =
            |volume: Arc<Volume>| async move { volume.write_zeroes(offset, length, fua).await };
        self.volume.call(zero).await
    }

    /// The length of a large hole, which the snapshot of this metadata context has too.
    async fn hole_at(&self, offset: u64, context: &str) -> Result<u64, Error> {
        let skip = |volume: Arc<Volume>| async move { volume.skip_holes(offset).await };
        let mut end = self.volume.call(skip).await?;
        if let Some(base) = self.bases.get(context) {
            end = end.min(base.volume.call(skip).await?);
        }
        Ok(end - offset)
    }

    /// Which parts of a range have changed since a snapshot.
    async fn changed_since(
        &self,
        base: &Lasting,
        offset: u64,
        length: u32,
    ) -> Result<Vec<Extent>, Error> {
        let skipped = offset % u64::from(PAGE);
        let whole = length.saturating_add(u32::try_from(skipped).unwrap_or(0));
        let base = &base.volume().ok_or(Error::Closed)?;
        let compare = |volume: Arc<Volume>| async move {
            changes(base, &volume, offset - skipped, whole).await
        };
        let mut changes = self.volume.call(compare).await?;
        if let Some((length, _)) = changes.first_mut() {
            *length -= skipped;
        }
        let extent = |(length, change): (u64, Option<Change>)| Extent {
            length,
            status: if change.is_some() { Extent::DIRTY } else { 0 },
        };
        Ok(changes.into_iter().map(extent).collect())
    }

    /// Ends this use; the last user closes the volume.
    pub(crate) async fn release(&self) -> Result<(), Error> {
        if let Some(meter) = &self.volume.gate.meter {
            meter.lock().connections -= u64::from(self.is_connection);
        }
        let mut held = self.slot.held.lock().await;
        held.users -= 1;
        if held.users > 0 {
            return Ok(());
        }
        let Some(volume) = held.volume.take() else { return Ok(()) };
        let closed = volume.close().await;
        tracing::info!(volume = self.name, "closed");
        closed
    }
}

async fn write(volume: Arc<Volume>, offset: u64, data: Bytes, fua: bool) -> Result<(), Error> {
    let _room = match data.len() > LARGE {
        true => Some(volume.room_for(data.len()).await),
        false => None,
    };
    volume.write(offset, data, fua).await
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

#[async_trait]
impl Export for VolumeExport {
    fn info(&self) -> ExportInfo {
        self.info.clone()
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Vec<ReadPiece>, ExportError> {
        let read = |volume: Arc<Volume>| async move { volume.read_sparse(offset, length).await };
        let parts = self
            .volume
            .gate
            .pass(Operation::Read, length.into(), || self.volume.call(read))
            .await
            .map_err(refuse)?;
        let piece = |part| match part {
            Content::Data(bytes) => ReadPiece::Data(bytes),
            Content::Hole(length) => ReadPiece::Hole(length),
        };
        Ok(parts.into_iter().map(piece).collect())
    }

    async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), ExportError> {
        // The volume keeps written data in memory for a while, and a small slice would keep the
        // whole receive buffer.
        let (small, length) = (data.len() <= COPIED, data.len() as u64);
        let data = if small { Bytes::copy_from_slice(&data) } else { data };
        let write = || self.store_sparse(offset, data, fua);
        self.volume.gate.pass(Operation::Write, length, write).await.map_err(refuse)
    }

    async fn flush(&self) -> Result<(), ExportError> {
        self.volume.gate.pass(Operation::Flush, 0, || self.sync()).await.map_err(refuse)
    }

    async fn trim(&self, offset: u64, length: u64, fua: bool) -> Result<(), ExportError> {
        let trim = |volume: Arc<Volume>| async move { volume.trim(offset, length, fua).await };
        self.volume
            .gate
            .pass(Operation::Trim, length, || self.volume.call(trim))
            .await
            .map_err(refuse)
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        fua: bool,
        no_hole: bool,
    ) -> Result<(), ExportError> {
        let gate = &self.volume.gate;
        let zeroed = match no_hole {
            true => gate.pass(Operation::Write, length, || self.fill(offset, length, fua)).await,
            false => gate.pass(Operation::Trim, length, || self.zero(offset, length, fua)).await,
        };
        zeroed.map_err(refuse)
    }

    async fn block_status(
        &self,
        context: &str,
        offset: u64,
        length: u64,
    ) -> Result<Vec<Extent>, ExportError> {
        if length > 1 << 30
            && let hole = self.hole_at(offset, context).await.map_err(refuse)?.min(length)
            && hole > 1 << 30
        {
            let status =
                if self.bases.contains_key(context) { 0 } else { Extent::HOLE | Extent::ZERO };
            return Ok(vec![Extent { length: hole, status }]);
        }
        // The answer may end early; 1 GiB is a quarter of a million pages.
        let length = u32::try_from(length.min(1 << 30)).unwrap_or(1 << 30);
        if let Some(base) = self.bases.get(context) {
            return self.changed_since(&base.volume, offset, length).await.map_err(refuse);
        }
        let map = |volume: Arc<Volume>| async move { volume.mapped(offset, length).await };
        let runs = self.volume.call(map).await.map_err(refuse)?;
        let extent = |(length, mapped): (u32, bool)| Extent {
            length: length.into(),
            status: if mapped { 0 } else { Extent::HOLE | Extent::ZERO },
        };
        Ok(runs.into_iter().map(extent).collect())
    }

    fn zeroes_fast(&self, _offset: u64, _length: u64, no_hole: bool) -> bool {
        !no_hole
    }

    async fn close(&self) {
        for export in std::iter::once(self).chain(self.bases.values()) {
            if let Err(error) = export.release().await {
                let error = torus_host::chain(&error);
                tracing::error!(volume = export.name, error, "cannot close");
            }
        }
        // The allocator would keep the memory of large replies for ever, up to 1 GiB.
        heap::trim();
    }
}
