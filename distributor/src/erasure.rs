//! Cuts a block into the pieces of an [`ErasureCode`], and computes missing data from other pieces. Pure.
//!
//! The parity is that of `reed-solomon-simd`: Reed-Solomon over GF(2^16). It is part of our format. The crate's README
//! ("Compatibility") promises the same bytes in all versions for multiples of 64 bytes, and a golden test checks that.
//!
//! The crate's decoder takes 0.3 ms however little it decodes. But the code is linear: a missing piece is the sum of the
//! others, each times a factor. So the decoder runs once for each set of pieces, to find those factors.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use reed_solomon_simd::engine::{DefaultEngine, Engine, GfElement, tables, utils};
use torus_blockstore::{ErasureCode, Piece};

/// Pieces are coded in independent chunks of this many bytes: the low bytes of 32 elements, then their high bytes
/// (`Naive::mul` in the crate).
pub(crate) const CHUNK: u32 = 64;
type Chunk = [u8; CHUNK as usize];

/// The same chunks of different pieces of one block.
pub(crate) type Sources = BTreeMap<Piece, Bytes>;

/// Encodes a block into pieces. `None` if the parity does not reproduce the data, which means this machine is faulty.
pub(crate) fn cut(code: ErasureCode, content: &[u8], block_size: u32) -> Option<Vec<Bytes>> {
    let mut padded = vec![0; block_size as usize];
    padded.get_mut(..content.len())?.copy_from_slice(content);
    let mut padded = Bytes::from(padded);
    let size = code.piece_size(block_size) as usize;
    let mut pieces: Vec<Bytes> = (0..code.data()).map(|_| padded.split_to(size)).collect();
    let parity = reed_solomon_simd::encode(code.data(), code.parity(), &pieces).ok()?;
    pieces.extend(parity.into_iter().map(Bytes::from));

    let last: Sources = code.pieces().zip(pieces.clone()).skip(code.parity()).collect();
    let is_right = |piece: Piece| decode(piece, &last).as_ref() == Some(&pieces[piece.index()]);
    code.pieces().take(code.parity()).all(is_right).then_some(pieces)
}

/// The first `length` bytes of a block, from whole pieces. `None` if they are too few.
pub(crate) fn join(code: ErasureCode, sources: &Sources, length: u32) -> Option<Bytes> {
    let data: Option<Vec<Bytes>> =
        code.pieces().take(code.data()).map(|piece| decode(piece, sources)).collect();
    let mut content = data?.concat();
    content.truncate(length as usize);
    Some(content.into())
}

/// The chunks of a data piece that correspond to `sources`. `None` if these are too few, or differ in length.
pub(crate) fn decode(wanted: Piece, sources: &Sources) -> Option<Bytes> {
    if let Some(known) = sources.get(&wanted) {
        return Some(known.clone());
    }
    let factors = factors(wanted, sources.keys().copied().collect())?;
    let length = sources.values().next()?.len();
    let engine = DefaultEngine::new();
    let logarithms = &tables::get_exp_log().log;
    let mut sum: Vec<Chunk> = vec![[0; _]; length / size_of::<Chunk>()];
    let mut term = sum.clone();
    for (source, factor) in sources.values().zip(factors).filter(|(_, factor)| *factor != 0) {
        if source.len() != term.as_flattened().len() {
            return None;
        }
        term.as_flattened_mut().copy_from_slice(source);
        engine.mul(&mut term, logarithms[usize::from(factor)]);
        utils::xor(&mut sum, &term);
    }
    Some(sum.into_flattened().into())
}

/// The factor of each source in a missing data piece.
fn factors(wanted: Piece, sources: Vec<Piece>) -> Option<Vec<GfElement>> {
    type Known = BTreeMap<(Piece, Vec<Piece>), Option<Vec<GfElement>>>;
    static KNOWN: Mutex<Known> = Mutex::new(BTreeMap::new());
    KNOWN
        .lock()
        .entry((wanted, sources))
        .or_insert_with_key(|(wanted, sources)| find_factors(*wanted, sources))
        .clone()
}

/// Decodes chunks in which source `n` has a 1 as its element `n`, and zeros otherwise.
fn find_factors(wanted: Piece, sources: &[Piece]) -> Option<Vec<GfElement>> {
    let code = wanted.code();
    let mut data = Vec::new();
    let mut parity = Vec::new();
    for (at, source) in sources.iter().enumerate() {
        let mut unit: Chunk = [0; _];
        unit[at] = 1;
        match source.index().checked_sub(code.data()) {
            None => data.push((source.index(), unit)),
            Some(index) => parity.push((index, unit)),
        }
    }
    let decoded = reed_solomon_simd::decode(code.data(), code.parity(), data, parity).ok()?;
    let (low, high) = decoded.get(&wanted.index())?.split_at(size_of::<Chunk>() / 2);
    Some((0..sources.len()).map(|at| GfElement::from_le_bytes([low[at], high[at]])).collect())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn content() -> Vec<u8> {
        crate::testing::noise(4000)
    }

    #[test]
    fn golden_parity() {
        let mut lines = String::new();
        for code in ErasureCode::ALL {
            for piece in &cut(code, &content(), 4096).unwrap()[code.data()..] {
                lines += &format!(
                    "{code}: {:x} ... CRC {:08x}\n",
                    piece.slice(..16),
                    crc32fast::hash(piece)
                );
            }
        }
        expect![[r#"
            2+1: 49aa08e22d7204f558534e5df6505d12 ... CRC 1b070b27
            2+2: 7e7b74a78b8614f8dad0dda5951d465c ... CRC 68215b9c
            2+2: 37d17c45a6f4100d828393f8634d1b4e ... CRC 82ceea25
            4+2: 9ef52ca0fdd52b0f6a39953385c98be6 ... CRC f2d36c8f
            4+2: b986af69f671252e332e09a76318097b ... CRC 1ac6df19
        "#]]
        .assert_eq(&lines);
    }

    #[test]
    fn any_pieces_give_the_block_and_its_ranges_if_they_are_enough() {
        for code in ErasureCode::ALL {
            let pieces = cut(code, &content(), 4096).unwrap();
            for set in 0..1_u32 << code.width() {
                let all = code.pieces().zip(pieces.clone());
                let mut sources: Sources =
                    all.filter(|(piece, _)| set >> piece.index() & 1 == 1).collect();
                let is_enough = sources.len() >= code.data();
                assert_eq!(
                    join(code, &sources, 4000),
                    is_enough.then(|| content().into()),
                    "{code}, {set:b}"
                );
                sources.values_mut().for_each(|bytes| *bytes = bytes.slice(192..320));
                for piece in code.pieces().take(code.data()).filter(|_| is_enough) {
                    assert_eq!(
                        decode(piece, &sources),
                        Some(pieces[piece.index()].slice(192..320))
                    );
                }
            }
        }
    }
}
