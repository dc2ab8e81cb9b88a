//! Requests and their encoding.
//!
//! A block is an encoded [`BlockRef`] (24 bytes). All integers are little-endian.
//!
//! | op | name    | flags                  | body                                                     |
//! |---:|---------|------------------------|----------------------------------------------------------|
//! |  1 | append  | 1: durable when replied| block, `u64` epoch, `u32` offset, then the bytes         |
//! |    |         | 2: need not stay cached|                                                          |
//! |  2 | read    |                        | block, then `u32` offset and `u32` length of each range  |
//! |  3 | fetch   |                        | block                                                    |
//! |  4 | seal    |                        | block, `u64` epoch, `u32` length, `u32` CRC              |
//! |  5 | fence   |                        | `u64` volume, `u64` epoch                                |
//! |  6 | put     |                        | block, `u64` epoch, then the bytes                       |
//! |  7 | state   | 1: verify checksums    | `u64` ring version or 0, then blocks                     |
//! |  8 | delete  |                        | `u64` epoch, then blocks                                 |
//! |  9 | list    | 1: start after a block | `u64` volume or 0, block if flagged                      |
//! | 10 | suspect |                        | block                                                    |
//! | 11 | status  |                        |                                                          |
//! | 12 | full status |                    |                                                          |
//! | 13 | read many |                      | block, `u32` offset and `u32` length of each range       |
//! | 14 | parts   |                        | blocks                                                   |
//! | 15 | put piece | 1: may use the reserve | piece, `u32` length and `u32` CRC of its block, then the bytes |
//! | 16 | release |                        | `u64` ring version, then blocks and pieces               |
//! | 17 | damaged | 1: start after a name  | block or piece if flagged                                |
//! | 18 | probe   | 1: sync the disk       | padding                                                  |
//! | 19 | synced length |                  | block                                                    |
//! | 20 | digests |                        | peer (16 bytes), `u64` ring version, then two blocks for each range |
//! | 21 | outline |                        | block                                                    |
//! | 22 | gather  | 2: as for an append    | see [`delegation`](super::delegation)                    |
//! | 23 | relay   | 2: as for an append    | likewise                                                 |
//!
//! Requests with epoch 0 are repairs by other daemons. See [`StoreService`](crate::StoreService) for their
//! rules.

use bytes::Bytes;
use torus_blockstore::field::{Field, encode};
use torus_blockstore::{
    Append, BlockRef, ByteRange, Epoch, Gather, Payload, Seal, VolumeId, joined_crc,
};
use torus_metadata_core::RingVersion;

use super::delegation::{Relay, Route, decode_gather, encode_gather};
use super::digest::DigestQuery;
use super::frame::{Body, Frame};
use super::{LIST_MAX, PADDING, PARTS_MAX, total_length};

/// Asks for the states of blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateQuery {
    pub blocks: Vec<BlockRef>,
    /// Verify the checksums of sealed blocks. Corrupt ones are reported as unsettled.
    pub verify: bool,
    /// Fail if the peer uses another version of the ring. The reply stays valid until the peer
    /// changes to another version. `None` for any version.
    pub ring: Option<RingVersion>,
}

/// A request to a peer.
#[derive(Clone, Debug)]
pub enum Request {
    Append(Append),
    Read {
        block: BlockRef,
        ranges: Vec<ByteRange>,
    },
    Fetch {
        block: BlockRef,
    },
    Seal {
        block: BlockRef,
        epoch: Epoch,
        seal: Seal,
    },
    Fence {
        volume: VolumeId,
        epoch: Epoch,
    },
    Put {
        block: BlockRef,
        epoch: Epoch,
        data: Bytes,
    },
    State(StateQuery),
    Delete {
        epoch: Epoch,
        blocks: Vec<BlockRef>,
    },
    /// Lists up to [`LIST_MAX`] blocks.
    List {
        volume: Option<VolumeId>,
        after: Option<BlockRef>,
    },
    Suspect {
        block: BlockRef,
    },
    Status,
    /// The status with all its fields. A daemon without feature level 9 answers [`Invalid`](crate::Refusal::Invalid).
    FullStatus,
    /// Reads ranges of several blocks. Fails as a whole if any range cannot be read. Needs feature level 9.
    ReadMany(Vec<(BlockRef, ByteRange)>),
    /// Asks which copies and pieces of these blocks the peer has. It and the next two requests need feature level 9.
    Parts(Vec<BlockRef>),
    /// Stores a piece durably, by the rules for repairs. `seal` is that of its block.
    PutPiece {
        name: BlockRef,
        seal: Seal,
        may_use_reserve: bool,
        data: Bytes,
    },
    /// Drops copies and pieces that the sender has found unnecessary under this version of the ring. Fails under any other.
    Release {
        ring: RingVersion,
        names: Vec<BlockRef>,
    },
    /// Lists up to [`LIST_MAX`] copies and pieces that the peer could not repair. It needs feature level 10.
    Damaged {
        after: Option<BlockRef>,
    },
    /// Tests the path with full-sized packets in both directions, and with `sync` also the disk. It needs feature level 10.
    Probe {
        sync: bool,
    },
    /// Asks how much of an unsettled copy was synced. It needs feature level 11.
    SyncedLength(BlockRef),
    /// Fails under another version of the ring. A daemon before version 0.4.0 answers [`Invalid`](crate::Refusal::Invalid).
    Digests(DigestQuery),
    /// Verifies a sealed copy, and asks for its [outline](torus_blockstore::outline). It and the next two need feature level 11.
    Outline(BlockRef),
    Gather(Gather),
    Relay(Relay),
}

