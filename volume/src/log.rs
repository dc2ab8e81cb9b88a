//! The unsealed end of a volume's log. It turns buffered writes into records, places the records in
//! blocks, and tracks how far the log is durable.
//!
//! Pure: it returns the operations to send to peers, and the driver reports their results. It keeps
//! the content of every unsealed block in memory. So reads of these blocks need no peer, and a
//! block whose peers fail can be stored on others. Of [gathered](gather) pages, it keeps the originals' places.
//!
//! [`Log::check`] has its invariants.

mod check;
mod encode;
mod gather;
mod timekeeper;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use torus_blockstore::{
    Append, BlockIndex, BlockKind, BlockRef, Epoch, Gather, INodeIndex, Payload, PeerId, Seal,
    VolumeId, joined_crc,
};
use torus_metadata_core::Head;

use self::encode::Encoded;
pub(crate) use self::encode::encode;
pub(crate) use self::gather::Sourced;
pub(crate) use self::timekeeper::Timekeeper;
use crate::extent::StoredRun;
use crate::key::VolumeKey;
use crate::map::Map;
use crate::overlay::{Batch, Overlay, Room, Untried};
use crate::reach::Reach;
use crate::record::{PAGE, Place, UNIT, encode_clock};

/// An unsealed block.
#[derive(Debug)]
pub(crate) struct OpenBlock {
    pub(crate) block: BlockRef,
    pub(crate) peers: Vec<PeerId>,
    /// Number in the block table.
    number: u32,
    /// Content by offset.
    pieces: BTreeMap<u32, Part>,
    length: u32,
    /// Bytes that compression has saved.
    saved: u32,
    crc: u32,
    /// Length up to which a sync was requested.
    sync_requested: u32,
    acknowledged: u32,
    durable: u32,
    /// End offset and sequence number of each record that is not durable yet.
    records: VecDeque<(u32, u64)>,
    /// Set when the block is closed for new records.
    seal: Option<Seal>,
    sealed: bool,
    /// The offset of the last record.
    last_record: u32,
}

/// A part of the content of a block.
#[derive(Clone, Debug)]
pub(crate) enum Part {
    Bytes(Bytes),
    /// A page with the same bytes as this one in a sealed block.
    Copy(StoredRun),
}

/// A block that these peers have sealed. A read at `offset` shows whether they still have it.
#[derive(Clone, Debug)]
pub(crate) struct Witness {
    pub(crate) block: BlockRef,
    pub(crate) peers: Vec<PeerId>,
    pub(crate) offset: u32,
}

/// The full content of a closed block, to be sealed on peers.
#[derive(Clone, Debug)]
pub(crate) struct BlockContent {
    pub(crate) block: BlockRef,
    pub(crate) peers: Vec<PeerId>,
    pub(crate) seal: Seal,
    pub(crate) data: Vec<Part>,
}

/// An operation for the peers of a block.
#[derive(Debug)]
pub(crate) enum PoolOp {
    Append { peers: Vec<PeerId>, append: Append, end: u32 },
    Gather { peers: Vec<PeerId>, gather: Gather, end: u32 },
    Seal { peers: Vec<PeerId>, block: BlockRef, seal: Seal },
}

impl PoolOp {
    pub(crate) fn block(&self) -> BlockRef {
        match self {
            Self::Append { append: Append { block, .. }, .. }
            | Self::Gather { gather: Gather { block, .. }, .. }
            | Self::Seal { block, .. } => *block,
        }
    }

    pub(crate) fn peers(&self) -> &[PeerId] {
        let (Self::Append { peers, .. } | Self::Gather { peers, .. } | Self::Seal { peers, .. }) =
            self;
        peers
    }

    /// The number of bytes that it appends.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Append { append: Append { offset, .. }, end, .. }
            | Self::Gather { gather: Gather { offset, .. }, end, .. } => (end - offset) as usize,
            Self::Seal { .. } => 0,
        }
    }
}

/// The blocks of a committed window: consecutive indexes with the peers of each.
#[derive(Debug, Default)]
pub(crate) struct WindowBlocks {
    pub(crate) first: BlockIndex,
    pub(crate) peers: Vec<Vec<PeerId>>,
    pub(crate) reach: Reach,
}

