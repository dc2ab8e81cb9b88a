//! The entries of the [intent log](super::intent_log), and what they mean after a crash. Pure.
//!
//! An entry lies within one sector, so a crash cannot tear it. Integers are little-endian, and unused fields are 0.
//!
//! | offset | size | field  | meaning                                                                       |
//! |-------:|-----:|--------|-------------------------------------------------------------------------------|
//! |      0 |    8 | number | one more than that of the entry before                                        |
//! |      8 |    8 | slot   | or cell                                                                       |
//! |     16 |    8 | kind   | 1 open, 2 sealed, 3 put, 4 piece, 5 shared, 6 clear, 7 replaced, 8 confirmed  |
//! |     24 |   24 | name   | of the block or piece                                                         |
//! |     48 |    8 | seal   | `u32` length and `u32` CRC-32 of the block                                    |
//! |     56 |    4 | detail | CRC-32 of a piece; size of cells; in kinds 1 and 2, synced length + 1         |
//! |     60 |    4 | crc    | CRC-32 of the bytes before                                                    |
//!
//! Entries are synced together with the data that they describe, so a crash can leave them without it. A *confirmation* is
//! written after the sync. The seals that follow the last one count only if their data has the right checksum.
//!
//! The *synced length* of an open block (level 11) is written after the sync too, in another entry of kind 1.

use super::changes::Changes;
use super::slot::{PieceEntry, SealEntry, SlotIndex};
use crate::field::{self, Field};
use crate::small_file::corrected;
use crate::{BlockRef, Seal};

/// Encoded size of an entry.
pub(super) const INTENT_LEN: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    Set(SlotIndex, SealEntry),
    /// The slot has the old copy of a block that was put elsewhere.
    Replaced(SlotIndex),
    /// The data of all earlier entries is durable.
    Confirmed,
}

/// The result of checking the content of a slot against its seal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Intact,
    Torn,
    Unreadable,
}

impl Intent {
    pub(super) fn all_of(changes: &Changes) -> impl Iterator<Item = Self> {
        // A shared slot sorts before its cells.
        let set = changes.seals.iter().map(|(slot, entry)| Self::Set(*slot, *entry));
        set.chain(changes.replaced.iter().copied().map(Self::Replaced))
    }

    pub(super) fn encode(self, number: u64) -> Vec<u8> {
        let (slot, (kind, name, seal, detail)) = match self {
            Self::Set(slot, entry) => (slot.0, fields_of(entry)),
            Self::Replaced(slot) => (slot.0, (7, None, None, 0)),
            Self::Confirmed => (0, (8, None, None, 0)),
        };
        let name = name.map_or([0; BlockRef::LEN], |name| name.encode());
        let seal = seal.unwrap_or(Seal { length: 0, crc: 0 });
        let mut bytes = field::encode(&([number, slot, kind], (name, seal, detail)));
        crc32fast::hash(&bytes).put(&mut bytes);
        bytes
    }

    /// Decodes an entry and its number. `None` if the entry is damaged.
    pub(super) fn decode(bytes: &[u8]) -> Option<(u64, Self)> {
        let ((number, slot, kind), (name, seal, detail)) = Field::take(&mut &*bytes)?;
        let slot = SlotIndex(slot);
        let name = BlockRef::decode(&name).ok();
        let synced = u32::checked_sub(detail, 1);
        let intent = match kind {
            1_u64 => Self::Set(slot, SealEntry::Open(name?, synced)),
            2 => Self::Set(slot, SealEntry::Sealed(name?, seal, synced)),
            3 => Self::Set(slot, SealEntry::Put(name?, seal)),
            4 => Self::Set(slot, SealEntry::Piece(PieceEntry { name: name?, seal, crc: detail })),
            5 => Self::Set(slot, SealEntry::Shared(detail)),
            6 => Self::Set(slot, SealEntry::Clear),
            7 => Self::Replaced(slot),
            _ => Self::Confirmed,
        };
        (intent.encode(number) == bytes).then_some((number, intent))
    }
}

fn fields_of(entry: SealEntry) -> (u64, Option<BlockRef>, Option<Seal>, u32) {
    let detail = |synced: Option<u32>| synced.map_or(0, |length| length + 1);
    match entry {
        SealEntry::Open(name, synced) => (1, Some(name), None, detail(synced)),
        SealEntry::Sealed(name, seal, synced) => (2, Some(name), Some(seal), detail(synced)),
        SealEntry::Put(name, seal) => (3, Some(name), Some(seal), 0),
        SealEntry::Piece(PieceEntry { name, seal, crc }) => (4, Some(name), Some(seal), crc),
        SealEntry::Shared(size) => (5, None, None, size),
        SealEntry::Clear => (6, None, None, 0),
    }
}

/// What a place of the ring holds.
#[derive(Clone, Copy)]
enum Place {
    Empty,
    Damaged,
    Entry(u64, Intent),
}

impl Place {
    fn of(bytes: &[u8]) -> Self {
        if bytes == [0; INTENT_LEN] {
            return Self::Empty;
        }
        let entry = Intent::decode(bytes).or_else(|| Intent::decode(&corrected(bytes)?));
        entry.map_or(Self::Damaged, |(number, intent)| Self::Entry(number, intent))
    }