pub(crate) const APPEND: u8 = 1;
pub(super) const READ: u8 = 2;
pub(super) const FETCH: u8 = 3;
pub(super) const SEAL: u8 = 4;
pub(super) const FENCE: u8 = 5;
pub(super) const PUT: u8 = 6;
pub(super) const STATE: u8 = 7;
pub(crate) const DELETE: u8 = 8;
pub(super) const LIST: u8 = 9;
pub(super) const SUSPECT: u8 = 10;
pub(super) const STATUS: u8 = 11;
pub(super) const FULL_STATUS: u8 = 12;
pub(super) const READ_MANY: u8 = 13;
pub(super) const PARTS: u8 = 14;
const PUT_PIECE: u8 = 15;
const RELEASE: u8 = 16;
pub(super) const DAMAGED: u8 = 17;
pub(super) const PROBE: u8 = 18;
pub(super) const SYNCED_LENGTH: u8 = 19;
pub(super) const DIGESTS: u8 = 20;
pub(super) const OUTLINE: u8 = 21;
pub(crate) const GATHER: u8 = 22;
pub(crate) const RELAY: u8 = 23;

/// The first flag. Its meaning depends on the op.
const FLAG: u8 = 1;
/// The second flag of an append.
const PAST_CACHE: u8 = 2;

impl Request {
    /// Whether the request may add a block to the peer's store.
    pub(crate) fn begins_block(&self) -> bool {
        match self {
            Request::Append(Append { offset, .. })
            | Request::Relay(Relay { append: Append { offset, .. }, .. })
            | Request::Gather(Gather { offset, .. }) => *offset == 0,
            Request::Put { .. } => true,
            _ => false,
        }
    }

    /// The number of bytes that the request appends, if it is a delegated append.
    pub fn delegated_bytes(&self) -> Option<u64> {
        match self {
            Request::Relay(relay) => Some(relay.append.data.length() as u64),
            Request::Gather(gather) => Some(gather.length()),
            _ => None,
        }
    }

    /// The number of bytes that the request reads, if it is a read of ranges.
    pub(crate) fn read_bytes(&self) -> Option<u64> {
        match self {
            Request::Read { ranges, .. } => Some(total_length(ranges)),
            Request::ReadMany(ranges) => Some(total_length(ranges.iter().map(|(_, range)| range))),
            _ => None,
        }
    }

    /// The volume of a read of ranges, and how many blocks it touches at most.
    pub(crate) fn blocks_read(&self) -> Option<(VolumeId, u32)> {
        match self {
            Request::Read { block, .. } | Request::Outline(block) => Some((block.volume, 1)),
            Request::ReadMany(ranges) => {
                Some((ranges.first()?.0.volume, ranges.len().try_into().ok()?))
            }
            _ => None,
        }
    }

