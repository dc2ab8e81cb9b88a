//! Appends that the peers carry out among themselves, so that their bytes cross the client's link once or not at all.
//!
//! This is only an attempt. The client sends an ordinary append to each peer that has not confirmed it, and learns of
//! failures from that. A peer accepts an append that it has already, so the two may race.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;

use crate::field::u16_at;
use crate::{Append, BlockRef, ByteRange, Epoch, PeerId};

/// How long a delegated append may take after the one before it has ended. A silent peer is given up a second later.
pub const DELEGATION_TIMEOUT: Duration = Duration::from_millis(400);

/// An append whose bytes are mostly in a sealed block of the same volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gather {
    pub block: BlockRef,
    pub epoch: Epoch,
    pub offset: u32,
    /// CRC-32 (IEEE) of all its bytes.
    pub crc: u32,
    pub source: BlockRef,
    /// A peer with an intact copy of the source.
    pub holder: PeerId,
    pub parts: Vec<GatherPart>,
    /// See [`Append::past_cache`].
    pub past_cache: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GatherPart {
    Bytes(Bytes),
    /// Of the source.
    Range(ByteRange),
}

impl Gather {
    /// The number of bytes that it appends.
    pub fn length(&self) -> u64 {
        let length = |part: &GatherPart| match part {
            GatherPart::Bytes(bytes) => bytes.len() as u64,
            GatherPart::Range(range) => range.length.into(),
        };
        self.parts.iter().map(length).sum()
    }
}

/// The outcome of a delegated append.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delegated {
    /// The peers that have not confirmed it.
    pub lacking: Vec<PeerId>,
    /// The longest time that a request and its reply have spent between the client and a peer.
    pub transit: Duration,
    /// The longest time that a peer has taken to write it.
    pub disk: Duration,
}

/// What a [pool](crate::BlockPool::delegate) can leave to its peers. No later request for the block may be sent before such an
/// append has ended, as it could overtake it. An append ends early when `give_up` completes.
pub trait Delegate: Send + Sync {
    /// The [`outline`] of a sealed block, from a peer that has verified its copy. Makes one attempt.
    fn outline(&self, block: BlockRef) -> BoxFuture<'static, Option<(PeerId, Bytes)>>;

    /// Lets each peer put the bytes together, and append them.
    fn gather(
        &self,
        peers: Vec<PeerId>,
        gather: Gather,
        give_up: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Delegated>;

    /// Sends the first append of a block to only one of the peers on other hosts, which passes it on. It has no sync.
    fn relay(
        &self,
        peers: Vec<PeerId>,
        append: Append,
        give_up: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Delegated>;
}

/// The headers of the records in a block of a log, one after another. `None` unless it has only plain records.
///
/// It knows three fields of the format in `volume/src/record.rs`, whose tests check that.
pub fn outline(mut block: &[u8]) -> Option<Bytes> {
    const PLAIN: &[u8] = b"TREC\x01\0";
    let mut headers = BytesMut::new();
    while !block.is_empty() {
        let fixed = block.get(..512).filter(|it| it.starts_with(PLAIN))?;
        let (units, pages) = (usize::from(u16_at(fixed, 6).max(1)), usize::from(u16_at(fixed, 64)));
        let (header, rest) = block.split_at_checked(units * 512)?;
        headers.extend_from_slice(header);
        block = rest.get(pages * 4096..)?;
    }
    Some(headers.freeze())
}
