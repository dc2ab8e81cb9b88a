//! A record: the unit of the log.
//!
//! A record is a header and the pages it describes. The header names its own block and offset, so
//! that old data in a reused slot is never taken for a record. It also names the end of the
//! previous block, so that the log is a chain.
//!
//! Integers are little-endian. Records start at multiples of 512 bytes in their block.
//!
//! | offset | size | field        | meaning                                                    |
//! |-------:|-----:|--------------|------------------------------------------------------------|
//! |      0 |    4 | magic        | `TREC`                                                     |
//! |      4 |    2 | version      | 1 plain; 2 encrypted; 3 for another record; 4 compressed   |
//! |      6 |    2 | header units | size of the header, padding included, in 512 bytes         |
//! |      8 |   24 | block        | the [`BlockRef`] of its block                              |
//! |     32 |    8 | epoch        | of the writer                                              |
//! |     40 |    8 | sequence     | one more than the record before, from 1 in each generation |
//! |     48 |    4 | offset       | of this record in its block, in bytes                      |
//! |     52 |    4 | previous end | previous block's length; 0 after a block's first record    |
//! |     56 |    8 | previous     | previous block's index; own index after the first record   |
//! |     64 |    2 | pages        | how many pages follow the header                           |
//! |     66 |    2 | extents      | how many extents the header has                            |
//! |     68 |    4 | CRC          | CRC-32 of the whole header with this field as 0            |
//! |     72 |   16 | extent…      | u64 first page of the volume, u32 count, u32 kind          |
//! |      … |    4 | page CRC…    | CRC-32 of each page that follows                           |
//! |      … |   16 | tag…         | of each encrypted page; only in version 2                  |
//! |      … |   48 | envelope…    | [`Envelope`] of each page; only in version 3               |
//! |      … |    2 | codec        | 1 for Zstandard; only in version 4, like the next two      |
//! |      … |    2 | frame length | in bytes                                                   |
//! |      … |      | frame        | all pages, compressed together                             |
//!
//! Extents are applied in order. Kind 0 writes the next pages that follow the header; kind 1 zeroes
//! its pages and has no data. In the first record of a generation, `previous` is 2^64-1.
//! A record without extents may be a [`clock`] record (level 10).
//!
//! A record of version 4 (level 9) is only a header: its size and its CRC include the frame. It has one to eight pages, no
//! extent of kind 1, and at most seven eighths of the size of its pages.

mod clock;
mod flaw;
mod frame;

use std::sync::OnceLock;

use bytes::{BufMut, Bytes, BytesMut};
use torus_blockstore::field::{u16_at, u32_at, u64_at};
use torus_blockstore::{BlockIndex, BlockRef, Epoch};

pub(crate) use self::clock::{ClockRecord, Stamp};
pub(crate) use self::flaw::has_one_wrong_byte;
pub(crate) use self::frame::{FRAME_PAGES, Frame};
use crate::planted::{InjectedBug, is_planted};

/// Bytes in a page, the unit of the map.
pub const PAGE: u32 = 4096;

/// The whole pages in `bytes`.
pub(crate) fn pages_in(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.as_chunks::<{ PAGE as usize }>().0.iter().map(|page| &page[..])
}

pub(crate) fn pages_in_mut(bytes: &mut [u8]) -> impl Iterator<Item = &mut [u8]> {
    bytes.as_chunks_mut::<{ PAGE as usize }>().0.iter_mut().map(|page| &mut page[..])
}
/// Alignment of records in bytes: the sector size of common disks.
pub(crate) const UNIT: u32 = 512;
/// The most pages in a record: as many as fit into a block of 512 KiB.
pub(crate) const MAX_PAGES: usize = 127;
/// The most extents in a record.
pub(crate) const MAX_EXTENTS: usize = 64;

/// Authenticates an encrypted page.
pub(crate) type Tag = [u8; 16];
/// What the key needs to decrypt a page, wherever the page is now: the [`BlockRef`] of the record that it was
/// encrypted for, 7 bytes of that record's sequence number, 1 byte for its number there, and its tag.
pub type Envelope = [u8; 48];
/// The size of an envelope, in tags.
pub(crate) const ENVELOPE_TAGS: usize = size_of::<Envelope>() / size_of::<Tag>();

