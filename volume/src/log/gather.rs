//! Puts copies into the log whose bytes only the peers have. Their records are those that the pages themselves would give.

use torus_blockstore::{ByteRange, Gather, GatherPart, PeerId, joined_crc, with_pages};

use super::{Log, OpenBlock, Part, PoolOp};
use crate::extent::StoredRun;
use crate::map::Map;
use crate::overlay::Room;
use crate::position::{Form, Position};
use crate::record::{ExtentKind, MAX_EXTENTS, MAX_PAGES, PAGE, RecordExtent, encode_header};

/// A plain page in a sealed block, and its CRC.
pub(crate) type Sourced = (StoredRun, u32);

impl Log {
    /// Whether its records can consist of stored pages as they are.
    pub(crate) fn takes_gathered(&self) -> bool {
        self.cipher.is_none() && self.time.is_none()
    }

    /// Whether an unsealed block has pages that are read from their originals.
    pub(crate) fn needs_originals(&self) -> bool {
        self.open.iter().flat_map(|it| it.pieces.values()).any(|it| matches!(it, Part::Copy(_)))
    }

    /// Like [`append`](Self::append), for pages of one block that `holder` has, in the order of the volume. It removes those
    /// from `pages` that it has room for. `placed` gets each original and its copy.
    pub(crate) fn append_gathered(
        &mut self,
        pages: &mut &[Sourced],
        holder: PeerId,
        map: &mut Map,
        mut placed: impl FnMut(StoredRun, StoredRun),
    ) -> Vec<PoolOp> {
        assert!(self.takes_gathered(), "the copies would lack their cipher or their time");
        let (mut ops, empty) = (Vec::new(), self.empty_room());
        let room = |block: &OpenBlock| Room { used: block.length, ..empty }.pages().min(MAX_PAGES);
        while let Some((first, _)) = pages.first()
            && (self.last_open().is_some_and(|it| room(it) > 0) || self.open_next(map, &mut ops))
            && let Some(block) = self.open.back_mut()
        {
            let (offset, epoch, source) = (block.length, self.identity.epoch, first.block);
            let (mut crc, mut parts) = (0, Vec::new());
            while let (extents, count @ 1..) = next_record(pages, room(block)) {
                let taken = pages.split_off(..count).unwrap_or_default();
                self.sequence += 1;
                let place = block.place(epoch, self.sequence, self.last);
                let crcs = Vec::from_iter(taken.iter().map(|(_, crc)| *crc));
                let header = encode_header(&place, &extents, &crcs, &[]);
                crc = with_pages(joined_crc(crc, crc32fast::hash(&header), header.len()), &crcs);
                let first = Position::plain(place.offset, place.offset + header.len() as u32);
                map.set_record(block.number, first, &extents);
                block.last_record = block.length;
                block.add_part(Part::Bytes(header.clone()));
                parts.push(GatherPart::Bytes(header));
                for (&(original, _), index) in taken.iter().zip(0..) {
                    assert_eq!(
                        (original.block, original.count),
                        (source, 1),
                        "it is no source page"
                    );
                    let position = first.advanced(index);
                    placed(original, StoredRun { block: block.block, position, ..original });
                    block.add_part(Part::Copy(original));
                    add_page(&mut parts, original);
                }
                block.records.push_back((block.length, self.sequence));
                self.last = Some((block.block.index, block.length));
            }
            let bytes = block.length - offset;
            assert!(bytes > 0, "a new block has no room for a page");
            block.crc = joined_crc(block.crc, crc, bytes as usize);
            self.unacknowledged += bytes as usize;
            self.written += u64::from(bytes);
            let gather = Gather {
                block: block.block,
                epoch,
                offset,
                crc,
                source,
                holder,
                parts,
                past_cache: false,
            };
            ops.push(PoolOp::Gather { peers: block.peers.clone(), gather, end: block.length });
        }
        ops
    }
}

/// The extents of a record of at most `room` of the first pages, and how many pages it has.
fn next_record(pages: &[Sourced], room: usize) -> (Vec<RecordExtent>, usize) {
    let runs = pages[..room.min(pages.len())].chunk_by(|one, next| one.0.page + 1 == next.0.page);
    let extent = |run: &[Sourced]| RecordExtent {
        page: run[0].0.page,
        count: run.len() as u32,
        kind: ExtentKind::Data,
    };
    let extents = Vec::from_iter(runs.take(MAX_EXTENTS).map(extent));
    let count = extents.iter().map(|extent| extent.count as usize).sum();
    (extents, count)
}