impl WindowBlocks {
    /// The index after its last block.
    pub(crate) fn end(&self) -> BlockIndex {
        BlockIndex(self.first.0 + self.peers.len() as u64)
    }
}

/// The volume, generation and epoch that a log belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Identity {
    pub(crate) volume: VolumeId,
    pub(crate) inode: INodeIndex,
    pub(crate) epoch: Epoch,
    /// In bytes.
    pub(crate) block_size: u32,
}

/// The unsealed end of the log.
#[derive(Debug)]
pub(crate) struct Log {
    identity: Identity,
    /// Encrypts the pages.
    cipher: Option<VolumeKey>,
    /// Unsealed blocks, oldest first. Only the last one takes records.
    open: VecDeque<OpenBlock>,
    blocks_left: VecDeque<(BlockIndex, Vec<PeerId>)>,
    /// Index and length of the last block with records.
    last: Option<(BlockIndex, u32)>,
    /// Sequence number of the last record.
    sequence: u64,
    durable: u64,
    unacknowledged: usize,
    /// Bytes of all records since the log was opened.
    written: u64,
    /// The witness of the last block that was removed from `open`.
    last_sealed: Option<Witness>,
    /// Set only if the log gets clock records.
    pub(crate) time: Option<Timekeeper>,
}

impl Log {
    /// An empty log.
    pub(crate) fn new(identity: Identity, cipher: Option<VolumeKey>) -> Self {
        Self {
            identity,
            cipher,
            open: VecDeque::new(),
            blocks_left: VecDeque::new(),
            last: None,
            sequence: 0,
            durable: 0,
            unacknowledged: 0,
            written: 0,
            last_sealed: None,
            time: None,
        }
    }

    /// Adds the blocks of a committed window.
    pub(crate) fn add_window(&mut self, window: WindowBlocks) {
        let used = self.blocks_left.back().map(|(index, _)| *index).or(self.last.map(|it| it.0));
        assert!(used < Some(window.first), "a window begins at {:?}, in the log", window.first);
        assert!(window.peers.iter().all(|peers| !peers.is_empty()), "a block has no peers");
        let first = window.first.0;
        let blocks = window.peers.into_iter().zip(first..);
        self.blocks_left.extend(blocks.map(|(peers, index)| (BlockIndex(index), peers)));
    }

    /// The log continues at block `next`, and the head covers everything before. The next record must
    /// name a previous block all the same: recovery knows that only block 0 has none.
    pub(crate) fn skip_to(&mut self, next: BlockIndex) {
        self.last.get_or_insert((BlockIndex(next.0 - 1), 0));
    }

    /// How many blocks of the committed windows are unused.
    pub(crate) fn blocks_left(&self) -> usize {
        self.blocks_left.len()
    }

    /// The next block to be opened, if a window has one left.
    pub(crate) fn next_block(&self) -> Option<BlockIndex> {
        self.blocks_left.front().map(|(index, _)| *index)
    }

    /// The peers of the next block to be opened.
    pub(crate) fn next_peers(&self) -> &[PeerId] {
        self.blocks_left.front().map_or(&[], |(_, peers)| peers)
    }

    /// How many blocks are unsealed.
    pub(crate) fn open_blocks(&self) -> usize {
        self.open.len()
    }

    /// How many blocks the pages of the unsealed blocks would need without compression.
    pub(crate) fn open_plain_blocks(&self) -> usize {
        let saved: usize = self.open.iter().map(|block| block.saved as usize).sum();
        self.open.len() + saved / self.identity.block_size as usize
    }

    /// Whether every block before `index` is sealed.
    pub(crate) fn is_sealed_before(&self, index: BlockIndex) -> bool {
        self.open.front().is_none_or(|block| block.block.index >= index)
    }

    /// Whether the block of this generation is unsealed.
    pub(crate) fn is_open(&self, index: BlockIndex) -> bool {
        self.open.binary_search_by_key(&index, |block| block.block.index).is_ok()
    }

    /// Whether the block, of any volume and generation, is an unsealed one of this log.
    pub(crate) fn is_open_block(&self, block: BlockRef) -> bool {
        self.open.iter().any(|open| open.block == block)
    }

    /// End of the last record: block and offset.
    pub(crate) fn end(&self) -> Option<(BlockIndex, u32)> {
        self.last
    }