const MAGIC: [u8; 4] = *b"TREC";
const VERSION: u16 = 1;
const VERSION_ENCRYPTED: u16 = 2;
const VERSION_COPIED: u16 = 3;
const VERSION_COMPRESSED: u16 = 4;
const ZSTANDARD: u16 = 1;
/// The size of the codec and length fields before a frame, in bytes.
const FRAME_PREFIX: usize = 4;
const BLOCK: usize = 8;
const EPOCH: usize = 32;
const SEQUENCE: usize = 40;
const OFFSET: usize = 48;
const PREVIOUS_END: usize = 52;
const PREVIOUS: usize = 56;
const PAGES: usize = 64;
const EXTENTS: usize = 66;
const CRC: usize = 68;
const FIXED: usize = 72;
const EXTENT: usize = 16;

/// A page as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPage {
    /// The number of the page in the volume.
    pub number: u64,
    pub data: Bytes,
    /// Set only if the page is encrypted.
    pub envelope: Option<Envelope>,
}

/// What a record does to a run of pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExtentKind {
    /// Writes them.
    Data,
    /// Zeroes and unmaps them.
    Zero,
}

/// A run of the volume's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordExtent {
    pub(crate) page: u64,
    pub(crate) count: u32,
    pub(crate) kind: ExtentKind,
}

/// A record's position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) block: BlockRef,
    pub(crate) epoch: Epoch,
    pub(crate) sequence: u64,
    pub(crate) offset: u32,
    /// The previous block and its length. Only in the first record of a block, and not in the first
    /// of a generation.
    pub(crate) previous: Option<(BlockIndex, u32)>,
}

/// A decoded and verified header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) place: Place,
    /// In bytes, including padding.
    pub(crate) length: u32,
    pub(crate) extents: Vec<RecordExtent>,
    pub(crate) page_crcs: Vec<u32>,
    /// The authentication tags, if the pages are encrypted. In version 3, the envelopes in tag-sized parts.
    pub(crate) tags: Vec<Tag>,
    /// Set only if the pages are compressed. Then no pages follow the header.
    pub(crate) frame: Option<Frame>,
    /// Only in a clock record.
    pub(crate) clock: Option<Box<ClockRecord>>,
    /// The result of [`decompressed`](Self::decompressed).
    pub(crate) pages: OnceLock<Option<Bytes>>,
}

/// Why bytes are not a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("no record starts here")]
    Magic,
    #[error("record version {0} is unknown")]
    Version(u16),
    #[error("the record is truncated or inconsistent")]
    Malformed,
    #[error("the record's header fails its checksum")]
    HeaderCrc,
    #[error("the record belongs to another block or offset")]
    Foreign,
}

/// Size in bytes of a header with this many extents, pages and tags.
pub(crate) const fn header_length(extents: usize, pages: usize, tags: usize) -> u32 {
    let bytes = FIXED + extents * EXTENT + pages * 4 + tags * size_of::<Tag>();
    bytes.next_multiple_of(UNIT as usize) as u32
}

/// Enough bytes for a compressed record with this many pages and a frame of this length.
pub(crate) const fn compressed_length(pages: usize, frame: usize) -> u32 {
    (FIXED + pages * (EXTENT + 4) + FRAME_PREFIX + frame).next_multiple_of(UNIT as usize) as u32
}

/// The largest header of a record that is not compressed, in bytes. A reader fetches this much if it does not know the length.
pub(crate) const fn max_header(is_encrypted: bool) -> u32 {
    header_length(MAX_EXTENTS, MAX_PAGES, if is_encrypted { MAX_PAGES } else { 0 })
}

