//! Errors of requests to peers, and of the protocol.

use torus_blockstore::Epoch;
use torus_metadata_core::RingVersion;

/// The error that a peer returned for a request. The request had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// Another peer may have the block.
    #[error("it does not hold the block")]
    NoSuchBlock,
    /// The store has no free slot, or only reserved ones that this request may not use.
    #[error("its store is full")]
    Full,
    /// The epoch of the request is fenced for good.
    #[error("this epoch is fenced by epoch {newest}")]
    Fenced { newest: Epoch },
    /// The append does not start at the end of the block, or the read extends past it.
    #[error("the offset or length does not match the length of the block")]
    BadOffset,
    /// The block is complete and cannot be changed.
    #[error("the block is sealed")]
    Sealed,
    /// The block was open when the peer stopped. Only recovery can use its content.
    #[error("its copy was open when the peer stopped, and is not settled yet")]
    Unsettled,
    /// The content does not match its checksum.
    #[error("its copy is corrupt")]
    Corrupt,
    /// The disk failed. Unacknowledged data may be lost.
    #[error("its disk failed")]
    Disk,
    /// The client belongs to another cluster.
    #[error("it belongs to another cluster")]
    WrongCluster,
    /// Another peer now listens at this address.
    #[error("another peer answers at its address")]
    WrongPeer,
    /// The peer does not support the client's version of the protocol.
    #[error("it does not support this version of the protocol")]
    WrongVersion,
    /// The peer is shutting down.
    #[error("it is shutting down")]
    ShuttingDown,
    /// The peer does not know yet whether its store has gone back in time.
    #[error("it has not compared its store with the metadata yet")]
    Unchecked,
    /// The peer uses another version of the ring than the request is about.
    #[error("it uses version {current} of the ring")]
    OtherRing { current: RingVersion },
    /// The writer has deleted the block in the meantime, so the repaired copy is obsolete.
    #[error("the block was deleted")]
    Deleted,
    /// The peer has no copy. The block can be read from the pieces of several peers.
    #[error("it holds only a piece of the block")]
    InPieces,
    /// The client's credentials do not allow the request.
    #[error("the credentials of this client do not allow the request")]
    Forbidden,
    /// The request exceeds a limit or is not supported by this release.
    #[error("the request is invalid")]
    Invalid,
}

/// A request failed, or its result is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The peer is down or the connection broke. The request may have been executed.
    #[error("it does not answer")]
    NoReply,
    /// The peer is up, but the request timed out. It may still be executed.
    #[error("the request timed out")]
    TooSlow,
    /// The peer's disk has failed or hangs. This says nothing about its copies, which may be intact.
    #[error("the peer cannot use its store")]
    StoreDown,
}

impl PeerError {
    /// Whether the error leaves it unknown what the peer stores.
    pub(crate) fn is_silence(&self) -> bool {
        match self {
            Self::Refused(refusal) => matches!(refusal, Refusal::ShuttingDown | Refusal::Unchecked),
            Self::NoReply | Self::TooSlow | Self::StoreDown => true,
        }
    }
}

/// A message from the network is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    #[error("the {what} has a wrong magic number")]
    Magic { what: &'static str },
    #[error("version {0} of the protocol is not supported")]
    Version(u32),
    #[error("the {what} has a wrong checksum")]
    Checksum { what: &'static str },
    #[error("a frame of {length} bytes exceeds the limit of {limit}")]
    TooLong { length: u32, limit: u32 },
    #[error("the {what} is malformed")]
    Malformed { what: &'static str },
}
