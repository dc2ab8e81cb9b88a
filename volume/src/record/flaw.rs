//! Recognises a record of which one byte has changed. Pure.

use torus_blockstore::field::{u16_at, u32_at};
use torus_blockstore::{BlockRef, Epoch};

use super::{CRC, FIXED, UNIT, decode_header, header_crc, pages_in, resembles_record};

/// The offset of the header's size.
const UNITS: usize = 6;
/// The CRC-32 (IEEE) polynomial, with its bits reversed.
const POLYNOMIAL: u32 = 0xedb8_8320;

/// Whether `bytes`, which are at `offset` of `block`, start with an invalid record that changing one byte would make
/// valid. By chance, that also holds for one in 4,000 records with a single torn page.
pub(crate) fn has_one_wrong_byte(bytes: &[u8], block: BlockRef, epoch: Epoch, offset: u32) -> bool {
    if bytes.len() < UNIT as usize || !resembles_record(bytes, block, epoch, offset) {
        return false;
    }
    let Ok(header) = decode_header(bytes, block, offset) else {
        return is_header_one_byte_off(bytes, block, offset);
    };
    let pages = pages_in(&bytes[header.length as usize..]);
    let mut wrong = pages
        .zip(&header.page_crcs)
        .map(|(page, crc)| (page, crc32fast::hash(page) ^ crc))
        .filter(|(_, difference)| *difference != 0);
    let (Some((page, difference)), None) = (wrong.next(), wrong.next()) else { return false };
    // A torn write over unused space leaves a sector of zeros, which is one byte off if it had one nonzero byte.
    let is_written =
        |at: usize| page[at - at % UNIT as usize..][..UNIT as usize].iter().any(|byte| *byte != 0);
    wrong_byte(page.len(), difference).is_some_and(|(at, _)| is_written(at))
}

fn is_header_one_byte_off(bytes: &[u8], block: BlockRef, offset: u32) -> bool {
    // The checksum cannot locate a wrong byte in itself or in the size field, so all values of these are tried.
    let fields = [UNITS, UNITS + 1].into_iter().chain(CRC..FIXED);
    let guesses = fields.flat_map(|at| (1..=u8::MAX).map(move |bits| (at, bits)));
    let length = usize::from(u16_at(bytes, UNITS)) * UNIT as usize;
    let header = bytes.get(..length).filter(|header| !header.is_empty());
    let located = header.and_then(|it| wrong_byte(length, header_crc(it) ^ u32_at(it, CRC)));
    let mut changed = bytes.to_vec();
    located.into_iter().chain(guesses).any(|(at, bits)| {
        changed[at] ^= bits;
        let is_valid = decode_header(&changed, block, offset).is_ok();
        changed[at] ^= bits;
        is_valid
    })
}

/// Finds the position among `length` bytes, and the flipped bits, that change their CRC-32 by `difference`.
///
/// A CRC is linear. So the difference is what the register holds after only the changed bits and the zeros behind them
/// have passed through it. This runs the register backwards until only those bits are left.
fn wrong_byte(length: usize, mut difference: u32) -> Option<(usize, u8)> {
    (0..length).rev().find_map(|at| {
        for _ in 0..u8::BITS {
            let carry = difference >> 31;
            difference = (difference ^ (carry * POLYNOMIAL)) << 1 | carry;
        }
        Some((at, u8::try_from(difference).ok()?))
    })
}
