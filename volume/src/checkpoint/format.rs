//! The format of an INode: header, branches and root. `extent` describes leaves, `table` the parts of
//! the block table. Integers are little-endian.
//!
//! The header, 72 bytes at the start of the stream:
//!
//! | offset | size | field   | meaning                       |
//! |-------:|-----:|---------|-------------------------------|
//! |      0 |    4 | magic   | `TIND`                        |
//! |      4 |    4 | version | 2                             |
//! |      8 |   16 | inode   | [`INodeRef`]                  |
//! |     24 |    8 | epoch   | of the writer                 |
//! |     32 |   32 | root    | place of the root             |
//! |     64 |    4 |         | 0                             |
//! |     68 |    4 | CRC     | CRC-32 of the 68 bytes before |
//!
//! A place (`ObjectRef`), 32 bytes: [`INodeRef`], u64 offset in its stream, u32 length, u32 CRC-32
//! of the object.
//!
//! A branch: u64 leaf number and place of each existing leaf.
//!
//! A root:
//!
//! | offset | size | field         | meaning                                                       |
//! |-------:|-----:|---------------|---------------------------------------------------------------|
//! |      0 |    4 | branches      | number of branches                                            |
//! |      4 |    4 | parts         | number of parts of the block table                            |
//! |      8 |    4 | INodes        | number of INodes                                              |
//! |     12 |    4 | numbers       | size of the block table                                       |
//! |     16 |   40 | totals        | u64 own blocks, own bytes, own pages, foreign blocks and pages |
//! |     56 |   32 | written       | u64 total bytes from clients, in the log, of copies, in INodes |
//! |     88 |    8 | made          | u64 creation time in ms since 1970, by the writer's clock     |
//! |     96 |   40 | branch…       | u64 number, place                                             |
//! |      … |   40 | part…         | u64 number, place                                             |
//! |      … |   32 | INode…        | [`INodeRef`], u64 length, u64 bytes of objects in use          |
//!
//! From level 9 on, a root with tallies or patches has this in front, so older programs do not take it for a root:
//!
//! | offset | size | field         | meaning                                                       |
//! |-------:|-----:|---------------|---------------------------------------------------------------|
//! |      0 |    4 | mark          | 2^32-1                                                        |
//! |      4 |    4 | tallies       | number of tallies                                             |
//! |      8 |    4 | patches       | number of patches                                             |
//! |     12 |   36 | tally…        | u32 number of its part, place                                 |
//! |      … |   48 | patch…        | u64 number of its branch, place, u64 pages; the oldest first  |
//!
//! A root with compressed pages (level 9) has this in front of all:
//!
//! | offset | size | field         | meaning                                                       |
//! |-------:|-----:|---------------|---------------------------------------------------------------|
//! |      0 |    4 | mark          | 2^32-2                                                        |
//! |      4 |   16 | saved         | u64 bytes that compression saves on own and on foreign pages  |

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use torus_blockstore::field::{Field, decode, encode};
use torus_blockstore::{Epoch, INodeRef};

use super::{BRANCH_LEAVES, Inode, Written};
use crate::table::Totals;

/// Bytes of the header.
pub(super) const HEADER_LEN: usize = 72;
const MAGIC: [u8; 4] = *b"TIND";
const VERSION: u32 = 2;
const CRC: usize = 68;
pub(super) const ENTRY_LEN: usize = 40;
const ROOT_FIXED: usize = 96;
const INODE_LEN: usize = 32;
const EXTENDED: u32 = u32::MAX;
const COMPRESSED: u32 = u32::MAX - 1;

/// Where an object is stored, with its length and checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ObjectRef {
    pub(crate) inode: INodeRef,
    /// Offset in the INode's stream, in bytes.
    pub(crate) offset: u64,
    /// In bytes.
    pub(crate) length: u32,
    pub(crate) crc: u32,
}

/// A stored patch of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PatchRef {
    pub(crate) place: ObjectRef,
    /// The number of pages that the patch changes.
    pub(crate) pages: u64,
}

impl Field for ObjectRef {
    fn put(&self, out: &mut impl BufMut) {
        (self.inode, self.offset, (self.length, self.crc)).put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let (inode, offset, (length, crc)) = Field::take(from)?;
        Some(Self { inode, offset, length, crc })
    }
}

impl Field for Inode {
    fn put(&self, out: &mut impl BufMut) {
        (self.length, self.live).put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let (length, live) = Field::take(from)?;
        Some(Self { length, live })
    }
}

