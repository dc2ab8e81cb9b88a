//! Reads the records of RocksDB's write-ahead log and of its manifest.
//!
//! The format is in RocksDB's `db/log_format.h`. A file consists of blocks of 32 KiB. A write is one
//! record, or several if it crosses the end of a block. If less than a header is left of a block, it
//! is filled with zeros.
//!
//! | offset | size | field                                                                   |
//! |-------:|-----:|-------------------------------------------------------------------------|
//! |      0 |    4 | CRC-32C of the rest, rotated right by 15 bits, plus 0xa282ead8           |
//! |      4 |    2 | size of the data                                                        |
//! |      6 |    1 | type: 1 a whole write, 2 its first part, 3 a middle one, 4 the last one |
//! |      7 |      | data                                                                    |

const BLOCK_SIZE: usize = 32 << 10;
const HEADER_SIZE: usize = 7;
const WHOLE: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;

/// The length of the whole, intact writes at the start of a file.
pub(super) fn intact_len(bytes: &[u8]) -> usize {
    let mut at = 0;
    let mut len = 0;
    while let Some((kind, data)) = record_at(bytes, at) {
        at += HEADER_SIZE + data.len();
        if matches!(kind, WHOLE | LAST) {
            len = at;
        }
        let rest = BLOCK_SIZE - at % BLOCK_SIZE;
        if rest < HEADER_SIZE {
            at += rest;
        }
    }
    len
}

/// The data at the start of each intact write that begins at `from` or later, also behind damage.
pub(super) fn writes(bytes: &[u8], from: usize) -> impl DoubleEndedIterator<Item = &[u8]> {
    (from..bytes.len()).filter_map(|at| match record_at(bytes, at)? {
        (WHOLE | FIRST, data) => Some(data),
        _ => None,
    })
}

/// The sequence number of the first change of a write in a write-ahead log (`db/write_batch.cc`).
pub(super) fn sequence(write: &[u8]) -> Option<u64> {
    write.first_chunk().copied().map(u64::from_le_bytes)
}

/// The type and the data of the record at `at`; `None` if it is not intact.
fn record_at(bytes: &[u8], at: usize) -> Option<(u8, &[u8])> {
    let block_end = bytes.len().min((at / BLOCK_SIZE + 1) * BLOCK_SIZE);
    let (header, rest) = bytes.get(at..block_end)?.split_first_chunk::<HEADER_SIZE>()?;
    let [a, b, c, d, low, high, kind @ WHOLE..=LAST] = *header else { return None };
    let data = rest.get(..usize::from(u16::from_le_bytes([low, high])))?;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&[kind]), data);
    let stored = crc.rotate_right(15).wrapping_add(0xa282_ead8);
    (stored == u32::from_le_bytes([a, b, c, d])).then_some((kind, data))
}
