//! Replies and their encoding.
//!
//! A block state takes 12 bytes, see [`Field`].
//!
//! | reply to            | body on success                                                      |
//! |---------------------|----------------------------------------------------------------------|
//! | read, read many     | the data of all ranges                                               |
//! | fetch               | state, then the content if the block exists                          |
//! | fence               | `u64` highest epoch seen                                             |
//! | state               | the state of each block, in the order of the request                 |
//! | list, damaged       | block and state of each block                                        |
//! | parts               | name and state of each copy and piece; "missing" for a deleted block |
//! | status              | seventeen `u64`: the fields of [`Status`] in order                   |
//! | full status         | the same, then `u64` revision, `u64` blocks on one host, `i64` growth or its minimum, `u64` coded and `u64` unreadable blocks, `u64` volume of one of those or 0, from level 10 on `u64` 1 if unchecked and `u64` sustained times of a sync and of a read, from level 11 on `u64` 1 if reads are direct; more is ignored |
//! | probe               | padding                                                              |
//! | synced length       | `u32` length, or nothing if it is not known                          |
//! | digests             | the [digest](super::digest) of each range, or of the first ones      |
//! | outline             | the headers                                                          |
//! | gather, relay       | a [receipt](super::delegation)                                       |
//! | all others          | nothing                                                              |
//!
//! | status | error             | body                  | | status | error         | body            |
//! |-------:|-------------------|-----------------------|-|-------:|---------------|-----------------|
//! |      1 | no such block     |                       | |      8 | disk          |                 |
//! |      2 | full              |                       | |      9 | wrong cluster |                 |
//! |      3 | fenced            | `u64` newest epoch    | |     10 | wrong peer    |                 |
//! |      4 | bad offset        |                       | |     11 | wrong version |                 |
//! |      5 | sealed            |                       | |     12 | shutting down |                 |
//! |      6 | unsettled         |                       | |     13 | other ring    | `u64` version   |
//! |      7 | corrupt           |                       | |     14 | invalid       |                 |
//! |     16 | forbidden         |                       | |     15 | deleted       |                 |
//! |     17 | in pieces         |                       | |     18 | unchecked     |                 |
//!
//! An unknown error code counts as `invalid`.

use bytes::{Buf, BufMut, Bytes};
use torus_blockstore::field::{Field, encode};
use torus_blockstore::{BlockRef, BlockState, Epoch, Payload, VolumeId};
use torus_metadata_core::{Revision, RingVersion};

use super::delegation::Receipt;
use super::digest::Digest;
use super::frame::{Body, Frame};
use super::request::{
    DAMAGED, DIGESTS, FENCE, FETCH, FULL_STATUS, GATHER, LIST, OUTLINE, PARTS, PROBE, READ,
    READ_MANY, RELAY, STATE, STATUS, SYNCED_LENGTH,
};
use crate::{FrameError, Redundancy, Refusal};

/// The status of a peer: its space usage and the progress of rebalancing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub used_blocks: u64,
    pub capacity_blocks: u64,
    /// The version of the ring that the peer uses. 0 if it has none yet.
    pub ring: u64,
    /// Blocks that the current pass still has to check.
    pub unchecked_blocks: u64,
    /// Copies that are missing on other peers or misplaced on this one.
    pub blocks_to_move: u64,
    /// Copies sent to other peers since the daemon started.
    pub blocks_moved: u64,
    /// Bytes sent to other peers since the daemon started.
    pub bytes_moved: u64,
    /// Bytes sent per second in the current pass.
    pub bytes_per_second: u64,
    /// Corrupt blocks of which no peer that answers has an intact copy.
    pub damaged_blocks: u64,
    /// The volume of the first of them; 0 if there is none.
    pub damaged_volume: u64,
    /// The copies of the blocks that this peer counts, see [`Redundancy`].
    pub redundancy: Redundancy,
    /// How long a sync of the disk takes, in microseconds: the mean of the last ones.
    pub sync_micros: u64,
    /// The newest revision of the metadata for which the last count of the copies is known to hold. 0 before the first
    /// count. Only in a [full status](crate::Request::FullStatus), like the fields below.
    pub counted_revision: Option<Revision>,
    /// How many of the blocks that this peer counts have all their copies on its host, though they should not.
    pub blocks_on_one_host: u64,
    /// The growth of the store through client writes, in bytes per day. `None` until that is known.
    pub growth_per_day: Option<i64>,
    /// Whether the peer refuses writers and recoveries as [unchecked](Refusal::Unchecked).
    pub is_unchecked: bool,
    /// The sync latency that was sustained over the last 20 s; 0 just after a start. `None` from older versions.
    pub sustained_sync_micros: Option<u64>,
    /// The read latency that was sustained over the last 20 s; 0 if it is not known.
    pub sustained_read_micros: u64,
    /// Whether uncached reads use `io_uring` and [bypass the page cache](crate::PeerServer::read_directly).
    pub reads_directly: bool,
}

