//! The file of a journal: a ring of entries behind two copies of a header.
//!
//! Nothing is synced. A process can be killed between any two instructions, so an entry counts when the
//! header is stored after it, and the header is stored in turns in one copy and in the other.
//!
//! | offset | size | field    | meaning                                                |
//! |-------:|-----:|----------|--------------------------------------------------------|
//! |      0 |    8 | count    | the header with the higher count is valid              |
//! |      8 |    8 | writer   | see [`WriterId`]; 0 after a shared volume was closed   |
//! |     16 |    8 | start    | start of the oldest entry; offsets modulo the ring size |
//! |     24 |    8 | end      | end of the newest entry                                |
//! |     32 |    4 | crc      | CRC-32 of the fields before it                         |
//!
//! The second header starts at 64, the ring at 128. An entry has the first page (8 bytes), the
//! number of pages (4) and 1 for data or 0 for zeroes (4). The data follows.
//!
//! At 104 is the [`HolderId`], 8 bytes. It has no checksum: with a damaged one, nobody continues. At 112 is the
//! epoch in which a shared volume was last closed, 8 bytes. At 120 is 1 if writes were lost that no client has been told of,
//! 8 bytes. Version 0.1 leaves both 0.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use torus_blockstore::{Disk, DiskFile, Epoch, Mapping};
use torus_metadata_core::WriterId;

use crate::HolderId;
use crate::record::PAGE;

const HEADER: usize = 36;
pub(super) const SECOND_HEADER: u64 = 64;
const HOLDER: u64 = 104;
const HANDED_OVER_AT: u64 = 112;
const HAS_LOST: u64 = 120;
const RING: u64 = 128;
/// The size of an entry without its data.
pub(super) const ENTRY: u64 = 16;
/// The name of the file in the volume's directory.
pub(super) const FILE: &str = "writes";

pub(super) struct Entry {
    pub(super) page: u64,
    pub(super) count: u32,
    /// `None` for zeroes.
    pub(super) data: Option<Bytes>,
    /// Where the next entry starts.
    pub(super) end: u64,
}

/// Who may continue with the entries.
#[derive(Clone, Copy)]
pub(super) struct Owner {
    pub(super) writer: WriterId,
    pub(super) holder: HolderId,
    pub(super) handed_over_at: Epoch,
    pub(super) has_lost: bool,
}

/// An open file.
pub(super) struct Ring {
    file: Box<dyn DiskFile>,
    mapping: Box<dyn Mapping>,
    /// In bytes, without the headers.
    pub(super) size: u64,
    pub(super) owner: Owner,
    /// How often a header was stored.
    pub(super) count: u64,
    /// The entries. Offsets only grow; they are stored modulo the size.
    pub(super) range: Range<u64>,
}

impl Ring {
    /// Creates a file with these entries, or replaces it.
    pub(super) fn create(
        disk: &dyn Disk,
        directory: &Path,
        size: u64,
        owner: Owner,
        start: u64,
        entries: &[u8],
    ) -> io::Result<Self> {
        let new = directory.join("new");
        disk.remove(&new)?;
        let file = disk.create(&new)?;
        file.allocate(RING + size)?;
        let mapping = file.map(RING + size)?;
        let mut ring = Self { file, mapping, size, owner, count: 0, range: start..start };
        ring.set_holder(owner.holder);
        ring.set_handed_over_at(owner.handed_over_at);
        ring.set_has_lost(owner.has_lost);
        ring.store(entries);
        ring.store_header();
        disk.rename(&new, &directory.join(FILE))?;
        Ok(ring)
    }