pub(super) fn encode_header(inode: INodeRef, epoch: Epoch, root: &ObjectRef) -> Vec<u8> {
    let mut out = encode(&((MAGIC, VERSION, inode), (epoch, *root, 0_u32)));
    let crc = crc32fast::hash(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// The writer's epoch and the root's place; `None` if this is not the header of `inode`.
pub(super) fn decode_header(bytes: &[u8], inode: INodeRef) -> Option<(Epoch, ObjectRef)> {
    let (fields, crc) = bytes.split_at_checked(CRC)?;
    if *crc != crc32fast::hash(fields).to_le_bytes() {
        return None;
    }
    let ((magic, version, name), (epoch, root, _)) = decode::<(_, (_, _, u32))>(fields)?;
    ((magic, version, name) == (MAGIC, VERSION, inode)).then_some((epoch, root))
}

pub(super) fn encode_branch<'a>(
    branch: u64,
    leaves: impl Iterator<Item = (&'a u64, &'a ObjectRef)>,
) -> Vec<u8> {
    let mut out = Vec::new();
    for (leaf, place) in leaves {
        debug_assert_eq!(leaf / BRANCH_LEAVES, branch);
        (*leaf, *place).put(&mut out);
    }
    out
}

pub(super) fn decode_branch(bytes: &[u8], branch: u64) -> Option<BTreeMap<u64, ObjectRef>> {
    let entries: Vec<(u64, ObjectRef)> = decode(bytes)?;
    let is_own = entries.iter().all(|(leaf, _)| leaf / BRANCH_LEAVES == branch);
    is_own.then(|| entries.into_iter().collect())
}

/// The root of a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Root {
    pub(crate) branches: BTreeMap<u64, ObjectRef>,
    pub(crate) parts: BTreeMap<u32, ObjectRef>,
    pub(crate) tallies: BTreeMap<u32, ObjectRef>,
    pub(crate) patches: BTreeMap<u64, Vec<PatchRef>>,
    pub(crate) inodes: BTreeMap<INodeRef, Inode>,
    /// Size of the block table.
    pub(crate) numbers: u32,
    pub(crate) totals: Totals,
    pub(crate) written: Written,
    /// Creation time in milliseconds since 1970 by the writer's clock, for display.
    pub(crate) made_ms: u64,
}

impl Root {
    /// Encoded size in bytes with this many INodes.
    pub(super) fn length(&self, inodes: usize) -> usize {
        let entries = self.branches.len() + self.parts.len();
        self.extension().len() + ROOT_FIXED + entries * ENTRY_LEN + inodes * INODE_LEN
    }

    fn extension(&self) -> Vec<u8> {
        let patches = self
            .patches
            .iter()
            .flat_map(|(branch, all)| all.iter().map(|it| (*branch, it.place, it.pages)));
        let patches = patches.collect::<Vec<_>>();
        let mut out = Vec::new();
        if self.totals.saved() > 0 {
            (COMPRESSED, self.totals.own_saved, self.totals.foreign_saved).put(&mut out);
        }
        if !(self.tallies.is_empty() && patches.is_empty()) {
            (EXTENDED, self.tallies.len() as u32, patches.len() as u32).put(&mut out);
            self.tallies.iter().for_each(|(part, place)| (*part, *place).put(&mut out));
            patches.put(&mut out);
        }
        out
    }

