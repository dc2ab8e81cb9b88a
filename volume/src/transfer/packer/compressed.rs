//! Packs pages into blocks of compressed records. Unlike a [layout](super::BlockLayout), that needs their content.

use bytes::{Bytes, BytesMut};
use torus_blockstore::{BlockRef, Epoch};

use super::Packer;
use crate::compression::frames_of;
use crate::log::encode;
use crate::overlay::{Overlay, Room, Untried};
use crate::position::Position;
use crate::record::{FRAME_PAGES, Frame, Place, RecordExtent};

/// A block that takes more records.
pub(super) struct PartialBlock {
    block: BlockRef,
    bytes: BytesMut,
    /// The records, each with the position of its first page.
    records: Vec<(Position, Vec<RecordExtent>)>,
}

impl Packer {
    /// Compresses the pending pages. Returns the blocks that are full now, which are in the map. Without `all`, the last
    /// one waits for more.
    pub(super) async fn pack_compressed(&mut self, all: bool) -> Vec<(BlockRef, Bytes)> {
        let mut pages = self.compress_pending(all).await;
        let mut full = Vec::new();
        let block_size = self.cluster.identity.block_size;
        while !pages.is_empty() {
            let mut partial = self.partial.take().unwrap_or_else(|| PartialBlock {
                block: self.next_block(),
                bytes: BytesMut::new(),
                records: Vec::new(),
            });
            let room = Room { block_size, used: partial.bytes.len() as u32, is_encrypted: false };
            if pages.fits(room) {
                partial.add_record(&mut pages, room);
                self.partial = Some(partial);
            } else {
                full.push(self.finish(partial));
            }
        }
        if let Some(last) = self.partial.take_if(|_| all) {
            full.push(self.finish(last));
        }
        full
    }

    async fn compress_pending(&mut self, all: bool) -> Overlay {
        let count = self.pending.len() - if all { 0 } else { self.pending.len() % FRAME_PAGES };
        let mut pages = Overlay::default();
        let mut contents = Vec::new();
        for page in self.pending.drain(..count) {
            contents.push((pages.next_serial(), page.data.clone()));
            pages.write(page.number, page.data);
        }
        for (serials, frame) in frames_of(contents.into_iter(), |_, parts| Frame::of(parts)).await {
            pages.add_frame(serials[0], frame);
        }
        pages
    }

    fn finish(
        &mut self,
        PartialBlock { block, bytes, records }: PartialBlock,
    ) -> (BlockRef, Bytes) {
        self.add_block(block, bytes.len() as u32, records);
        (block, bytes.freeze())
    }
}

impl PartialBlock {
    fn add_record(&mut self, pages: &mut Overlay, room: Room) {
        let block = self.block;
        let sequence = self.records.len() as u64 + 1;
        // No recovery reads this block, so it is not a link of the log's chain.
        let place = Place { block, epoch: Epoch(0), sequence, offset: room.used, previous: None };
        let mut batch = pages.take_record(room, Untried::Send);
        let record = encode(&place, &mut batch, None, room.block_size);
        std::iter::once(&record.header)
            .chain(&batch.data)
            .for_each(|it| self.bytes.extend_from_slice(it));
        self.records.push((record.first, batch.extents));
    }
}