fn add_page(parts: &mut Vec<GatherPart>, page: StoredRun) {
    let Form::Plain { offset } = page.position.form() else {
        unreachable!("a compressed page has no bytes of its own");
    };
    match parts.last_mut() {
        Some(GatherPart::Range(last)) if last.offset + last.length == offset => last.length += PAGE,
        _ => parts.push(GatherPart::Range(ByteRange { offset, length: PAGE })),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::btree_set;
    use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex, VolumeId};

    use super::*;
    use crate::log::tests::Harness;
    use crate::overlay::Untried;

    /// The blocks that the operations make, and their seals. Ranges are taken from `source`.
    fn stored(ops: Vec<PoolOp>, source: &[u8]) -> Vec<(BlockIndex, u32, Vec<u8>, u32)> {
        let stored = |op| match op {
            PoolOp::Append { append: it, .. } => {
                (it.block.index, it.offset, it.data.concat(), it.data.crc())
            }
            PoolOp::Seal { block, seal, .. } => (block.index, seal.length, Vec::new(), seal.crc),
            PoolOp::Gather { gather, .. } => {
                let bytes = gather.parts.iter().flat_map(|part| match part {
                    GatherPart::Bytes(bytes) => &bytes[..],
                    GatherPart::Range(it) => &source[it.offset as usize..][..it.length as usize],
                });
                (gather.block.index, gather.offset, bytes.copied().collect(), gather.crc)
            }
        };
        ops.into_iter().map(stored).collect()
    }

    proptest::proptest! {
        #[test]
        fn the_log_is_the_same_as_with_the_bytes(
            numbers in btree_set(0..60_u64, 1..50),
            before in 1..20_usize,
            blocks in 2..6_usize,
        ) {
            let (volume, kind) = (VolumeId::new(1).unwrap(), BlockKind::Data);
            let block = BlockRef { volume, kind, inode: INodeIndex(1), index: BlockIndex(0) };
            let source = Bytes::from_iter((0..=60).flat_map(|fill| [fill; PAGE as usize]));
            let content = |page: u64| source.slice((page as usize + 1) << 12..(page as usize + 2) << 12);
            let pages = Vec::from_iter(numbers.iter().map(|&page| {
                let position = Position::plain(PAGE - 512, PAGE).advanced(page as u16);
                (StoredRun { page, count: 1, block, position }, crc32fast::hash(&content(page)))
            }));
            let [mut sent, mut gathered] = [(); 2].map(|()| {
                let mut it = Harness::new(blocks);
                it.overlay.write(100, Bytes::from(vec![1; before << 12]));
                it.log.append(&mut it.overlay, &mut it.map, u64::MAX, Untried::Send, |_, _| ());
                it
            });

            for run in pages.chunk_by(|one, next| one.0.page + 1 == next.0.page) {
                sent.overlay.write(run[0].0.page, Bytes::from_iter(run.iter().flat_map(|it| content(it.0.page))));
            }
            let (mut copies, mut left, mut found) = (Vec::new(), &pages[..], Vec::new());
            let placed = |run: StoredRun, _| copies.extend(run.pages());
            let expected = sent.log.append(&mut sent.overlay, &mut sent.map, u64::MAX, Untried::Send, placed);
            let placed = |_, copy| found.push(copy);
            let ops = gathered.log.append_gathered(&mut left, PeerId::decode([1; 16]), &mut gathered.map, placed);

            assert!(stored(ops, &source) == stored(expected, &source));
            assert_eq!((&found, left.len() as u64), (&copies, sent.overlay.pages()));
            assert_eq!((gathered.log.needs_originals(), sent.log.needs_originals()), (!found.is_empty(), false));
            gathered.log.check(BlockIndex(blocks as u64));
            for (copy, (original, _)) in found.iter().zip(&pages) {
                assert_eq!(copy.in_log(&gathered.log, None).unwrap()[0].stored(), Some(*original));
            }
        }
    }
}