/// The reply to a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Done,
    Data(Bytes),
    Fetched(Option<(BlockState, Bytes)>),
    Newest(Epoch),
    States(Vec<Option<BlockState>>),
    Blocks(Vec<(BlockRef, BlockState)>),
    Status(Status),
    FullStatus(Status),
    /// The parts that the peer has. An entry without a state means that it remembers the block as deleted.
    Parts(Vec<(BlockRef, Option<BlockState>)>),
    SyncedLength(Option<u32>),
    Digests(Vec<Digest>),
    Receipt(Receipt),
}

/// Encodes a reply as status and body.
pub(crate) fn encode_reply(reply: Result<Response, Refusal>) -> (u8, Body) {
    let refusal = match reply {
        Ok(response) => return (0, response.encode()),
        Err(refusal) => refusal,
    };
    let fields = match refusal {
        Refusal::Fenced { newest } => encode(&newest),
        Refusal::OtherRing { current } => encode(&current.0),
        _ => Vec::new(),
    };
    (refusal_code(&refusal), Body { fields, payload: Payload::default() })
}

/// Decodes a reply to a request with `op`.
pub(crate) fn decode_reply(op: u8, frame: Frame) -> Result<Result<Response, Refusal>, FrameError> {
    let mut body = frame.body;
    let reply = match frame.head.status {
        0 => Response::decode(op, &mut body).map(Ok),
        code if body.is_empty() => Some(Err(refusal_from_code(code, 0))),
        code => u64::take(&mut body).map(|detail| Err(refusal_from_code(code, detail))),
    };
    reply.filter(|_| body.is_empty()).ok_or(FrameError::Malformed { what: "reply" })
}

impl Response {
    fn encode(self) -> Body {
        let mut payload = Payload::default();
        let fields = match self {
            Response::Done => Vec::new(),
            Response::Data(data) => {
                payload.push(data);
                Vec::new()
            }
            Response::Fetched(copy) => {
                let (state, data) = copy.unzip();
                payload = data.into_iter().collect();
                encode(&state)
            }
            Response::Newest(epoch) => encode(&epoch),
            Response::States(states) => encode(&states),
            Response::Parts(parts) => encode(&parts),
            Response::Receipt(receipt) => encode(&receipt),
            Response::Digests(digests) => encode(&digests),
            Response::SyncedLength(length) => encode(&Vec::from_iter(length)),
            Response::Blocks(blocks) => {
                let blocks = blocks.into_iter().map(|(block, state)| (block, Some(state)));
                encode(&blocks.collect::<Vec<_>>())
            }
            Response::Status(status) => encode(&status),
            Response::FullStatus(status) => {
                let revision = status.counted_revision.unwrap_or_default().0;
                let growth = status.growth_per_day.unwrap_or(i64::MIN).cast_unsigned();
                let Redundancy { coded, unreadable, unreadable_volume, .. } = status.redundancy;
                let volume = unreadable_volume.map_or(0, VolumeId::get);
                encode(&(
                    status,
                    [revision, status.blocks_on_one_host, growth, coded, unreadable, volume],
                    [
                        status.is_unchecked.into(),
                        status.sustained_sync_micros.unwrap_or(0),
                        status.sustained_read_micros,
                        status.reads_directly.into(),
                    ],
                ))
            }
        };
        Body { fields, payload }
    }

    fn decode(op: u8, body: &mut Bytes) -> Option<Self> {
        Some(match op {
            READ | READ_MANY | PROBE | OUTLINE => Response::Data(std::mem::take(body)),
            GATHER | RELAY => Response::Receipt(Field::take(body)?),
            FETCH => {
                let state: Option<BlockState> = Field::take(body)?;
                Response::Fetched(state.map(|state| (state, std::mem::take(body))))
            }
            FENCE => Response::Newest(Field::take(body)?),
            STATE => Response::States(Field::take(body)?),
            PARTS => Response::Parts(Field::take(body)?),
            DIGESTS => Response::Digests(Field::take(body)?),
            SYNCED_LENGTH => Response::SyncedLength(Field::take(body)),
            LIST | DAMAGED => {
                let blocks: Vec<(BlockRef, Option<BlockState>)> = Field::take(body)?;
                let blocks = blocks.into_iter().map(|(block, state)| Some((block, state?)));
                Response::Blocks(blocks.collect::<Option<_>>()?)
            }
            STATUS => Response::Status(Field::take(body)?),
            FULL_STATUS => {
                let (status, [revision, blocks_on_one_host, growth, coded, unreadable, volume]): (
                    Status,
                    [u64; 6],
                ) = Field::take(body)?;
                let is_unchecked = u64::take(body) == Some(1);
                let sustained_sync_micros = u64::take(body);
                let sustained_read_micros = u64::take(body).unwrap_or(0);
                let reads_directly = u64::take(body) == Some(1);
                body.clear();
                Response::FullStatus(Status {
                    redundancy: Redundancy {
                        coded,
                        unreadable,
                        unreadable_volume: VolumeId::new(volume),
                        ..status.redundancy
                    },
                    counted_revision: Some(Revision(revision)),
                    blocks_on_one_host,
                    is_unchecked,
                    sustained_sync_micros,
                    sustained_read_micros,
                    reads_directly,
                    growth_per_day: Some(growth.cast_signed()).filter(|growth| *growth != i64::MIN),
                    ..status
                })
            }
            _ => Response::Done,
        })
    }
}