    pub(super) fn open(disk: &dyn Disk, directory: &Path) -> io::Result<Self> {
        let path = directory.join(FILE);
        let file = disk.open(&path)?;
        let length = file.length()?;
        let mapping = file.map(length)?;
        let header = |at| {
            let mut header = [0; HEADER];
            mapping.load(at, &mut header);
            let (fields, crc) = header.split_last_chunk()?;
            let field = |index: usize| fields[8 * index..].first_chunk().copied();
            let intact = crc32fast::hash(fields) == u32::from_le_bytes(*crc);
            let [count, writer, start, end] = [0, 1, 2, 3].map(field);
            intact.then_some([count?, writer?, start?, end?].map(u64::from_le_bytes))
        };
        let newest = if length > RING { header(0).max(header(SECOND_HEADER)) } else { None };
        let Some([count, writer, start, end]) = newest else {
            let damaged = format!("{} is damaged; remove it to discard its writes", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, damaged));
        };
        let [holder, epoch, has_lost] = [HOLDER, HANDED_OVER_AT, HAS_LOST].map(|at| {
            let mut bytes = [0; 8];
            mapping.load(at, &mut bytes);
            u64::from_le_bytes(bytes)
        });
        let owner = Owner {
            writer: WriterId(writer),
            holder: HolderId(holder),
            handed_over_at: Epoch(epoch),
            has_lost: has_lost == 1,
        };
        let size = length - RING;
        Ok(Self { file, mapping, size, owner, count, range: start..end })
    }

    /// Whether the next process would find the file.
    pub(super) fn is_linked(&self) -> bool {
        self.file.is_linked().unwrap_or(false)
    }

    pub(super) fn set_holder(&mut self, holder: HolderId) {
        self.owner.holder = holder;
        self.mapping.store(HOLDER, &holder.0.to_le_bytes());
    }

    pub(super) fn set_handed_over_at(&mut self, epoch: Epoch) {
        self.owner.handed_over_at = epoch;
        self.mapping.store(HANDED_OVER_AT, &epoch.0.to_le_bytes());
    }

    pub(super) fn set_has_lost(&mut self, has_lost: bool) {
        self.owner.has_lost = has_lost;
        self.mapping.store(HAS_LOST, &u64::from(has_lost).to_le_bytes());
    }

    pub(super) fn used(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Adds an entry. There must be room for it.
    pub(super) fn push(&mut self, page: u64, count: u32, data: Option<&Bytes>) {
        let mut header = [0; ENTRY as usize];
        header[..8].copy_from_slice(&page.to_le_bytes());
        header[8..12].copy_from_slice(&count.to_le_bytes());
        header[12] = u8::from(data.is_some());
        self.store(&header);
        data.into_iter().for_each(|data| self.store(data));
        self.store_header();
    }

    pub(super) fn entry(&self, at: u64) -> Entry {
        let header = self.load(at, ENTRY as usize);
        let page = u64::from_le_bytes(std::array::from_fn(|index| header[index]));
        let count = u32::from_le_bytes(std::array::from_fn(|index| header[8 + index]));
        let start = at + ENTRY;
        let data = (header[12] == 1).then(|| self.load(start, (count * PAGE) as usize));
        let end = start + data.as_ref().map_or(0, Vec::len) as u64;
        Entry { page, count, data: data.map(Bytes::from), end }
    }

    /// Forgets all entries before `start`.
    pub(super) fn release(&mut self, start: u64) {
        self.range.start = start;
        self.store_header();
    }

    /// Stores bytes after the last entry.
    fn store(&mut self, bytes: &[u8]) {
        let at = self.range.end % self.size;
        let (first, rest) = bytes.split_at(bytes.len().min((self.size - at) as usize));
        self.mapping.store(RING + at, first);
        self.mapping.store(RING, rest);
        self.range.end += bytes.len() as u64;
    }

    pub(super) fn load(&self, start: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        let at = start % self.size;
        let (first, rest) = bytes.split_at_mut(length.min((self.size - at) as usize));
        self.mapping.load(RING + at, first);
        self.mapping.load(RING, rest);
        bytes
    }

    /// Commits the current range by overwriting the older header.
    fn store_header(&mut self) {
        self.count += 1;
        let fields = [self.count, self.owner.writer.0, self.range.start, self.range.end];
        let mut header = [0; HEADER];
        let (bytes, crc) = header.split_at_mut(HEADER - 4);
        for (index, field) in fields.into_iter().enumerate() {
            bytes[8 * index..8 * index + 8].copy_from_slice(&field.to_le_bytes());
        }
        crc.copy_from_slice(&crc32fast::hash(bytes).to_le_bytes());
        self.mapping.store((self.count % 2) * SECOND_HEADER, &header);
    }
}
