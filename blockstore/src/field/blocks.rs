//! The names and states of blocks as fields.

use bytes::{Buf, BufMut};

use super::Field;
use crate::{BlockRef, BlockState, ByteRange, Epoch, INodeRef, Seal, VolumeId};

impl Field for Epoch {
    fn put(&self, out: &mut impl BufMut) {
        self.0.put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        u64::take(from).map(Self)
    }
}

impl Field for crate::PeerId {
    fn put(&self, out: &mut impl BufMut) {
        out.put_slice(self.0.as_bytes());
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        Field::take(from).map(Self::decode)
    }
}

impl Field for VolumeId {
    fn put(&self, out: &mut impl BufMut) {
        self.get().put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        u64::take(from).and_then(Self::new)
    }
}

impl Field for BlockRef {
    fn put(&self, out: &mut impl BufMut) {
        self.encode().put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        Self::decode(&Field::take(from)?).ok()
    }
}

impl Field for INodeRef {
    fn put(&self, out: &mut impl BufMut) {
        self.encode().put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        Self::decode(&Field::take(from)?).ok()
    }
}

impl Field for Seal {
    fn put(&self, out: &mut impl BufMut) {
        (self.length, self.crc).put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let (length, crc) = Field::take(from)?;
        Some(Self { length, crc })
    }
}

impl Field for ByteRange {
    fn put(&self, out: &mut impl BufMut) {
        (self.offset, self.length).put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let (offset, length) = Field::take(from)?;
        Some(Self { offset, length })
    }
}

/// 12 bytes: `u32` kind (0 missing, 1 open, 2 unsettled, 3 sealed), `u32` length, `u32` CRC. Values
/// that a kind does not have are 0.
impl Field for Option<BlockState> {
    fn put(&self, out: &mut impl BufMut) {
        let (kind, length, crc): (u32, u32, u32) = match *self {
            None => (0, 0, 0),
            Some(BlockState::Open { length }) => (1, length, 0),
            Some(BlockState::Unsettled) => (2, 0, 0),
            Some(BlockState::Sealed(seal)) => (3, seal.length, seal.crc),
        };
        (kind, length, crc).put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        match Field::take(from)? {
            (0_u32, 0, 0) => Some(None),
            (1, length, 0) => Some(Some(BlockState::Open { length })),
            (2, 0, 0) => Some(Some(BlockState::Unsettled)),
            (3, length, crc) => Some(Some(BlockState::Sealed(Seal { length, crc }))),
            _ => None,
        }
    }
}