    /// Decodes the root from the complete stream of an INode.
    #[cfg(test)]
    pub(crate) fn of_stream(stream: &[u8], inode: INodeRef) -> Option<Self> {
        let (_, place) = decode_header(stream.get(..HEADER_LEN)?, inode)?;
        let start = usize::try_from(place.offset).ok()?;
        Self::decode(stream.get(start..start + place.length as usize)?)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = self.extension();
        let counts = [self.branches.len(), self.parts.len(), self.inodes.len()];
        for count in counts.map(|count| u32::try_from(count).unwrap_or(u32::MAX)) {
            count.put(&mut out);
        }
        self.numbers.put(&mut out);
        let t = &self.totals;
        let w = &self.written;
        [t.own_blocks, t.own_bytes, t.own_pages, t.foreign_blocks, t.foreign_pages].put(&mut out);
        [w.client, w.log, w.copied, w.inodes, self.made_ms].put(&mut out);
        self.branches.iter().for_each(|(branch, place)| (*branch, *place).put(&mut out));
        self.parts.iter().for_each(|(part, place)| (u64::from(*part), *place).put(&mut out));
        self.inodes.iter().for_each(|(name, inode)| (*name, *inode).put(&mut out));
        out
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut tallies = BTreeMap::new();
        let mut patches = BTreeMap::<_, Vec<_>>::new();
        let from = &mut bytes;
        let (_, own_saved, foreign_saved) = match from.starts_with(&COMPRESSED.to_le_bytes()) {
            true => Field::take(from)?,
            false => (COMPRESSED, 0, 0),
        };
        if from.starts_with(&EXTENDED.to_le_bytes()) {
            let (_, tally_count, patch_count) = <(u32, u32, u32)>::take(from)?;
            tallies = (0..tally_count).map(|_| Field::take(from)).collect::<Option<_>>()?;
            for _ in 0..patch_count {
                let (branch, place, pages) = Field::take(from)?;
                patches.entry(branch).or_default().push(PatchRef { place, pages });
            }
        }
        let (branches, parts, (inodes, numbers)) = <(u32, u32, (u32, u32))>::take(from)?;
        let [own_blocks, own_bytes, own_pages, foreign_blocks, foreign_pages] = Field::take(from)?;
        let [client, log, copied, written_inodes, made_ms] = Field::take(from)?;
        let root = Self {
            branches: (0..branches).map(|_| Field::take(from)).collect::<Option<_>>()?,
            parts: (0..parts)
                .map(|_| {
                    let (part, place): (u64, ObjectRef) = Field::take(from)?;
                    Some((u32::try_from(part).ok()?, place))
                })
                .collect::<Option<_>>()?,
            inodes: (0..inodes).map(|_| Field::take(from)).collect::<Option<_>>()?,
            tallies,
            patches,
            numbers,
            totals: Totals {
                own_blocks,
                own_bytes,
                own_pages,
                foreign_blocks,
                foreign_pages,
                own_saved,
                foreign_saved,
            },
            written: Written { client, log, copied, inodes: written_inodes },
            made_ms,
        };
        bytes.is_empty().then_some(root)
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{INodeIndex, VolumeId};

    use super::*;

    fn inode() -> INodeRef {
        INodeRef { volume: VolumeId::new(3).unwrap(), inode: INodeIndex(9) }
    }

    #[test]
    fn golden_bytes_of_tallies_and_patches() {
        let patches = [(7, vec![PatchRef { place: place(), pages: 8 }; 2])].into();
        let root = Root { tallies: [(5, place())].into(), patches, ..Root::default() };
        let (bytes, place) = (root.encode(), encode(&place()));
        let patch = [&7_u64.to_le_bytes()[..], &place, &8_u64.to_le_bytes()].concat();
        let front = [255, 255, 255, 255, 1, 0, 0, 0, 2, 0, 0, 0, 5, 0, 0, 0];
        assert_eq!(bytes, [&front[..], &place, &patch, &patch, &Root::default().encode()].concat());
        assert_eq!((root.length(0), Root::decode(&bytes)), (bytes.len(), Some(root)));
    }

    fn place() -> ObjectRef {
        ObjectRef { inode: inode(), offset: 64, length: 5, crc: 6 }
    }

    #[test]
    fn golden_header() {
        let bytes = encode_header(inode(), Epoch(2), &place());
        #[rustfmt::skip]
        let expected = [
            b'T', b'I', b'N', b'D',  2, 0, 0, 0,
            3, 0, 0, 0, 0, 0, 0, 0,  9, 0, 0, 0, 0, 0, 0, 0,  2, 0, 0, 0, 0, 0, 0, 0,
            3, 0, 0, 0, 0, 0, 0, 0,  9, 0, 0, 0, 0, 0, 0, 0,  64, 0, 0, 0, 0, 0, 0, 0,
            5, 0, 0, 0,  6, 0, 0, 0,
            0, 0, 0, 0,
        ];
        assert_eq!(bytes[..CRC], expected);
        assert_eq!(decode_header(&bytes, inode()), Some((Epoch(2), place())));
        for index in 0..HEADER_LEN {
            let mut damaged = bytes.clone();
            damaged[index] ^= 1;
            assert_eq!(decode_header(&damaged, inode()), None, "byte {index}");
        }
    }

    #[test]
    fn a_root_round_trips() {
        let root = Root {
            tallies: BTreeMap::new(),
            patches: BTreeMap::new(),
            branches: BTreeMap::from([(0, place()), (7, place())]),
            parts: BTreeMap::from([(1, place())]),
            inodes: BTreeMap::from([(inode(), Inode { length: 10, live: 5 })]),
            numbers: 1025,
            totals: Totals {
                own_blocks: 1,
                own_bytes: 2,
                own_pages: 3,
                foreign_blocks: 4,
                foreign_pages: 5,
                ..Totals::default()
            },
            written: Written { client: 6, log: 7, copied: 8, inodes: 9 },
            made_ms: 10,
        };
        let bytes = root.encode();
        assert_eq!(bytes.len(), root.length(1));
        assert_eq!(
            bytes[..24],
            [2, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 1, 4, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]
        );
        let compressed = Root { totals: Totals { own_saved: 11, ..root.totals }, ..root.clone() };
        let marked = compressed.encode();
        assert_eq!((&marked[..5], &marked[20..]), (&[254, 255, 255, 255, 11][..], &bytes[..]));
        assert_eq!([Root::decode(&bytes), Root::decode(&marked)], [Some(root), Some(compressed)]);
        for end in 0..bytes.len() {
            assert_eq!(Root::decode(&bytes[..end]), None, "cut at {end}");
        }
    }

    #[test]
    fn a_branch_with_leaves_of_another_is_refused() {
        let leaves = BTreeMap::from([(512, place())]);
        let bytes = encode_branch(1, leaves.iter());
        assert_eq!(decode_branch(&bytes, 1), Some(leaves));
        assert_eq!(decode_branch(&bytes, 2), None);
    }
}