    /// Whether no record follows the head.
    pub(crate) fn ends_before(&self, head: &Head) -> bool {
        self.last.is_none_or(|(last, _)| last < head.position.block)
    }

    /// Whether it has a block for another record.
    pub(crate) fn takes_records(&self) -> bool {
        !self.blocks_left.is_empty() || self.open.back().is_some_and(|block| block.seal.is_none())
    }

    /// The last block of the sealed prefix of the log.
    pub(crate) fn last_sealed(&self) -> Option<Witness> {
        self.last_sealed.clone()
    }

    /// Sequence number of the last record.
    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Sequence number up to which every record is on the disks of all peers of its block.
    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    /// Bytes that were sent and not yet acknowledged by all peers.
    pub(crate) fn unacknowledged(&self) -> usize {
        self.unacknowledged
    }

    /// Bytes of all records so far.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    /// Writes the buffered operations into records as far as there are blocks for them, updates the
    /// map, and returns the operations for the peers. Begins no further block after `enough` bytes. `placed` learns
    /// where pages are stored now, and their content, except for the frames of large writes.
    pub(crate) fn append(
        &mut self,
        overlay: &mut Overlay,
        map: &mut Map,
        enough: u64,
        untried: Untried,
        mut placed: impl FnMut(StoredRun, Bytes),
    ) -> Vec<PoolOp> {
        let mut ops = Vec::new();
        let before = self.written;
        let empty = self.empty_room();
        while overlay.has_record(untried)
            && self.written - before < enough
            && self.ensure_open_block(overlay, map, &mut ops)
        {
            let Some(block) = self.open.back_mut() else { break };
            let start = block.length;
            let mut pieces = Payload::default();
            let cipher = self.cipher.as_ref();
            let block_size = self.identity.block_size;
            while overlay.has_record(untried)
                && let room = block.room(&empty, self.time.is_some(), overlay)
                && overlay.fits(room)
            {
                let mut next_place = |block: &OpenBlock| {
                    self.sequence += 1;
                    block.place(self.identity.epoch, self.sequence, self.last)
                };
                let stamp = overlay.take_stamp();
                if let Some(time) = self.time.as_mut().filter(|_| room.used > block.length) {
                    let place = next_place(block);
                    block.add_clock(
                        place.sequence,
                        encode_clock(&place, &time.record(stamp)),
                        &mut pieces,
                    );
                }
                let mut batch = overlay.take_record(room, untried);
                let place = next_place(block);
                if let Some(time) = self.time.as_mut().filter(|_| overlay.is_stamped()) {
                    time.count(&batch.extents);
                }
                // The frames of a large write are small, but are not cached, like the rest of that write.
                let is_large = batch.frame.is_some() && !batch.crcs.is_empty();
                let contents = if is_large { Vec::new() } else { batch.data.clone() };
                let record = encode(&place, &mut batch, cipher, block_size);
                map.set_record(block.number, record.first, &batch.extents);
                let runs = record.first.of_extents(&batch.extents).filter_map(|(it, position)| {
                    let page = it.page;
                    let count = it.count;
                    Some(StoredRun { page, count, block: place.block, position: position? })
                });
                runs.zip(contents).for_each(|(run, content)| placed(run, content));
                block.add_record(place.sequence, record, batch, &mut pieces);
                self.last = Some((block.block.index, block.length));
            }
            let bytes = block.length - start;
            block.crc = joined_crc(block.crc, pieces.crc(), bytes as usize);
            self.unacknowledged += bytes as usize;
            self.written += u64::from(bytes);
            ops.push(block.append_op(start, pieces, self.identity.epoch));
        }
        ops
    }

    /// Closes the block that takes records, so that the next record starts a new block.
    pub(crate) fn close_block(&mut self, map: &mut Map) -> Option<PoolOp> {
        self.last_open().map(|block| block.close(map))
    }

    /// All peers of the block have its bytes up to `end`; with `sync`, on disk.
    pub(crate) fn acknowledged(&mut self, index: BlockIndex, end: u32, sync: bool) {
        if let Some(block) = self.open_block(index) {
            assert!(end <= block.length, "{} has no byte {end} to acknowledge", block.block);
            let newly = end.saturating_sub(block.acknowledged);
            block.acknowledged = block.acknowledged.max(end);
            if sync {
                block.durable = block.durable.max(end);
            }
            self.unacknowledged -= newly as usize;
            self.advance_durable();
        }
    }