impl Field for Status {
    fn put(&self, out: &mut impl BufMut) {
        [self.used_blocks, self.capacity_blocks, self.ring].put(out);
        [self.unchecked_blocks, self.blocks_to_move, self.blocks_moved].put(out);
        [self.bytes_moved, self.bytes_per_second].put(out);
        [self.damaged_blocks, self.damaged_volume].put(out);
        self.redundancy.blocks.put(out);
        [self.redundancy.incomplete, self.redundancy.missing_bytes, self.sync_micros].put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let [used_blocks, capacity_blocks, ring] = Field::take(from)?;
        let [unchecked_blocks, blocks_to_move, blocks_moved] = Field::take(from)?;
        let [bytes_moved, bytes_per_second] = Field::take(from)?;
        let [damaged_blocks, damaged_volume] = Field::take(from)?;
        let blocks = Field::take(from)?;
        let [incomplete, missing_bytes, sync_micros] = Field::take(from)?;
        Some(Self {
            used_blocks,
            capacity_blocks,
            ring,
            unchecked_blocks,
            blocks_to_move,
            blocks_moved,
            bytes_moved,
            bytes_per_second,
            damaged_blocks,
            damaged_volume,
            redundancy: Redundancy { blocks, incomplete, missing_bytes, ..Redundancy::default() },
            sync_micros,
            ..Self::default()
        })
    }
}

/// The error code in the table above.
pub(super) fn refusal_code(refusal: &Refusal) -> u8 {
    match refusal {
        Refusal::NoSuchBlock => 1,
        Refusal::Full => 2,
        Refusal::Fenced { .. } => 3,
        Refusal::BadOffset => 4,
        Refusal::Sealed => 5,
        Refusal::Unsettled => 6,
        Refusal::Corrupt => 7,
        Refusal::Disk => 8,
        Refusal::WrongCluster => 9,
        Refusal::WrongPeer => 10,
        Refusal::WrongVersion => 11,
        Refusal::ShuttingDown => 12,
        Refusal::OtherRing { .. } => 13,
        Refusal::Invalid => 14,
        Refusal::Deleted => 15,
        Refusal::Forbidden => 16,
        Refusal::InPieces => 17,
        Refusal::Unchecked => 18,
    }
}

