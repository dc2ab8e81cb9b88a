//! The identifiers that all layers share: volumes, INodes, blocks, peers and epochs.
//!
//! A [`BlockRef`] consists of a volume, an INode (what one opener has written, or a checkpoint) and an
//! index in the INode. References are never reused, so a sealed block never changes.
//!
//! A reference is encoded in 24 bytes, integers little-endian. These bytes are the index key on
//! disk and the input of the ring's hash, so changing the encoding changes both.
//!
//! | offset | size | field  | meaning                                |
//! |-------:|-----:|--------|----------------------------------------|
//! |      0 |    5 | volume | [`VolumeId`], 1 to 2^40 - 1            |
//! |      5 |    3 | kind   | [`BlockKind`]: 0 data, 1 INode         |
//! |      8 |    8 | inode  | [`INodeIndex`]                         |
//! |     16 |    8 | index  | [`BlockIndex`], position in the INode  |
//!
//! The kind of a [`Piece`] has the bytes 2, 16 K + M for the code K+M, and the index of the piece.
//!
//! Source: CoreOS Torus, `storage.go`, `BlockRef.ToBytesBuf` and `SetBlockType`.

use std::fmt;
use std::str::FromStr;

use crate::Piece;
use crate::field::u64_at;
use minicbor::{Decode, Encode};

const PACKED: usize = 0;
const INODE: usize = 8;
const INDEX: usize = 16;
const VOLUME_BITS: u32 = 40;
const VOLUME_MASK: u64 = (1 << VOLUME_BITS) - 1;
const _: () = assert!(INDEX + size_of::<u64>() == BlockRef::LEN);

/// The bytes do not encode an identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// Volume IDs start at 1.
    #[error("volume 0 does not exist")]
    ZeroVolume,
    /// The block kind is not supported by this release.
    #[error("block kind {0} is unknown")]
    UnknownKind(u64),
}

/// The ID of a volume. The metadata service allocates it and never reuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VolumeId(u64);

impl VolumeId {
    /// Returns `None` outside of 1 to 2^40 - 1, the range that fits into a [`BlockRef`].
    pub const fn new(raw: u64) -> Option<Self> {
        if 0 < raw && raw <= VOLUME_MASK { Some(Self(raw)) } else { None }
    }

    /// The ID as a number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The number of an INode of a volume. Writers reserve it from the metadata service. It is
/// never reused within the volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct INodeIndex(pub u64);

/// The position of a block in its INode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct BlockIndex(pub u64);

/// The fencing token of a volume. Each opener gets the next one, and peers reject appends with an
/// older one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// What a block holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BlockKind {
    /// A part of the volume's log.
    Data,
    /// A part of a checkpoint.
    INode,
    /// A piece of the data block with the same volume, INode and index.
    Piece(Piece),
}

/// Identifies a block in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockRef {
    pub volume: VolumeId,
    pub kind: BlockKind,
    pub inode: INodeIndex,
    pub index: BlockIndex,
}

impl BlockRef {
    /// Encoded size, in bytes.
    pub const LEN: usize = 24;

    /// Encodes the reference as in the table above.
    pub fn encode(&self) -> [u8; Self::LEN] {
        let kind = match self.kind {
            BlockKind::Data => 0,
            BlockKind::INode => 1,
            BlockKind::Piece(piece) => piece.encode(),
        };
        let mut bytes = [0; Self::LEN];
        bytes[PACKED..INODE].copy_from_slice(&(kind << VOLUME_BITS | self.volume.0).to_le_bytes());
        bytes[INODE..INDEX].copy_from_slice(&self.inode.0.to_le_bytes());
        bytes[INDEX..].copy_from_slice(&self.index.0.to_le_bytes());
        bytes
    }

    /// Decodes the result of [`encode`](Self::encode). Fails on any other bytes.
    pub fn decode(bytes: &[u8; Self::LEN]) -> Result<Self, DecodeError> {
        let packed = u64_at(bytes, PACKED);
        let volume = VolumeId::new(packed & VOLUME_MASK).ok_or(DecodeError::ZeroVolume)?;
        let kind = match packed >> VOLUME_BITS {
            0 => BlockKind::Data,
            1 => BlockKind::INode,
            kind => {
                let piece = Piece::all().find(|piece| piece.encode() == kind);
                BlockKind::Piece(piece.ok_or(DecodeError::UnknownKind(kind))?)
            }
        };
        let inode = INodeIndex(u64_at(bytes, INODE));
        let index = BlockIndex(u64_at(bytes, INDEX));
        Ok(Self { volume, kind, inode, index })
    }