    /// The op, the flags and the body of the frame. The op also determines the format of the reply.
    pub(crate) fn encode(self) -> (u8, u8, Body) {
        let mut payload = Payload::default();
        let (op, flags, fields) = match self {
            Request::Append(Append { block, epoch, offset, data, sync, past_cache }) => {
                payload = data;
                let flags = u8::from(sync) * FLAG + u8::from(past_cache) * PAST_CACHE;
                (APPEND, flags, encode(&(block, epoch, offset)))
            }
            Request::Read { block, ranges } => (READ, 0, encode(&(block, ranges))),
            Request::Fetch { block } => (FETCH, 0, encode(&block)),
            Request::Seal { block, epoch, seal } => (SEAL, 0, encode(&(block, epoch, seal))),
            Request::Fence { volume, epoch } => (FENCE, 0, encode(&(volume, epoch))),
            Request::Put { block, epoch, data } => {
                payload.push(data);
                (PUT, 0, encode(&(block, epoch)))
            }
            Request::State(StateQuery { blocks, verify, ring }) => {
                (STATE, u8::from(verify), encode(&(ring.map_or(0, |version| version.0), blocks)))
            }
            Request::Delete { epoch, blocks } => (DELETE, 0, encode(&(epoch, blocks))),
            Request::List { volume, after } => {
                let volume = volume.map_or(0, VolumeId::get);
                let after = after.as_slice().to_vec();
                (LIST, u8::from(!after.is_empty()), encode(&(volume, after)))
            }
            Request::Suspect { block } => (SUSPECT, 0, encode(&block)),
            Request::Probe { sync } => {
                payload.push(Bytes::from_static(&PADDING));
                (PROBE, u8::from(sync), Vec::new())
            }
            Request::SyncedLength(block) => (SYNCED_LENGTH, 0, encode(&block)),
            Request::Digests(query) => (DIGESTS, 0, encode(&query)),
            Request::Outline(block) => (OUTLINE, 0, encode(&block)),
            Request::Gather(it) => {
                (GATHER, u8::from(it.past_cache) * PAST_CACHE, encode_gather(it))
            }
            Request::Relay(Relay { append, reader, next }) => {
                let Append { block, epoch, offset, data, past_cache, .. } = append;
                payload = data;
                let fields = ((block, epoch, offset), Route(reader, next));
                (RELAY, u8::from(past_cache) * PAST_CACHE, encode(&fields))
            }
            Request::Status => (STATUS, 0, Vec::new()),
            Request::FullStatus => (FULL_STATUS, 0, Vec::new()),
            Request::ReadMany(ranges) => (READ_MANY, 0, encode(&ranges)),
            Request::Parts(blocks) => (PARTS, 0, encode(&blocks)),
            Request::PutPiece { name, seal, may_use_reserve, data } => {
                payload.push(data);
                (PUT_PIECE, u8::from(may_use_reserve), encode(&(name, seal)))
            }
            Request::Release { ring, names } => (RELEASE, 0, encode(&(ring.0, names))),
            Request::Damaged { after } => {
                (DAMAGED, u8::from(after.is_some()), encode(&after.as_slice().to_vec()))
            }
        };
        (op, flags, Body { fields, payload })
    }

    /// Decodes a received request. Does not copy the data. `None` if the request is invalid.
    #[expect(clippy::too_many_lines, reason = "an arm for each request")]
    pub(crate) fn decode(frame: Frame) -> Option<Self> {
        let Frame { head, mut body, crc } = frame;
        let known = match head.op {
            APPEND => FLAG | PAST_CACHE,
            GATHER | RELAY => PAST_CACHE,
            STATE | LIST | PUT_PIECE | DAMAGED | PROBE => FLAG,
            _ => 0,
        };
        if head.flags & !known != 0 || head.status != 0 {
            return None;
        }
        let (flag, past_cache) = (head.flags & FLAG != 0, head.flags & PAST_CACHE != 0);
        let fields = &mut body;
        let request = match head.op {
            APPEND | RELAY => {
                let whole = fields.clone();
                let (block, epoch, offset) = Field::take(fields)?;
                let route = if head.op == RELAY { Some(Field::take(fields)?) } else { None };
                let data = std::mem::take(fields);
                // Derive the CRC of the data from that of the body, by removing the fields before the data.
                let before = crc32fast::hash(&whole[..whole.len() - data.len()]);
                let data_crc = crc ^ joined_crc(before, 0, data.len());
                let data = Payload::new(data, data_crc);
                let append = Append { block, epoch, offset, data, sync: flag, past_cache };
                match route {
                    Some(Route(reader, next)) => Request::Relay(Relay { append, reader, next }),
                    None => Request::Append(append),
                }
            }
            READ => {
                let (block, ranges) = Field::take(fields)?;
                Request::Read { block, ranges }
            }
            FETCH => Request::Fetch { block: Field::take(fields)? },
            SEAL => {
                let (block, epoch, seal) = Field::take(fields)?;
                Request::Seal { block, epoch, seal }
            }
            FENCE => {
                let (volume, epoch) = Field::take(fields)?;
                Request::Fence { volume, epoch }
            }
            PUT => {
                let (block, epoch) = Field::take(fields)?;
                Request::Put { block, epoch, data: std::mem::take(fields) }
            }
            STATE => {
                let (ring, blocks) = Field::take(fields)?;
                let ring = Some(RingVersion(ring)).filter(|version| version.0 > 0);
                Request::State(StateQuery { blocks, verify: flag, ring })
            }
            DELETE => {
                let (epoch, blocks) = Field::take(fields)?;
                Request::Delete { epoch, blocks }
            }
            LIST => {
                let volume = VolumeId::new(Field::take(fields)?);
                let after = if flag { Some(Field::take(fields)?) } else { None };
                Request::List { volume, after }
            }
            DAMAGED => {
                Request::Damaged { after: if flag { Some(Field::take(fields)?) } else { None } }
            }
            SUSPECT => Request::Suspect { block: Field::take(fields)? },
            PROBE => {
                fields.clear();
                Request::Probe { sync: flag }
            }
            SYNCED_LENGTH => Request::SyncedLength(Field::take(fields)?),
            DIGESTS => Request::Digests(Field::take(fields)?),
            OUTLINE => Request::Outline(Field::take(fields)?),
            GATHER => Request::Gather(decode_gather(fields, past_cache)?),
            STATUS => Request::Status,
            FULL_STATUS => Request::FullStatus,
            READ_MANY => Request::ReadMany(Field::take(fields)?),
            PARTS => Request::Parts(Field::take(fields)?),
            PUT_PIECE => {
                let (name, seal) = Field::take(fields)?;
                Request::PutPiece {
                    name,
                    seal,
                    may_use_reserve: flag,
                    data: std::mem::take(fields),
                }
            }
            RELEASE => {
                let (ring, names) = Field::take(fields)?;
                Request::Release { ring: RingVersion(ring), names }
            }
            _ => return None,
        };
        (body.is_empty() && request.is_within_limits()).then_some(request)
    }