    fn number(&self) -> Option<u64> {
        if let Self::Entry(number, _) = self { Some(*number) } else { None }
    }
}

/// Reads the log in a ring whose header holds `start`: its first entry's number, and the entries (`None` if lost).
///
/// The log ends at a *gap*: a place that is empty or has another number. But all entries before a confirmation were
/// synced, so a gap there is damage. A loss that no confirmation follows looks like the end.
pub(super) fn live_entries(ring: &[u8], mut start: u64) -> (u64, Vec<Option<Intent>>) {
    let places: Vec<_> = ring.chunks(INTENT_LEN).map(Place::of).collect();
    let capacity = places.len() as u64;
    let mut intents = Vec::new();
    let mut gap = None;
    // An entry from a later lap of the ring shows that the disk has lost a write of the header.
    let numbers = || places.iter().filter_map(Place::number);
    while let Some(later) = numbers().filter(|it| *it >= start + capacity).min() {
        start = later;
        intents = vec![None];
    }
    for number in start..start + capacity {
        let intent = match places[usize::try_from(number % capacity).unwrap_or_default()] {
            Place::Entry(found, intent) if found == number => Some(intent),
            Place::Damaged => None,
            Place::Entry(..) | Place::Empty => {
                gap.get_or_insert(intents.len());
                None
            }
        };
        if intent == Some(Intent::Confirmed) {
            gap = None;
        }
        intents.push(intent);
    }
    intents.truncate(gap.unwrap_or(intents.len()));
    (start, intents)
}

/// The changes of the tables that follow from a log. `None` is a damaged entry. `check` compares a slot with a length and a checksum.
pub(super) fn replay(
    log: &[Option<Intent>],
    check: impl Fn(SlotIndex, Seal) -> Content,
) -> Changes {
    let confirmed = log.iter().rposition(|it| *it == Some(Intent::Confirmed)).unwrap_or(0);
    let mut changes = Changes::default();
    let mut is_all_intact = !log.contains(&None);
    for (at, intent) in log.iter().enumerate().filter_map(|(at, it)| Some((at, (*it)?))) {
        match intent {
            Intent::Set(slot, entry) => {
                // With an outdated header, the log reaches back to a former use of the slot.
                changes.replaced.remove(&slot);
                let unconfirmed = entry.content_seal(slot).filter(|_| at >= confirmed);
                let content = unconfirmed.map_or(Content::Intact, |seal| check(slot, seal));
                is_all_intact &= content == Content::Intact;
                match (content, entry) {
                    // The block stays open, because its first records may have been flushed.
                    (Content::Torn, SealEntry::Sealed(block, _, synced)) => {
                        changes.name(slot, SealEntry::Open(block, synced));
                    }
                    (Content::Torn, _) => {}
                    // A read error does not show that the sync was interrupted.
                    (Content::Intact | Content::Unreadable, _) => changes.name(slot, entry),
                }
            }
            Intent::Replaced(slot) if is_all_intact => _ = changes.replaced.insert(slot),
            // The old copy is kept. If there are two copies, recovery chooses the better one.
            Intent::Replaced(_) | Intent::Confirmed => {}
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::conformance::block;

    #[test]
    fn golden_bytes() {
        let entry = SealEntry::Put(block(5), Seal { length: 0x200, crc: 0x0403_0201 });
        let intent = Intent::Set(SlotIndex(9), entry);
        let start = [7, 9, 3].map(u64::to_le_bytes).concat();
        let mut bytes =
            [&start, &block(5).encode()[..], &[0, 2, 0, 0, 1, 2, 3, 4, 0, 0, 0, 0]].concat();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        assert_eq!(intent.encode(7), bytes);
        assert_eq!(Intent::decode(&bytes), Some((7, intent)));
        for at in 0..INTENT_LEN {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(Intent::decode(&damaged), None, "byte {at}");
        }
    }

    #[test]
    fn an_entry_without_a_synced_length_has_the_bytes_of_level_10() {
        for (synced, detail) in [(None, [0, 0]), (Some(0), [1, 0]), (Some(0x200), [1, 2])] {
            let sealed = SealEntry::Sealed(block(5), Seal::of(&[1; 0x400]), synced);
            for entry in [SealEntry::Open(block(5), synced), sealed] {
                let intent = Intent::Set(SlotIndex(9), entry);
                assert_eq!(intent.encode(7)[56..60], [detail, [0, 0]].concat());
                assert_eq!(Intent::decode(&intent.encode(7)), Some((7, intent)));
            }
        }
    }

    #[test]
    fn an_unreadable_copy_is_kept_and_replaces_nothing() {
        let put = SealEntry::Put(block(5), Seal::of(&[1]));
        let log = [Intent::Set(SlotIndex(2), put), Intent::Replaced(SlotIndex(1))];
        let changes = replay(&log.map(Some), |_, _| Content::Unreadable);
        assert_eq!(Vec::from_iter(Intent::all_of(&changes)), log[..1]);
    }

    #[test]
    fn an_old_copy_stays_if_the_entry_of_the_new_one_is_damaged() {
        let log = [None, Some(Intent::Replaced(SlotIndex(1))), Some(Intent::Confirmed)];
        assert_eq!(replay(&log, |_, _| Content::Intact).count(), 0);
    }
}
