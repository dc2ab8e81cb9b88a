//! A disk in memory, for tests and for benchmarks of the protocol. Also an example of an
//! [`Export`].

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::RwLock;

use crate::{Export, ExportError, ExportInfo, Exports, Extent, OpenError, ReadPiece};

/// The unit of allocation, in bytes.
const CHUNK: usize = 64 * 1024;

type Chunk = RwLock<Option<Box<[u8]>>>;

/// A sparse disk in memory.
#[derive(Debug)]
pub struct MemoryDisk {
    info: ExportInfo,
    chunks: Vec<Chunk>,
}

/// The part of a range that lies in one chunk.
struct Part {
    chunk: usize,
    start: usize,
    length: usize,
}

impl MemoryDisk {
    /// Creates an empty disk.
    pub fn new(size: u64) -> Self {
        let info = ExportInfo {
            multi_conn: true,
            description: "a disk in memory".to_owned(),
            ..ExportInfo::new(size)
        };
        Self::with_info(info)
    }

    /// Creates an empty disk with the given description.
    pub fn with_info(info: ExportInfo) -> Self {
        let count = info.size.div_ceil(CHUNK as u64);
        let chunks = (0..count).map(|_| RwLock::new(None)).collect();
        Self { info, chunks }
    }

    /// Splits a range by chunks.
    fn parts(offset: u64, length: u64) -> impl Iterator<Item = Part> {
        let chunk = CHUNK as u64;
        let end = offset + length;
        let mut at = offset;
        std::iter::from_fn(move || {
            if at == end {
                return None;
            }
            let start = at % chunk;
            let length = (chunk - start).min(end - at);
            let index = at / chunk;
            at += length;
            // All chunks are in memory, so the values fit into `usize`.
            let [index, start, length] =
                [index, start, length].map(|value| usize::try_from(value).unwrap_or(usize::MAX));
            Some(Part { chunk: index, start, length })
        })
    }

    fn clear(&self, offset: u64, length: u64, keep: bool) {
        for Part { chunk, start, length } in Self::parts(offset, length) {
            // Chunks are always consistent, even if another thread panicked.
            let mut slot = self.chunks[chunk].write();
            match &mut *slot {
                Some(_) if length == CHUNK && !keep => *slot = None,
                Some(bytes) => bytes[start..start + length].fill(0),
                None if keep => *slot = Some(vec![0; CHUNK].into()),
                None => {}
            }
        }
    }
}

#[async_trait]
impl Export for MemoryDisk {
    fn info(&self) -> ExportInfo {
        self.info.clone()
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Vec<ReadPiece>, ExportError> {
        let parts = Self::parts(offset, length.into());
        let read = parts.map(|Part { chunk, start, length }| match &*self.chunks[chunk].read() {
            Some(bytes) => ReadPiece::Data(Bytes::copy_from_slice(&bytes[start..start + length])),
            None => ReadPiece::Hole(u32::try_from(length).unwrap_or(u32::MAX)),
        });
        Ok(read.collect())
    }

    async fn write(&self, offset: u64, data: Bytes, _fua: bool) -> Result<(), ExportError> {
        let mut rest = &data[..];
        for Part { chunk, start, length } in Self::parts(offset, data.len() as u64) {
            let (piece, after) = rest.split_at(length);
            rest = after;
            let mut slot = self.chunks[chunk].write();
            let bytes = slot.get_or_insert_with(|| vec![0; CHUNK].into());
            bytes[start..start + length].copy_from_slice(piece);
        }
        Ok(())
    }

    async fn flush(&self) -> Result<(), ExportError> {
        Ok(())
    }

    async fn trim(&self, offset: u64, length: u64, _fua: bool) -> Result<(), ExportError> {
        self.clear(offset, length, false);
        Ok(())
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        _fua: bool,
        no_hole: bool,
    ) -> Result<(), ExportError> {
        self.clear(offset, length, no_hole);
        Ok(())
    }

    async fn block_status(
        &self,
        _: &str,
        offset: u64,
        length: u64,
    ) -> Result<Vec<Extent>, ExportError> {
        let mut extents: Vec<Extent> = Vec::new();
        for Part { chunk, length, .. } in Self::parts(offset, length) {
            let slot = self.chunks[chunk].read();
            let status = if slot.is_none() { Extent::HOLE | Extent::ZERO } else { 0 };
            let length = length as u64;
            match extents.last_mut() {
                Some(last) if last.status == status => last.length += length,
                _ => extents.push(Extent { length, status }),
            }
        }
        Ok(extents)
    }

    fn zeroes_fast(&self, _offset: u64, length: u64, no_hole: bool) -> bool {
        // Complete chunks are freed. Partial ones are filled with zeroes, as by a write.
        !no_hole && length >= 2 * CHUNK as u64
    }

    async fn close(&self) {}
}

/// A set of disks in memory. Any number of clients may open a disk.
#[derive(Debug, Default)]
pub struct MemoryDisks {
    disks: BTreeMap<String, Arc<MemoryDisk>>,
}

impl MemoryDisks {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a disk, or replaces the one with this name for new clients.
    pub fn insert(&mut self, name: impl Into<String>, disk: Arc<MemoryDisk>) {
        self.disks.insert(name.into(), disk);
    }

    fn get(&self, name: &str) -> Result<&Arc<MemoryDisk>, OpenError> {
        self.disks.get(name).ok_or(OpenError::Unknown)
    }
}

#[async_trait]
impl Exports for MemoryDisks {
    async fn list(&self) -> Result<Vec<String>, ExportError> {
        Ok(self.disks.keys().cloned().collect())
    }

    async fn info(&self, name: &str) -> Result<ExportInfo, OpenError> {
        Ok(self.get(name)?.info())
    }

    async fn open(&self, name: &str, _: &[String]) -> Result<Arc<dyn Export>, OpenError> {
        Ok(Arc::clone(self.get(name)?) as _)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ALLOCATION;
    use bytes::BytesMut;

    fn flat(data: &[ReadPiece]) -> Vec<u8> {
        let mut flat = BytesMut::new();
        for piece in data {
            match piece {
                ReadPiece::Data(bytes) => flat.extend_from_slice(bytes),
                ReadPiece::Hole(length) => flat.resize(flat.len() + *length as usize, 0),
            }
        }
        flat.to_vec()
    }

    #[tokio::test]
    async fn data_is_written_read_and_zeroed() {
        let chunk = CHUNK as u64;
        let disk = MemoryDisk::new(4 * chunk + 512);
        let start = chunk - 100;
        let data = Bytes::from(vec![7; CHUNK + 200]);
        let length = u32::try_from(data.len()).unwrap();
        disk.write(start, data.clone(), false).await.unwrap();
        assert_eq!(flat(&disk.read(start, length).await.unwrap()), data);

        disk.write_zeroes(chunk, chunk, false, false).await.unwrap();
        let read = flat(&disk.read(start, length).await.unwrap());
        assert_eq!(read, [vec![7; 100], vec![0; CHUNK], vec![7; 100]].concat());

        let status = disk.block_status(ALLOCATION, 0, disk.info.size).await.unwrap();
        let kinds: Vec<_> = status.iter().map(|extent| (extent.length, extent.status)).collect();
        assert_eq!(kinds, [(chunk, 0), (chunk, 3), (chunk, 0), (chunk + 512, 3)]);

        disk.write_zeroes(0, disk.info.size, false, true).await.unwrap();
        let status = disk.block_status(ALLOCATION, 0, disk.info.size).await.unwrap();
        assert_eq!(status, [Extent { length: disk.info.size, status: 0 }]);
    }
}
