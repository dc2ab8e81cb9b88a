//! The requests for [delegated](torus_blockstore::Delegate) appends, and their reply.
//!
//! Both requests begin like an append: block, `u64` epoch, `u32` offset. A peer takes 16 bytes.
//!
//! | message | then                                                                                         |
//! |---------|----------------------------------------------------------------------------------------------|
//! | relay   | the peer that readers prefer, `u32` number of next peers, these peers, then the bytes         |
//! | gather  | `u32` CRC, the source block, its holder, then the parts                                       |
//! | a part  | `u32` offset and `u32` length in the source; or 2^32 - 1, `u32` length and that many bytes    |
//! | receipt | `u32` number of peers, `u32` microseconds in all, and `u32` microseconds of the slowest write |

use std::time::Duration;

use bytes::{Buf, BufMut};
use torus_blockstore::field::Field;
use torus_blockstore::{Append, ByteRange, Gather, GatherPart, PeerId};

use super::LIST_MAX;

/// The most peers that an append is passed on to.
pub(crate) const NEXT_MAX: usize = 15;
/// In place of an offset.
const BYTES_FOLLOW: u32 = u32::MAX;

/// An append that its peer passes on to the first of the `next` ones, and that to the second.
#[derive(Clone, Debug)]
pub struct Relay {
    pub append: Append,
    /// The only peer that should cache the data.
    pub reader: PeerId,
    pub next: Vec<PeerId>,
}

/// The reply to a delegated append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// How many peers have stored it: the one that answers, and the first of the next ones.
    pub peers: u32,
    /// From the arrival of the request to the reply.
    pub took: Duration,
    /// The longest time that one of the peers has taken to write it.
    pub disk: Duration,
}

/// The fields of a relay that an append lacks.
pub(super) struct Route(pub(super) PeerId, pub(super) Vec<PeerId>);

impl Field for Route {
    fn put(&self, out: &mut impl BufMut) {
        let Self(reader, next) = self;
        (*reader, u32::try_from(next.len()).unwrap_or(u32::MAX)).put(out);
        next.put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let (reader, count): (_, u32) = Field::take(from)?;
        let count = Some(count).filter(|count| *count as usize <= NEXT_MAX)?;
        Some(Self(reader, (0..count).map(|_| Field::take(from)).collect::<Option<_>>()?))
    }
}

/// All but the flag.
pub(super) fn encode_gather(gather: Gather) -> Vec<u8> {
    let Gather { block, epoch, offset, crc, source, holder, parts, .. } = gather;
    let mut out = Vec::new();
    ((block, epoch, offset), (crc, source, holder)).put(&mut out);
    for part in parts {
        match part {
            GatherPart::Range(range) => range.put(&mut out),
            GatherPart::Bytes(bytes) => {
                (BYTES_FOLLOW, u32::try_from(bytes.len()).unwrap_or(u32::MAX)).put(&mut out);
                out.put_slice(&bytes);
            }
        }
    }
    out
}

pub(super) fn decode_gather(from: &mut impl Buf, past_cache: bool) -> Option<Gather> {
    let ((block, epoch, offset), (crc, source, holder)) = Field::take(from)?;
    let mut parts = Vec::new();
    while from.has_remaining() {
        if parts.len() == LIST_MAX {
            return None;
        }
        parts.push(match ByteRange::take(from)? {
            ByteRange { offset: BYTES_FOLLOW, length } if length as usize <= from.remaining() => {
                GatherPart::Bytes(from.copy_to_bytes(length as usize))
            }
            range => GatherPart::Range(range),
        });
    }
    Some(Gather { block, epoch, offset, crc, source, holder, parts, past_cache })
}

impl Field for Receipt {
    fn put(&self, out: &mut impl BufMut) {
        let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        (self.peers, micros(self.took), micros(self.disk)).put(out);
    }

    fn take(from: &mut impl Buf) -> Option<Self> {
        let (peers, took, disk): (_, u32, u32) = Field::take(from)?;
        let [took, disk] = [took, disk].map(|micros| Duration::from_micros(micros.into()));
        Some(Self { peers, took, disk })
    }
}
