//! The stored parts of a block table. Integers are little-endian.
//!
//! | offset | size | field  | meaning                                                        |
//! |-------:|-----:|--------|----------------------------------------------------------------|
//! |      0 |    4 | count  | numbers in this part                                           |
//! |      4 |    4 | live…  | live pages of each; 2^32-1 for an unused number                |
//! |      … |      | blocks | a [`BlockSet`] of the blocks, in order of their numbers        |
//!
//! From level 9 on, a retired block has 2^15 added to its count. And a part may have a *tally*, which replaces its counts:
//! a `u16` for each number, and 2^16-1 for an unused one. It has an eighteenth of the size.

use std::sync::Arc;

use torus_blockstore::{BlockRef, BlockSet, Seal};

use super::{BlockTable, FREE, FREE_SLOT, PART_NUMBERS, Part, RETIRED};

/// A block with its count.
type Stored = (BlockRef, Seal, u16);

impl BlockTable {
    /// Encodes one part. All its blocks must be sealed.
    pub(crate) fn encode_part(&self, slots: &Part) -> Vec<u8> {
        let mut out = (slots.len() as u32).to_le_bytes().to_vec();
        let mut blocks = BlockSet::new(self.spec.clone());
        for slot in &**slots {
            let is_used = slot.live != FREE;
            out.extend_from_slice(&if is_used { slot.live.into() } else { u32::MAX }.to_le_bytes());
            if is_used {
                blocks.push(self.name(slot), Seal { length: slot.length, crc: slot.crc });
            }
        }
        out.extend_from_slice(&blocks.encode());
        out
    }

    /// Loads a part. `None` if the bytes are not valid.
    pub(crate) fn load_part(
        &mut self,
        part: u32,
        bytes: &[u8],
        tally: Option<&[u8]>,
    ) -> Option<()> {
        let first = part * PART_NUMBERS;
        let expected = self.count.checked_sub(first)?.min(PART_NUMBERS) as usize;
        let stored = decode(bytes, tally).filter(|stored| stored.len() == expected)?;
        let mut slots = Vec::with_capacity(PART_NUMBERS as usize);
        for (stored, number) in stored.into_iter().zip(first..) {
            self.free.extend(stored.is_none().then_some(number));
            slots
                .push(stored.map_or(FREE_SLOT, |(block, seal, live)| self.slot(block, live, seal)));
        }
        *self.parts.get_mut(part as usize)? = Some(Arc::new(slots));
        let is_noted = |(_, entry): &(u32, super::Entry)| entry.live == 0 || self.is_short(entry);
        for (number, entry) in self.entries_of(part).filter(is_noted).collect::<Vec<_>>() {
            self.set_dead(number, entry.live == 0);
            self.short.extend(self.is_short(&entry).then_some(number));
        }
        Some(())
    }
}

pub(crate) fn encode_tally(slots: &Part) -> Vec<u8> {
    slots.iter().flat_map(|slot| slot.live.to_le_bytes()).collect()
}

/// The blocks that a stored part needs. `None` if the bytes are not valid.
pub(crate) fn blocks_of_part(
    bytes: &[u8],
    tally: Option<&[u8]>,
) -> Option<impl Iterator<Item = BlockRef> + use<>> {
    let stored = decode(bytes, tally)?.into_iter().flatten();
    Some(stored.filter(|(.., live)| *live < RETIRED).map(|(block, ..)| block))
}

/// With `None` for unused numbers.
fn decode(bytes: &[u8], tally: Option<&[u8]>) -> Option<Vec<Option<Stored>>> {
    let (count, rest) = bytes.split_first_chunk()?;
    let count = Some(u32::from_le_bytes(*count)).filter(|count| *count <= PART_NUMBERS)? as usize;
    let (counts, blocks) = rest.split_at_checked(4 * count)?;
    let blocks = BlockSet::decode(blocks)?;
    let (mut blocks, mut stored) = (blocks.iter(), Vec::with_capacity(count));
    for live in counts.as_chunks().0.iter().map(|live| u32::from_le_bytes(*live)) {
        stored.push(match live {
            u32::MAX => None,
            _ => {
                let found = blocks.next()?;
                // Without the `crc` layer the table has no checksums, only the peers do.
                let seal = Seal { length: found.length, crc: found.crc.unwrap_or(0) };
                Some((found.block, seal, live.try_into().ok().filter(|live| *live != FREE)?))
            }
        });
    }
    if blocks.next().is_some() || tally.is_some_and(|tally| tally.len() != 2 * count) {
        return None;
    }
    for (stored, live) in stored.iter_mut().zip(tally.unwrap_or_default().as_chunks().0) {
        match u16::from_le_bytes(*live) {
            FREE => *stored = None,
            live => stored.as_mut()?.2 = live,
        }
    }
    Some(stored)
}