    /// The block is sealed and durable on all its peers.
    pub(crate) fn sealed(&mut self, index: BlockIndex) {
        if let Some(block) = self.open_block(index) {
            assert!(block.seal.is_some(), "{} is sealed, but takes records", block.block);
            block.sealed = true;
            let end = block.length;
            self.acknowledged(index, end, true);
        }
    }

    /// Closes all unsealed blocks and returns their content, after a peer failed. They must be
    /// sealed on other peers before the log continues. The unused blocks of the current windows are
    /// dropped.
    pub(crate) fn close_all_blocks(&mut self, map: &mut Map) -> Vec<BlockContent> {
        self.blocks_left.clear();
        self.close_block(map);
        self.open.iter().filter_map(OpenBlock::content).collect()
    }

    /// The rest of the part of an unsealed block that has this offset.
    pub(crate) fn part_from(&self, block: BlockRef, offset: u32) -> Option<Part> {
        let block = self.open.iter().find(|open| open.block == block)?;
        let (start, part) = block.pieces.range(..=offset).next_back()?;
        let from = (offset - start) as usize;
        match part {
            Part::Bytes(bytes) => (from < bytes.len()).then(|| Part::Bytes(bytes.slice(from..))),
            Part::Copy(_) => (from == 0).then(|| part.clone()),
        }
    }

    /// Bytes of an unsealed block from `offset` on; whole pages.
    pub(crate) fn read(&self, block: BlockRef, offset: u32) -> Option<Bytes> {
        if let Part::Bytes(bytes) = self.part_from(block, offset)? { Some(bytes) } else { None }
    }

    /// The content of one append to an unsealed block.
    pub(crate) fn parts(&self, index: BlockIndex, range: std::ops::Range<u32>) -> Vec<Part> {
        let block = self.open.iter().filter(|open| open.block.index == index);
        block.flat_map(|it| it.pieces.range(range.clone())).map(|(_, part)| part.clone()).collect()
    }

    /// Makes sure that the last block has room for a record: closes a full one and opens the next.
    /// `false` if the windows have no block left.
    fn ensure_open_block(
        &mut self,
        overlay: &Overlay,
        map: &mut Map,
        ops: &mut Vec<PoolOp>,
    ) -> bool {
        let empty = self.empty_room();
        let is_timed = self.time.is_some();
        let room = self.last_open().map(|it| it.room(&empty, is_timed, overlay));
        room.is_some_and(|room| overlay.fits(room)) || self.open_next(map, ops)
    }

    /// Closes the last block, and opens the next one if the windows have any.
    fn open_next(&mut self, map: &mut Map, ops: &mut Vec<PoolOp>) -> bool {
        let Identity { volume, inode, .. } = self.identity;
        ops.extend(self.close_block(map));
        let Some((index, peers)) = self.blocks_left.pop_front() else { return false };
        let block = BlockRef { volume, kind: BlockKind::Data, inode, index };
        let number = map.table.add(inode, index);
        self.open.push_back(OpenBlock::new(block, number, peers));
        self.time.iter_mut().for_each(|time| time.clock.blocks += 1);
        true
    }

    fn empty_room(&self) -> Room {
        Room { block_size: self.identity.block_size, used: 0, is_encrypted: self.cipher.is_some() }
    }

    /// Requests a sync of everything written so far. `ops` are the operations of the last append.
    pub(crate) fn request_sync(&mut self, ops: &mut Vec<PoolOp>) {
        let epoch = self.identity.epoch;
        let is_new = |block: &&mut OpenBlock| block.sync_requested < block.length;
        let Some(block) = self.last_open().filter(is_new) else { return };
        block.sync_requested = block.length;
        if !matches!(ops.last(), Some(PoolOp::Append { .. })) {
            ops.push(block.append_op(block.length, Payload::default(), epoch));
        }
        if let Some(PoolOp::Append { append, .. }) = ops.last_mut() {
            append.sync = true;
        }
    }

    /// An append without data to the block that takes records, if its peers have answered everything
    /// else. It fails if a peer is down, or was restarted since and may have lost the end of the block.
    pub(crate) fn probe(&self) -> Option<PoolOp> {
        let is_quiet = self.unacknowledged == 0;
        let block = self.open.back().filter(|block| block.seal.is_none() && is_quiet)?;
        Some(block.append_op(block.length, Payload::default(), self.identity.epoch))
    }