/// Encodes the header of a record whose pages have `page_crcs`, and `tags` if they are encrypted.
///
/// # Panics
/// If there are more extents or pages than a record may have.
pub(crate) fn encode_header(
    place: &Place,
    extents: &[RecordExtent],
    page_crcs: &[u32],
    tags: &[Tag],
) -> Bytes {
    assert!(extents.len() <= MAX_EXTENTS && page_crcs.len() <= MAX_PAGES, "record too large");
    let length = header_length(extents.len(), page_crcs.len(), tags.len());
    let version = match tags.len() {
        0 => VERSION,
        count if count == page_crcs.len() => VERSION_ENCRYPTED,
        _ => VERSION_COPIED,
    };
    encode(version, length, place, extents, page_crcs, &[tags.as_flattened()])
}

/// Encodes a whole compressed record for a block of `block_size` bytes.
pub(crate) fn encode_compressed(
    place: &Place,
    extents: &[RecordExtent],
    page_crcs: &[u32],
    frame: &Frame,
    block_size: u32,
) -> Bytes {
    let prefix = [ZSTANDARD, frame.bytes.len() as u16].map(u16::to_le_bytes);
    let rest = [prefix.as_flattened(), &frame.bytes];
    encode(VERSION_COMPRESSED, frame.record_length(block_size), place, extents, page_crcs, &rest)
}

/// Encodes a clock record, which takes one [`UNIT`].
pub(crate) fn encode_clock(place: &Place, clock: &ClockRecord) -> Bytes {
    encode(VERSION, UNIT, place, &[], &[], &[&clock.encode()])
}

/// `rest` follows the CRCs of the pages.
fn encode(
    version: u16,
    length: u32,
    place: &Place,
    extents: &[RecordExtent],
    page_crcs: &[u32],
    rest: &[&[u8]],
) -> Bytes {
    let mut out = BytesMut::with_capacity(length as usize);
    out.put_slice(&MAGIC);
    out.put_u16_le(version);
    out.put_u16_le((length / UNIT) as u16);
    out.put_slice(&place.block.encode());
    out.put_u64_le(place.epoch.0);
    out.put_u64_le(place.sequence);
    out.put_u32_le(place.offset);
    let (previous, previous_end) = match place.previous {
        Some((block, end)) => (block.0, end),
        None if place.offset == 0 => (u64::MAX, 0),
        None => (place.block.index.0, 0),
    };
    out.put_u32_le(previous_end);
    out.put_u64_le(previous);
    out.put_u16_le(page_crcs.len() as u16);
    out.put_u16_le(extents.len() as u16);
    out.put_u32_le(0);
    for extent in extents {
        out.put_u64_le(extent.page);
        out.put_u32_le(extent.count);
        out.put_u32_le(match extent.kind {
            ExtentKind::Data => 0,
            ExtentKind::Zero => 1,
        });
    }
    for crc in page_crcs {
        out.put_u32_le(*crc);
    }
    rest.iter().for_each(|part| out.put_slice(part));
    out.resize(length as usize, 0);
    let crc = crc32fast::hash(&out);
    out[CRC..FIXED].copy_from_slice(&crc.to_le_bytes());
    out.freeze()
}

/// Whether a record of this block was written at `offset`, where `bytes` start, although it may be
/// unreadable now. One of the four fields that tell may be damaged.
pub(crate) fn resembles_record(bytes: &[u8], block: BlockRef, epoch: Epoch, offset: u32) -> bool {
    let fields = [
        bytes.starts_with(&MAGIC),
        bytes.get(BLOCK..EPOCH) == Some(&block.encode()),
        bytes.get(EPOCH..SEQUENCE) == Some(&epoch.0.to_le_bytes()),
        bytes.get(OFFSET..PREVIOUS_END) == Some(&offset.to_le_bytes()),
    ];
    fields.into_iter().filter(|matches| *matches).count() >= 3
}

/// How many bytes [`decode_header`] needs if a header starts with these.
pub(crate) fn claimed_length(bytes: &[u8]) -> u32 {
    bytes.get(..FIXED).map_or(1, |it| u32::from(u16_at(it, 6)).max(1)) * UNIT
}

