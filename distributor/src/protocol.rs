//! The data protocol: requests and replies over one TCP connection per client and peer.
//!
//! A connection starts with a handshake, see [`hello`]. Then the client sends requests and the
//! server sends replies. Each is a [`frame`], whose body is described in [`request`] and
//! [`response`]. Requests are pipelined. Replies contain the ID of their request and may arrive in
//! any order.

mod delegation;
mod digest;
pub(crate) mod frame;
pub(crate) mod hello;
mod redundancy;
mod request;
mod response;

use torus_blockstore::ByteRange;

pub(crate) use delegation::NEXT_MAX;
pub use delegation::{Receipt, Relay};
pub use digest::{Digest, DigestQuery, NameRange};
pub use redundancy::Redundancy;
pub(crate) use request::{APPEND, DELETE, GATHER, RELAY};
pub use request::{Request, StateQuery};
pub use response::{Response, Status};
pub(crate) use response::{decode_reply, encode_reply};

/// How many bytes the body of a frame may be longer than a block, for arguments and lists.
pub(crate) const BODY_EXTRA: u32 = 64 * 1024;

/// The body of a probe and of its reply. It fills several packets, also with jumbo frames.
pub(crate) static PADDING: [u8; 32 << 10] = [0; 32 << 10];

/// The largest number of blocks or ranges in one request.
pub(crate) const LIST_MAX: usize = 1024;
/// The largest number of blocks whose parts one request asks for. All their parts fit into [`BODY_EXTRA`].
pub(crate) const PARTS_MAX: usize = 128;

/// The total length of the ranges.
pub(crate) fn total_length<'a>(ranges: impl IntoIterator<Item = &'a ByteRange>) -> u64 {
    ranges.into_iter().map(|range| u64::from(range.length)).sum()
}