    fn is_within_limits(&self) -> bool {
        match self {
            Request::Read { ranges, .. } => ranges.len() <= LIST_MAX,
            Request::ReadMany(ranges) => ranges.len() <= LIST_MAX,
            Request::State(StateQuery { blocks, .. })
            | Request::Delete { blocks, .. }
            | Request::Release { names: blocks, .. } => blocks.len() <= LIST_MAX,
            Request::Digests(query) => query.ranges.len() <= LIST_MAX,
            Request::Parts(blocks) => blocks.len() <= PARTS_MAX,
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockKind, GatherPart, INodeIndex, PeerId};

    use super::*;
    use crate::NameRange;
    use crate::protocol::frame::Head;

    fn block() -> BlockRef {
        BlockRef {
            volume: VolumeId::new(5).unwrap(),
            kind: BlockKind::INode,
            inode: INodeIndex(7),
            index: BlockIndex(9),
        }
    }

    fn frame(request: Request) -> Frame {
        let (op, flags, body) = request.encode();
        let head = Head { op, flags, status: 0, id: 1 };
        Frame::new(head, [&body.fields[..], &body.payload.concat()].concat().into())
    }

    /// Compares the encoded request with the expected bytes, and checks that it decodes to the
    /// same.
    #[track_caller]
    fn check(request: Request, op: u8, flags: u8, body: &[&[u8]]) {
        let found = frame(request.clone());
        assert_eq!((found.head.op, found.head.flags), (op, flags));
        assert_eq!(found.body, body.concat());
        let decoded = Request::decode(found.clone()).unwrap();
        if let Request::Append(append) | Request::Relay(Relay { append, .. }) = &decoded {
            assert_eq!(append.data.crc(), crc32fast::hash(b"abc"));
        }
        assert_eq!(frame(decoded), found);
    }

    const BLOCK: &[u8] = &[5, 0, 0, 0, 0, 1, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0];
    const THREE: &[u8] = &[3, 0, 0, 0, 0, 0, 0, 0];

    #[test]
    fn golden_bodies() {
        let (epoch, block, volume) = (Epoch(3), block(), block().volume);
        let data = [Bytes::from_static(b"ab"), Bytes::from_static(b"c")].into_iter().collect();
        let append = Append { block, epoch, offset: 258, data, sync: true, past_cache: false };
        let body: &[&[u8]] = &[BLOCK, THREE, &[2, 1, 0, 0], b"abc"];
        check(Request::Append(append.clone()), 1, 1, body);
        check(Request::Append(Append { past_cache: true, ..append.clone() }), 1, 3, body);
        let append = Append { past_cache: true, sync: false, ..append };
        check(Request::Append(append), 1, 2, body);
        let ranges = vec![ByteRange { offset: 1, length: 2 }, ByteRange { offset: 3, length: 4 }];
        let bytes = [1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0];
        check(Request::Read { block, ranges }, 2, 0, &[BLOCK, &bytes]);
        check(Request::Fetch { block }, 3, 0, &[BLOCK]);
        let seal = Seal { length: 1, crc: 2 };
        let bytes = [1, 0, 0, 0, 2, 0, 0, 0];
        check(Request::Seal { block, epoch, seal }, 4, 0, &[BLOCK, THREE, &bytes]);
        check(Request::Fence { volume, epoch }, 5, 0, &[&[5, 0, 0, 0, 0, 0, 0, 0], THREE]);
        let data = Bytes::from_static(b"x");
        check(Request::Put { block, epoch, data }, 6, 0, &[BLOCK, THREE, b"x"]);
        let ring = Some(RingVersion(3));
        let query = StateQuery { blocks: vec![block, block], verify: true, ring };
        check(Request::State(query), 7, 1, &[THREE, BLOCK, BLOCK]);
        check(Request::Delete { epoch, blocks: vec![block] }, 8, 0, &[THREE, BLOCK]);
        let list = Request::List { volume: Some(volume), after: Some(block) };
        check(list, 9, 1, &[&[5, 0, 0, 0, 0, 0, 0, 0], BLOCK]);
        let list = Request::List { volume: None, after: None };
        check(list, 9, 0, &[&[0; 8]]);
        check(Request::Suspect { block }, 10, 0, &[BLOCK]);
        check(Request::Status, 11, 0, &[]);
        check(Request::FullStatus, 12, 0, &[]);
        check(Request::Damaged { after: None }, 17, 0, &[]);
        check(Request::Probe { sync: true }, 18, 1, &[&PADDING]);
        let ranges = vec![(block, ByteRange { offset: 1, length: 2 })];
        check(Request::ReadMany(ranges), 13, 0, &[BLOCK, &bytes]);
        check(Request::Parts(vec![block]), 14, 0, &[BLOCK]);
        check(Request::SyncedLength(block), 19, 0, &[BLOCK]);
        let put = Request::PutPiece {
            name: block,
            seal,
            may_use_reserve: true,
            data: Bytes::from_static(b"x"),
        };
        check(put, 15, 1, &[BLOCK, &bytes, b"x"]);
        check(
            Request::Release { ring: RingVersion(3), names: vec![block] },
            16,
            0,
            &[THREE, BLOCK],
        );
    }

    #[test]
    fn golden_digest_query() {
        let ranges = vec![NameRange { after: block(), last: block() }];
        let query = DigestQuery { peer: PeerId::decode([6; 16]), ring: RingVersion(3), ranges };
        check(Request::Digests(query), 20, 0, &[&[6; 16], THREE, BLOCK, BLOCK]);
    }

    #[test]
    fn golden_delegation() {
        let (block, epoch, peer) = (block(), Epoch(3), PeerId::decode([6; 16]));
        let (start, abc): (&[u8], _) =
            (&[BLOCK, THREE, &[2, 1, 0, 0]].concat(), Bytes::from_static(b"abc"));
        check(Request::Outline(block), 21, 0, &[BLOCK]);
        let parts = vec![
            GatherPart::Bytes(abc.clone()),
            GatherPart::Range(ByteRange { offset: 1, length: 2 }),
        ];
        let gather = Gather {
            block,
            epoch,
            offset: 258,
            crc: 4,
            source: block,
            holder: peer,
            parts,
            past_cache: true,
        };
        let parts: &[u8] = b"\xff\xff\xff\xff\x03\0\0\0abc\x01\0\0\0\x02\0\0\0";
        check(Request::Gather(gather), 22, 2, &[start, &[4, 0, 0, 0], BLOCK, &[6; 16], parts]);
        let append =
            Append { block, epoch, offset: 258, data: abc.into(), sync: false, past_cache: false };
        let relay = Relay { append, reader: peer, next: vec![PeerId::decode([7; 16])] };
        check(Request::Relay(relay), 23, 0, &[start, &[6; 16], &[1, 0, 0, 0], &[7; 16], b"abc"]);
    }

    proptest::proptest! {
        #[test]
        fn random_bytes_never_panic(op: u8, flags: u8, body: Vec<u8>) {
            let head = Head { op, flags, status: 0, id: 1 };
            if let Some(request) = Request::decode(Frame::new(head, body.clone().into())) {
                proptest::prop_assert_eq!(frame(request).body, body);
            }
        }
    }
}
