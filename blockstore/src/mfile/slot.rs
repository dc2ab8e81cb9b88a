//! The entries of a slot in the two tables, and their meaning when the store is opened.
//!
//! `map-current.blk` has 24 bytes per slot: an encoded [`BlockRef`]. A crash can tear an entry. It
//! is valid only if the seal table confirms it.
//!
//! `seal-current.blk` has 16 bytes per slot, so that no entry crosses a sector. Integers are
//! little-endian. If an entry is all zeros, the slot is free, whatever the map contains.
//!
//! | offset | size | field  | meaning                                                          |
//! |-------:|-----:|--------|------------------------------------------------------------------|
//! |      0 |    4 | length | sealed or synced length in bytes; 0 in state 1                   |
//! |      4 |    4 | crc    | CRC-32 (IEEE) of the content; 0 if open                          |
//! |      8 |    4 | state  | 1 open, 2 sealed, 3 open with a synced length (level 11)         |
//! |     12 |    4 | bind   | CRC-32 (IEEE) of `u64` slot number, `BlockRef`, bytes 0 to 11    |
//!
//! A seal entry is written after the map entry is durable, and for a sealed block also after its
//! content is. A slot is reused only after its cleared entry is durable. So a crash can leave only
//! these cases:
//!
//! | map entry   | seal entry        | the slot                                              |
//! |-------------|-------------------|-------------------------------------------------------|
//! | anything    | zero              | is free                                               |
//! | a reference | open, `bind` ok   | holds the block, unsettled                            |
//! | a reference | sealed, `bind` ok | holds the block, sealed                               |
//!
//! Corruption can cause two more:
//!
//! | map entry   | seal entry        | the slot                                              |
//! |-------------|-------------------|-------------------------------------------------------|
//! | a reference | `bind` is wrong   | holds the block, unsettled; any other copy is better. It is not listed, as the name may be wrong |
//! | invalid     | not zero          | holds a block without a name, and is not used again   |
//!
//! In both, a block may be stored that the store does not know. See [`BlockStore::may_hide_blocks`].
//!
//! [`BlockStore::may_hide_blocks`]: crate::BlockStore::may_hide_blocks

use crate::field::{array, u32_at};
use crate::{BlockRef, Seal};

/// The number of a slot, from 0, or that of a [cell](super::cells).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotIndex(pub(super) u64);

impl SlotIndex {
    /// The offset of the slot's entry in a table with entries of `len` bytes.
    pub(super) fn offset(self, len: usize) -> u64 {
        self.0 * len as u64
    }
}

/// What the cell of a piece holds. The [table of pieces](super::piece_table) stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PieceEntry {
    pub(super) name: BlockRef,
    pub(super) seal: Seal,
    pub(super) crc: u32,
}

/// The new entry of a slot in the seal table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SealEntry {
    /// An open block, with its synced length if the store records that.
    Open(BlockRef, Option<u32>),
    /// A sealed block, with its previous synced length, which applies if a crash tears the rest of the data.
    Sealed(BlockRef, Seal, Option<u32>),
    /// A sealed block that was written as a whole.
    Put(BlockRef, Seal),
    Piece(PieceEntry),
    /// A shared slot, with the size of its cells.
    Shared(u32),
    Clear,
}

impl SealEntry {
    /// The length and the checksum of the content of a sealed block or a piece. `None` for other entries.
    pub(super) fn content_seal(self, slot: SlotIndex) -> Option<Seal> {
        match self {
            Self::Sealed(_, seal, _) | Self::Put(_, seal) => Some(seal),
            Self::Piece(piece) => Some(Seal { length: slot.cell_size(), crc: piece.crc }),
            Self::Open(..) | Self::Shared(_) | Self::Clear => None,
        }
    }
}

const LENGTH: usize = 0;
const CONTENT_CRC: usize = 4;
const STATE: usize = 8;
const BIND: usize = 12;
const OPEN: u32 = 1;
const SEALED: u32 = 2;
const SYNCED: u32 = 3;

/// Encoded size of an entry of the seal table.
pub(super) const SEAL_LEN: usize = BIND + size_of::<u32>();

/// The entry of a free slot in the seal table.
pub(super) const FREE: [u8; SEAL_LEN] = [0; SEAL_LEN];

/// The seal entry of a slot that holds `block`. The block is open if `seal` is `None`.
pub(super) fn encode(slot: SlotIndex, block: BlockRef, seal: Option<Seal>) -> [u8; SEAL_LEN] {
    let state = if seal.is_some() { SEALED } else { OPEN };
    encode_state(slot, block, state, seal.unwrap_or(Seal { length: 0, crc: 0 }))
}

/// The seal entry of an open block with the synced length `length`.
pub(super) fn encode_synced(slot: SlotIndex, block: BlockRef, length: u32) -> [u8; SEAL_LEN] {
    encode_state(slot, block, SYNCED, Seal { length, crc: 0 })
}

fn encode_state(slot: SlotIndex, block: BlockRef, state: u32, seal: Seal) -> [u8; SEAL_LEN] {
    let Seal { length, crc } = seal;
    let mut entry = FREE;
    entry[LENGTH..CONTENT_CRC].copy_from_slice(&length.to_le_bytes());
    entry[CONTENT_CRC..STATE].copy_from_slice(&crc.to_le_bytes());
    entry[STATE..BIND].copy_from_slice(&state.to_le_bytes());
    let bind = bind(slot, &block.encode(), &entry);
    entry[BIND..].copy_from_slice(&bind.to_le_bytes());
    entry
}