/// Decodes the header at the start of `bytes`, which was read at `offset` of `block`. `bytes` may
/// be longer than the header.
pub(crate) fn decode_header(
    bytes: &[u8],
    block: BlockRef,
    offset: u32,
) -> Result<Header, RecordError> {
    if bytes.len() < FIXED || bytes[..4] != MAGIC {
        return Err(RecordError::Magic);
    }
    let version = u16_at(bytes, 4);
    let tags_per_page = match version {
        VERSION | VERSION_COMPRESSED => 0,
        VERSION_ENCRYPTED => 1,
        VERSION_COPIED => ENVELOPE_TAGS,
        version => return Err(RecordError::Version(version)),
    };
    let length = u32::from(u16_at(bytes, 6)) * UNIT;
    let pages = usize::from(u16_at(bytes, PAGES));
    let extents = usize::from(u16_at(bytes, EXTENTS));
    let tags = pages * tags_per_page;
    let is_consistent = match version {
        VERSION_COMPRESSED => {
            (extents.max(1)..=FRAME_PAGES).contains(&pages)
                && (UNIT..=pages as u32 * PAGE / 8 * 7).contains(&length)
        }
        _ => {
            pages <= MAX_PAGES
                && extents <= MAX_EXTENTS
                && length == header_length(extents, pages, tags)
        }
    };
    if !is_consistent || bytes.len() < length as usize {
        return Err(RecordError::Malformed);
    }
    let bytes = &bytes[..length as usize];
    if header_crc(bytes) != u32_at(bytes, CRC) {
        return Err(RecordError::HeaderCrc);
    }
    let is_foreign = bytes[BLOCK..EPOCH] != block.encode() || u32_at(bytes, OFFSET) != offset;
    if is_foreign && !is_planted(InjectedBug::RecordIdentity) {
        return Err(RecordError::Foreign);
    }
    let previous = (offset == 0 && u64_at(bytes, PREVIOUS) != u64::MAX)
        .then(|| (BlockIndex(u64_at(bytes, PREVIOUS)), u32_at(bytes, PREVIOUS_END)));
    let place = Place {
        block,
        epoch: Epoch(u64_at(bytes, EPOCH)),
        sequence: u64_at(bytes, SEQUENCE),
        offset,
        previous,
    };
    let extents_end = FIXED + extents * EXTENT;
    let crcs_end = FIXED + extents * EXTENT + pages * 4;
    let extents = bytes[FIXED..extents_end]
        .as_chunks()
        .0
        .iter()
        .map(decode_extent)
        .collect::<Result<Vec<_>, _>>()?;
    let stored: u64 = extents
        .iter()
        .filter(|extent| extent.kind == ExtentKind::Data)
        .map(|extent| u64::from(extent.count))
        .sum();
    if stored != pages as u64 {
        return Err(RecordError::Malformed);
    }
    let page_crcs =
        bytes[extents_end..crcs_end].as_chunks::<4>().0.iter().map(|crc| u32_at(crc, 0)).collect();
    let tags = bytes[crcs_end..].as_chunks().0[..tags].to_vec();
    let frame = (version == VERSION_COMPRESSED).then(|| decode_frame(bytes, &extents, pages));
    let frame = frame.map(|it| it.ok_or(RecordError::Malformed)).transpose()?;
    let clock =
        extents.is_empty().then(|| ClockRecord::decode(&bytes[FIXED..]).map(Box::new)).flatten();
    Ok(Header { place, length, extents, page_crcs, tags, frame, clock, pages: OnceLock::new() })
}

fn header_crc(header: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&header[..CRC]);
    crc.update(&[0; 4]);
    crc.update(&header[FIXED..]);
    crc.finalize()
}

/// Gives the header at the start of `bytes` the magic, the place and the CRC of the first record of `block`.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn make_own(bytes: &mut [u8], block: BlockRef) -> Option<()> {
    let length = usize::from(u16_at(bytes.get(..FIXED)?, 6)) * UNIT as usize;
    let header = bytes.get_mut(..length.max(FIXED))?;
    header[..4].copy_from_slice(&MAGIC);
    header[BLOCK..EPOCH].copy_from_slice(&block.encode());
    header[OFFSET..PREVIOUS_END].fill(0);
    header[CRC..FIXED].fill(0);
    let crc = crc32fast::hash(header);
    header[CRC..FIXED].copy_from_slice(&crc.to_le_bytes());
    Some(())
}

