//! Makes an export look writable. The writes stay in memory, and never reach the export.

use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::{Errno, Export, ExportError, ExportInfo, ReadPiece};

const SECTOR: usize = 512;

/// The written sectors, by their offset. All connections to a device share them.
#[derive(Clone)]
pub struct Scratch {
    sectors: Arc<Mutex<BTreeMap<u64, Box<[u8]>>>>,
    limit: usize,
}

impl Scratch {
    /// Writes fail when more than `limit` bytes would have to be kept.
    pub fn new(limit: usize) -> Self {
        Self { sectors: Arc::default(), limit }
    }

    /// The content of `base` with these writes.
    pub fn over<E: Export>(&self, base: E) -> impl Export + use<E> {
        Overlay { scratch: self.clone(), base }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Box<[u8]>>> {
        self.sectors.lock()
    }

    fn put<'a>(
        &self,
        offset: u64,
        new: impl ExactSizeIterator<Item = &'a [u8]>,
    ) -> Result<(), ExportError> {
        let mut sectors = self.lock();
        let replaced = sectors.range(offset..offset + (new.len() * SECTOR) as u64).count();
        if sectors.len() - replaced + new.len() > self.limit / SECTOR {
            return Err(ExportError::new(
                Errno::NoSpace,
                "the memory for writes is full; use a clone",
            ));
        }
        sectors.extend(new.zip((offset..).step_by(SECTOR)).map(|(sector, at)| (at, sector.into())));
        Ok(())
    }
}

struct Overlay<E> {
    scratch: Scratch,
    base: E,
}

#[async_trait]
impl<E: Export> Export for Overlay<E> {
    fn info(&self) -> ExportInfo {
        ExportInfo { read_only: false, min_block: 512, contexts: Vec::new(), ..self.base.info() }
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Vec<ReadPiece>, ExportError> {
        let pieces = self.base.read(offset, length).await?;
        let sectors = self.scratch.lock();
        if sectors.range(offset..offset + u64::from(length)).next().is_none() {
            return Ok(pieces);
        }
        let mut data = Vec::with_capacity(length as usize);
        for piece in pieces {
            match piece {
                ReadPiece::Data(bytes) => data.extend_from_slice(&bytes),
                ReadPiece::Hole(length) => data.resize(data.len() + length as usize, 0),
            }
        }
        for (sector, at) in data.chunks_mut(SECTOR).zip((offset..).step_by(SECTOR)) {
            if let Some(written) = sectors.get(&at) {
                sector.copy_from_slice(written);
            }
        }
        Ok(vec![ReadPiece::Data(data.into())])
    }

    async fn write(&self, offset: u64, data: Bytes, _: bool) -> Result<(), ExportError> {
        self.scratch.put(offset, data.chunks(SECTOR))
    }

    async fn flush(&self) -> Result<(), ExportError> {
        Ok(())
    }

    /// A server may ignore it ("NBD_CMD_TRIM" in the protocol's `proto.md`).
    async fn trim(&self, _: u64, _: u64, _: bool) -> Result<(), ExportError> {
        Ok(())
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        _: bool,
        _: bool,
    ) -> Result<(), ExportError> {
        let length = usize::try_from(length).map_err(|_| Errno::NoSpace)?;
        self.scratch.put(offset, repeat_n(&[0; SECTOR][..], length / SECTOR))
    }

    async fn close(&self) {
        self.base.close().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryDisk;

    #[tokio::test]
    async fn writes_cover_the_base_up_to_the_limit() {
        let base = MemoryDisk::new(4096);
        base.write(0, vec![1; 1536].into(), false).await.unwrap();
        let before = base.read(0, 4096).await.unwrap();
        let disk = Overlay { scratch: Scratch::new(1024), base };
        disk.write(512, vec![2; 1024].into(), false).await.unwrap();
        disk.write_zeroes(512, 512, false, false).await.unwrap();
        let full = disk.write(1024, vec![3; 1024].into(), false).await.unwrap_err();
        assert_eq!(full.errno(), Errno::NoSpace);
        let expected = [[1; 512], [0; 512], [2; 512], [0; 512]].concat();
        assert_eq!(disk.read(0, 2048).await.unwrap(), [ReadPiece::Data(expected.into())]);
        assert_eq!(disk.base.read(0, 4096).await.unwrap(), before);
    }
}