/// The error for a code and the number in the body.
pub(super) fn refusal_from_code(code: u8, detail: u64) -> Refusal {
    match code {
        1 => Refusal::NoSuchBlock,
        2 => Refusal::Full,
        3 => Refusal::Fenced { newest: Epoch(detail) },
        4 => Refusal::BadOffset,
        5 => Refusal::Sealed,
        6 => Refusal::Unsettled,
        7 => Refusal::Corrupt,
        8 => Refusal::Disk,
        9 => Refusal::WrongCluster,
        10 => Refusal::WrongPeer,
        11 => Refusal::WrongVersion,
        12 => Refusal::ShuttingDown,
        13 => Refusal::OtherRing { current: RingVersion(detail) },
        15 => Refusal::Deleted,
        16 => Refusal::Forbidden,
        17 => Refusal::InPieces,
        18 => Refusal::Unchecked,
        _ => Refusal::Invalid,
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockKind, INodeIndex, Seal, VolumeId};

    use super::*;
    use crate::protocol::frame::{Head, REPLY};

    fn frame(op: u8, status: u8, body: &[u8]) -> Frame {
        let head = Head { op: op | REPLY, flags: 0, status, id: 1 };
        Frame::new(head, Bytes::copy_from_slice(body))
    }

    #[track_caller]
    fn check(op: u8, reply: Result<Response, Refusal>, status: u8, bytes: &[u8]) {
        let (found, body) = encode_reply(reply.clone());
        assert_eq!(found, status);
        assert_eq!([&body.fields[..], &body.payload.concat()].concat(), bytes);
        assert_eq!(decode_reply(op, frame(op, status, bytes)), Ok(reply));
    }

    #[test]
    fn golden_bodies() {
        check(1, Ok(Response::Done), 0, &[]);
        check(READ, Ok(Response::Data(Bytes::from_static(b"abc"))), 0, b"abc");
        check(FETCH, Ok(Response::Fetched(None)), 0, &[0; 12]);
        let state = BlockState::Open { length: 2 };
        let bytes = [1, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, b'a', b'b'];
        let fetched = Response::Fetched(Some((state, Bytes::from_static(b"ab"))));
        check(FETCH, Ok(fetched), 0, &bytes);
        check(FENCE, Ok(Response::Newest(Epoch(4))), 0, &[4, 0, 0, 0, 0, 0, 0, 0]);
        let sealed = BlockState::Sealed(Seal { length: 5, crc: 6 });
        let bytes = [3, 0, 0, 0, 5, 0, 0, 0, 6, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let states = vec![Some(sealed), Some(BlockState::Unsettled)];
        check(STATE, Ok(Response::States(states)), 0, &bytes);
        let block = BlockRef {
            volume: VolumeId::new(5).unwrap(),
            kind: BlockKind::Data,
            inode: INodeIndex(7),
            index: BlockIndex(9),
        };
        let bytes = [&block.encode()[..], &bytes[..12]].concat();
        check(LIST, Ok(Response::Blocks(vec![(block, sealed)])), 0, &bytes);
        check(PARTS, Ok(Response::Parts(vec![(block, Some(sealed))])), 0, &bytes);
        check(SYNCED_LENGTH, Ok(Response::SyncedLength(Some(0x200))), 0, &[0, 2, 0, 0]);
        check(SYNCED_LENGTH, Ok(Response::SyncedLength(None)), 0, &[]);
        let bytes: Vec<u8> = (1_u64..18).flat_map(u64::to_le_bytes).collect();
        let status = Status::take(&mut &bytes[..]).unwrap();
        assert_eq!((status.used_blocks, status.redundancy.missing_bytes), (1, 16));
        check(STATUS, Ok(Response::Status(status)), 0, &bytes);
        let bytes = [bytes, [18, 19, -20, 21, 22, 23].map(i64::to_le_bytes).concat()].concat();
        let (counted_revision, growth_per_day) = (Some(Revision(18)), Some(-20));
        let redundancy = Redundancy {
            coded: 21,
            unreadable: 22,
            unreadable_volume: VolumeId::new(23),
            ..status.redundancy
        };
        let status = Status {
            counted_revision,
            redundancy,
            blocks_on_one_host: 19,
            growth_per_day,
            ..status
        };
        let older = frame(FULL_STATUS, 0, &bytes);
        assert_eq!(decode_reply(FULL_STATUS, older), Ok(Ok(Response::FullStatus(status))));
        let bytes = [bytes, [1, 24, 25, 1].map(u64::to_le_bytes).concat()].concat();
        let status = Status {
            reads_directly: true,
            is_unchecked: true,
            sustained_sync_micros: Some(24),
            sustained_read_micros: 25,
            ..status
        };
        check(FULL_STATUS, Ok(Response::FullStatus(status)), 0, &bytes);
        let later = frame(FULL_STATUS, 0, &[&bytes[..], &[7; 8]].concat());
        assert_eq!(decode_reply(FULL_STATUS, later), Ok(Ok(Response::FullStatus(status))));
    }

    #[test]
    fn golden_receipt() {
        let [took, disk] = [2, 3].map(std::time::Duration::from_micros);
        let receipt = Response::Receipt(Receipt { peers: 1, took, disk });
        check(RELAY, Ok(receipt), 0, &[1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0]);
    }

    #[test]
    fn every_error_round_trips() {
        for code in 1..=18 {
            let detail = if matches!(code, 3 | 13) { 9 } else { 0 };
            let bytes = u64::to_le_bytes(detail);
            let bytes = if detail == 0 { &[][..] } else { &bytes };
            check(READ, Err(refusal_from_code(code, detail)), code, bytes);
        }
        assert_eq!(decode_reply(READ, frame(READ, 99, &[])), Ok(Err(Refusal::Invalid)));
    }

    proptest::proptest! {
        #[test]
        fn random_bytes_never_panic(op: u8, status: u8, body: Vec<u8>) {
            if let Ok(reply) = decode_reply(op, frame(op, status, &body)) {
                let _ = encode_reply(reply);
            }
        }
    }
}