    /// The block that takes records.
    fn last_open(&mut self) -> Option<&mut OpenBlock> {
        self.open.back_mut().filter(|block| block.seal.is_none())
    }

    fn open_block(&mut self, index: BlockIndex) -> Option<&mut OpenBlock> {
        let position = self.open.binary_search_by_key(&index, |block| block.block.index).ok()?;
        self.open.get_mut(position)
    }

    /// Advances `durable` and drops sealed blocks from the front.
    fn advance_durable(&mut self) {
        while let Some(block) = self.open.front_mut() {
            while let Some((end, sequence)) = block.records.front()
                && *end <= block.durable
            {
                self.durable = *sequence;
                block.records.pop_front();
            }
            if !block.sealed {
                break;
            }
            self.last_sealed = self.open.pop_front().and_then(OpenBlock::into_witness);
        }
    }
}

impl OpenBlock {
    fn new(block: BlockRef, number: u32, peers: Vec<PeerId>) -> Self {
        Self {
            block,
            peers,
            number,
            pieces: BTreeMap::new(),
            length: 0,
            saved: 0,
            crc: 0,
            sync_requested: 0,
            acknowledged: 0,
            durable: 0,
            records: VecDeque::new(),
            seal: None,
            sealed: false,
            last_record: 0,
        }
    }

    /// The room for the next record of the overlay, after the clock record that it may need.
    fn room(&self, empty: &Room, is_timed: bool, overlay: &Overlay) -> Room {
        let needs_clock = is_timed && (self.length == 0 || overlay.has_new_stamp());
        Room { used: self.length + if needs_clock { UNIT } else { 0 }, ..*empty }
    }

    /// The place of its next record. The log has ended at `last` so far.
    fn place(&self, epoch: Epoch, sequence: u64, last: Option<(BlockIndex, u32)>) -> Place {
        let previous = last.filter(|_| self.length == 0);
        Place { block: self.block, epoch, sequence, offset: self.length, previous }
    }

    fn add_part(&mut self, part: Part) {
        assert!(self.seal.is_none(), "{} is closed, but gets a record", self.block);
        let length = if let Part::Bytes(bytes) = &part { bytes.len() as u32 } else { PAGE };
        self.pieces.insert(self.length, part);
        self.length += length;
    }

    fn add_clock(&mut self, sequence: u64, record: Bytes, pieces: &mut Payload) {
        self.add_part(Part::Bytes(record.clone()));
        pieces.push(record);
        self.records.push_back((self.length, sequence));
    }

    /// Adds a record and appends its bytes to `pieces`.
    fn add_record(&mut self, sequence: u64, record: Encoded, batch: Batch, pieces: &mut Payload) {
        let Encoded { header, crcs, first } = record;
        self.last_record = self.length;
        self.saved += first.saved(batch.pages as u32);
        for piece in std::iter::once(&header).chain(&batch.data) {
            self.add_part(Part::Bytes(piece.clone()));
        }
        pieces.push(header);
        pieces.push_pages(batch.data, &crcs);
        self.records.push_back((self.length, sequence));
    }

    fn append_op(&self, offset: u32, data: Payload, epoch: Epoch) -> PoolOp {
        let append =
            Append { block: self.block, epoch, offset, data, sync: false, past_cache: false };
        PoolOp::Append { peers: self.peers.clone(), append, end: self.length }
    }

    fn close(&mut self, map: &mut Map) -> PoolOp {
        let seal = Seal { length: self.length, crc: self.crc };
        self.seal = Some(seal);
        map.table.sealed(self.number, seal);
        PoolOp::Seal { peers: self.peers.clone(), block: self.block, seal }
    }

    fn into_witness(self) -> Option<Witness> {
        let Self { block, peers, last_record: offset, pieces, .. } = self;
        pieces.contains_key(&offset).then_some(Witness { block, peers, offset })
    }

    fn content(&self) -> Option<BlockContent> {
        Some(BlockContent {
            block: self.block,
            peers: self.peers.clone(),
            seal: self.seal?,
            data: self.pieces.values().cloned().collect(),
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
