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
//! From level 10 on, a block of the log that a history keeps may have a count of zero.
//!
//! If a part has compressed pages (level 9), 2^31 is added to `count`, and a `u32` for each number follows the counts: the bytes
//! that compression saves. They follow the counts of a tally in the same way.

use std::sync::Arc;

use torus_blockstore::{BlockRef, BlockSet, Seal};

use super::{BlockTable, Entries, FREE, FREE_SLOT, PART_NUMBERS, Part, RETIRED};

/// Is added to the count of a part that lists saved bytes.
const HAS_SAVED: u32 = 1 << 31;

/// A block with its count.
pub(crate) type Listed = (BlockRef, Seal, u16);

impl BlockTable {
    /// Encodes one part. All its blocks must be sealed.
    pub(crate) fn encode_part(&self, part: &Part) -> Vec<u8> {
        let saved = encode_saved(part);
        let count = part.slots.len() as u32 + if saved.is_empty() { 0 } else { HAS_SAVED };
        let mut out = count.to_le_bytes().to_vec();
        let mut blocks = BlockSet::new(self.spec.clone());
        for slot in &part.slots {
            let is_used = slot.live != FREE;
            out.extend_from_slice(&if is_used { slot.live.into() } else { u32::MAX }.to_le_bytes());
            if is_used {
                blocks.push(self.name(slot), Seal { length: slot.length, crc: slot.crc });
            }
        }
        [out, saved, blocks.encode()].concat()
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
        let (stored, saved) = decode(bytes, tally).filter(|(it, _)| it.len() == expected)?;
        let mut slots = Vec::with_capacity(PART_NUMBERS as usize);
        for (stored, number) in stored.into_iter().zip(first..) {
            self.free.extend(stored.is_none().then_some(number));
            slots
                .push(stored.map_or(FREE_SLOT, |(block, seal, live)| self.slot(block, live, seal)));
        }
        *self.parts.get_mut(part as usize)? = Some(Arc::new(Entries { slots, saved }));
        let is_noted = |(_, entry): &(u32, super::Entry)| entry.live == 0 || self.is_short(entry);
        for (number, entry) in self.entries_of(part).filter(is_noted).collect::<Vec<_>>() {
            self.set_dead(number, entry.live == 0);
            self.short.extend(self.is_short(&entry).then_some(number));
        }
        Some(())
    }
}

pub(crate) fn encode_tally(part: &Part) -> Vec<u8> {
    part.slots.iter().flat_map(|slot| slot.live.to_le_bytes()).chain(encode_saved(part)).collect()
}

/// Encodes the bytes that compression saves in each block. Empty if it saves nothing.
fn encode_saved(part: &Part) -> Vec<u8> {
    let count = if part.saved.iter().any(|it| *it > 0) { part.slots.len() as u32 } else { 0 };
    (0..count).flat_map(|number| part.saved(number).to_le_bytes()).collect()
}

/// The blocks of a stored part, except the retired ones. `None` if the bytes are not valid.
pub(crate) fn blocks_of_part(
    bytes: &[u8],
    tally: Option<&[u8]>,
) -> Option<impl Iterator<Item = Listed> + use<>> {
    let stored = decode(bytes, tally)?.0.into_iter().flatten();
    Some(stored.filter(|(.., live)| *live < RETIRED))
}

/// The blocks, with `None` for unused numbers, and their saved bytes.
fn decode(bytes: &[u8], tally: Option<&[u8]>) -> Option<(Vec<Option<Listed>>, Vec<u32>)> {
    let (first, rest) = bytes.split_first_chunk()?;
    let first = u32::from_le_bytes(*first);
    let count = Some(first & !HAS_SAVED).filter(|count| *count <= PART_NUMBERS)? as usize;
    let (counts, rest) = rest.split_at_checked(4 * count)?;
    let (saved, blocks) = rest.split_at_checked(if first < HAS_SAVED { 0 } else { 4 * count })?;
    let (tally, saved) =
        tally.map_or(Some((&[][..], saved)), |it| it.split_at_checked(2 * count))?;
    let blocks = BlockSet::decode(blocks)?;
    let mut blocks = blocks.iter();
    let mut stored = Vec::with_capacity(count);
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
    if blocks.next().is_some() || ![0, 4 * count].contains(&saved.len()) {
        return None;
    }
    for (stored, live) in stored.iter_mut().zip(tally.as_chunks().0) {
        match u16::from_le_bytes(*live) {
            FREE => *stored = None,
            live => stored.as_mut()?.2 = live,
        }
    }
    Some((stored, saved.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it)).collect()))
}