fn bind(slot: SlotIndex, name: &[u8; BlockRef::LEN], entry: &[u8; SEAL_LEN]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&slot.0.to_le_bytes());
    crc.update(name);
    crc.update(&entry[..BIND]);
    crc.finalize()
}

/// The cases in the tables above.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Free,
    Open(BlockRef, Option<u32>),
    Sealed(BlockRef, Seal),
    Piece(PieceEntry),
    Unverified(BlockRef),
    InvalidRef,
}

/// Determines the case of a slot from its map entry and its seal entry.
pub(super) fn classify(
    slot: SlotIndex,
    name: &[u8; BlockRef::LEN],
    entry: &[u8; SEAL_LEN],
    block_size: u32,
) -> Found {
    if *entry == FREE {
        return Found::Free;
    }
    let Some(block) = BlockRef::decode(name).ok().filter(|block| block.piece().is_none()) else {
        return Found::InvalidRef;
    };
    if u32::from_le_bytes(array(entry, BIND)) != bind(slot, name, entry) {
        return Found::Unverified(block);
    }
    let seal = Seal { length: u32_at(entry, LENGTH), crc: u32_at(entry, CONTENT_CRC) };
    match u32_at(entry, STATE) {
        OPEN => Found::Open(block, None),
        SYNCED if seal.length <= block_size => Found::Open(block, Some(seal.length)),
        SEALED if seal.length <= block_size => Found::Sealed(block, seal),
        _ => Found::Unverified(block),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BlockIndex, BlockKind, INodeIndex, VolumeId};
    use expect_test::{Expect, expect};

    const SLOT: SlotIndex = SlotIndex(3);
    const SEAL: Seal = Seal { length: 0x1234, crc: 0x0a0b_0c0d };

    fn block() -> BlockRef {
        BlockRef {
            volume: VolumeId::new(1).unwrap(),
            kind: BlockKind::Data,
            inode: INodeIndex(2),
            index: BlockIndex(5),
        }
    }

    #[test]
    fn golden_bytes() {
        let entry = encode(SLOT, block(), Some(SEAL));
        assert_eq!(entry[..BIND], [0x34, 0x12, 0, 0, 0x0d, 0x0c, 0x0b, 0x0a, 2, 0, 0, 0]);
        let mut bound = vec![3, 0, 0, 0, 0, 0, 0, 0];
        bound.extend(block().encode());
        bound.extend(&entry[..BIND]);
        assert_eq!(u32_at(&entry, BIND), crc32fast::hash(&bound));
        assert_eq!(encode(SLOT, block(), None)[..BIND], [0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0]);
        let synced = encode_synced(SLOT, block(), 0x1200);
        assert_eq!(synced[..BIND], [0, 0x12, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0]);
        let found = classify(SLOT, &block().encode(), &synced, 0x8000);
        assert_eq!(found, Found::Open(block(), Some(0x1200)));
    }

    #[test]
    fn every_flipped_byte_is_detected() {
        let name = block().encode();
        let [open, sealed] = [None, Some(SEAL)].map(|seal| encode(SLOT, block(), seal));
        for intact in [open, sealed, encode_synced(SLOT, block(), 0x1200)] {
            for index in 0..SEAL_LEN {
                let mut entry = intact;
                entry[index] ^= 4;
                assert_eq!(classify(SLOT, &name, &entry, 0x8000), Found::Unverified(block()));
            }
        }
    }

    #[test]
    fn every_combination_has_one_meaning() {
        let other = BlockRef { index: BlockIndex(6), ..block() };
        let unknown_kind = [0xff; BlockRef::LEN];
        let mut seen = Vec::new();
        for (map, name) in [
            ("zero", [0; BlockRef::LEN]),
            ("undecodable", unknown_kind),
            ("reference", block().encode()),
        ] {
            for (seal, entry) in [
                ("zero", FREE),
                ("open", encode(SLOT, block(), None)),
                ("sealed", encode(SLOT, block(), Some(SEAL))),
                ("too long", encode(SLOT, block(), Some(Seal { length: 0x8001, crc: 0 }))),
                ("of another block", encode(SLOT, other, Some(SEAL))),
                ("of another slot", encode(SlotIndex(4), block(), Some(SEAL))),
                ("noise", [0xa5; SEAL_LEN]),
            ] {
                let found = match classify(SLOT, &name, &entry, 0x8000) {
                    Found::Free => "free",
                    Found::Open(..) => "open",
                    Found::Sealed(_, _) => "sealed",
                    Found::Piece(_) => "piece",
                    Found::Unverified(_) => "unverified",
                    Found::InvalidRef => "invalid reference",
                };
                seen.push(format!("{map:11} | {seal:16} | {found}\n"));
            }
        }
        let expected: Expect = expect![[r#"
            zero        | zero             | free
            zero        | open             | invalid reference
            zero        | sealed           | invalid reference
            zero        | too long         | invalid reference
            zero        | of another block | invalid reference
            zero        | of another slot  | invalid reference
            zero        | noise            | invalid reference
            undecodable | zero             | free
            undecodable | open             | invalid reference
            undecodable | sealed           | invalid reference
            undecodable | too long         | invalid reference
            undecodable | of another block | invalid reference
            undecodable | of another slot  | invalid reference
            undecodable | noise            | invalid reference
            reference   | zero             | free
            reference   | open             | open
            reference   | sealed           | sealed
            reference   | too long         | unverified
            reference   | of another block | unverified
            reference   | of another slot  | unverified
            reference   | noise            | unverified
        "#]];
        expected.assert_eq(&seen.concat());
    }
}