fn decode_frame(record: &[u8], extents: &[RecordExtent], pages: usize) -> Option<Frame> {
    let rest = &record[FIXED + extents.len() * EXTENT + pages * 4..];
    let frame = rest[FRAME_PREFIX..].get(..u16_at(rest, 2).into())?;
    let is_valid = u16_at(rest, 0) == ZSTANDARD
        && compressed_length(pages, frame.len()) as usize <= record.len()
        && extents.iter().all(|extent| extent.kind == ExtentKind::Data);
    is_valid.then(|| Frame { bytes: Bytes::copy_from_slice(frame), pages })
}

impl Header {
    /// The pages of a compressed record, if they match their CRCs. Only the first call takes time.
    pub(crate) fn decompressed(&self) -> Option<&Bytes> {
        let decompress = || self.frame.as_ref()?.decompress().filter(|it| self.are_intact(0, it));
        self.pages.get_or_init(decompress).as_ref()
    }

    /// Keeps only the [decompressed](Self::decompressed) pages, so that they can be written again without the frame.
    pub(crate) fn drop_frame(&mut self) {
        self.decompressed();
        self.frame = None;
    }

    /// The envelope of page number `index`, if it is encrypted.
    pub(crate) fn envelope(&self, index: usize) -> Option<Envelope> {
        if self.tags.len() > self.page_crcs.len() {
            return self.tags.as_flattened().as_chunks().0.get(index).copied();
        }
        let mut envelope = [0; size_of::<Envelope>()];
        envelope[..24].copy_from_slice(&self.place.block.encode());
        envelope[24..31].copy_from_slice(&self.place.sequence.to_le_bytes()[..7]);
        envelope[31] = index as u8;
        envelope[32..].copy_from_slice(self.tags.get(index)?);
        Some(envelope)
    }

    /// The block, the sequence number and the number that page `index` was encrypted for, and its tag.
    pub(crate) fn origin(&self, index: usize) -> Option<(BlockRef, u64, usize, Tag)> {
        if self.tags.len() <= self.page_crcs.len() {
            return Some((self.place.block, self.place.sequence, index, *self.tags.get(index)?));
        }
        origin_in(&self.envelope(index)?)
    }

    /// Size of the whole record in bytes.
    pub(crate) fn record_length(&self) -> u32 {
        self.length + if self.frame.is_some() { 0 } else { PAGE * self.page_crcs.len() as u32 }
    }

    /// Whether `pages`, from number `first` in the record on, match their CRCs.
    pub(crate) fn are_intact(&self, first: usize, pages: &[u8]) -> bool {
        let is_intact = |(page, index)| self.page_crcs.get(index) == Some(&crc32fast::hash(page));
        is_planted(InjectedBug::PageCrc) || pages_in(pages).zip(first..).all(is_intact)
    }
}

/// The [origin](Header::origin) that an envelope names.
pub(crate) fn origin_in(envelope: &Envelope) -> Option<(BlockRef, u64, usize, Tag)> {
    let block = BlockRef::decode(envelope.first_chunk()?).ok()?;
    let sequence = u64_at(envelope, 24) & (u64::MAX >> 8);
    Some((block, sequence, envelope[31].into(), *envelope.last_chunk()?))
}

fn decode_extent(bytes: &[u8; EXTENT]) -> Result<RecordExtent, RecordError> {
    let kind = match u32_at(bytes, 12) {
        0 => ExtentKind::Data,
        1 => ExtentKind::Zero,
        _ => return Err(RecordError::Malformed),
    };
    Ok(RecordExtent { page: u64_at(bytes, 0), count: u32_at(bytes, 8), kind })
}

#[cfg(test)]
mod tests;