    /// The INode that the block belongs to.
    pub fn inode_ref(&self) -> INodeRef {
        INodeRef { volume: self.volume, inode: self.inode }
    }
}

/// The format of CoreOS Torus, in hexadecimal: `br TYPE<<40|VOLUME : INODE : INDEX`.
impl fmt::Display for BlockRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "br {:x} : {:x} : {:x}",
            u64_at(&self.encode(), PACKED),
            self.inode.0,
            self.index.0
        )
    }
}

/// Identifies an INode in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct INodeRef {
    pub volume: VolumeId,
    pub inode: INodeIndex,
}

impl INodeRef {
    /// Encoded size, in bytes.
    pub const LEN: usize = 16;

    /// Encodes the reference as `u64` volume and `u64` INode index, little-endian.
    pub fn encode(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..8].copy_from_slice(&self.volume.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.inode.0.to_le_bytes());
        bytes
    }

    /// Decodes the result of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8; Self::LEN]) -> Result<Self, DecodeError> {
        let volume = VolumeId::new(u64_at(bytes, 0)).ok_or(DecodeError::ZeroVolume)?;
        Ok(Self { volume, inode: INodeIndex(u64_at(bytes, 8)) })
    }
}

/// The ID of a peer: a UUID that is generated at its first start and never changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct PeerId(#[cbor(with = "crate::uuid_bytes")] pub uuid::Uuid);

impl PeerId {
    /// Generates a new ID.
    pub fn random() -> Self {
        Self(uuid::Uuid::new_v4())
    }

    /// The 16 bytes of the UUID, in network order.
    pub fn encode(&self) -> [u8; 16] {
        *self.0.as_bytes()
    }

    /// Decodes an ID. All values are valid.
    pub fn decode(bytes: [u8; 16]) -> Self {
        Self(uuid::Uuid::from_bytes(bytes))
    }
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerId({})", self.0)
    }
}

impl FromStr for PeerId {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        uuid::Uuid::parse_str(text).map(Self)
    }
}

impl Piece {
    /// The name of this piece of a block.
    pub fn of(self, block: BlockRef) -> BlockRef {
        BlockRef { kind: BlockKind::Piece(self), ..block }
    }
}

impl BlockRef {
    /// The piece that this reference names. `None` for a whole block.
    pub fn piece(self) -> Option<Piece> {
        if let BlockKind::Piece(piece) = self.kind { Some(piece) } else { None }
    }

    /// The block that this piece belongs to. For a whole block, the block itself.
    #[must_use]
    pub fn whole(self) -> Self {
        self.piece().map_or(self, |_| Self { kind: BlockKind::Data, ..self })
    }

    /// This name and, for a data block, the names of all pieces that it may have.
    pub fn parts(self) -> impl Iterator<Item = Self> {
        let pieces = Piece::all().take_while(move |_| self.kind == BlockKind::Data);
        [self].into_iter().chain(pieces.map(move |piece| piece.of(self)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: BlockRef = BlockRef {
        volume: VolumeId(0x01_02_03_04_05),
        kind: BlockKind::INode,
        inode: INodeIndex(7),
        index: BlockIndex(9),
    };

    #[test]
    fn golden_bytes() {
        #[rustfmt::skip]
        let bytes = [
            5, 4, 3, 2, 1,  1, 0, 0,
            7, 0, 0, 0, 0, 0, 0, 0,
            9, 0, 0, 0, 0, 0, 0, 0,
        ];
        assert_eq!(EXAMPLE.encode(), bytes);
        assert_eq!(BlockRef::decode(&bytes), Ok(EXAMPLE));
        assert_eq!(EXAMPLE.to_string(), "br 10102030405 : 7 : 9");
    }

    #[test]
    fn invalid_bytes_are_rejected() {
        assert_eq!(BlockRef::decode(&[0; 24]), Err(DecodeError::ZeroVolume));
        let mut unknown = EXAMPLE.encode();
        unknown[5] = 2;
        assert_eq!(BlockRef::decode(&unknown), Err(DecodeError::UnknownKind(2)));
        assert_eq!(VolumeId::new(1 << 40), None);
    }

    #[test]
    fn an_inode_ref_is_sixteen_bytes() {
        let inode = EXAMPLE.inode_ref();
        assert_eq!(INodeRef::decode(&inode.encode()), Ok(inode));
        assert_eq!(inode.encode()[8], 7);
    }
}
