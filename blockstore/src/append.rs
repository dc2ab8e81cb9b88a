//! The request by which the log of a volume grows.

use crate::{BlockRef, Epoch, Payload};

/// An append to an open block.
#[derive(Clone, Debug)]
pub struct Append {
    pub block: BlockRef,
    pub epoch: Epoch,
    /// The current length of the block.
    pub offset: u32,
    /// The data to append. Empty to only sync earlier appends.
    pub data: Payload,
    /// Reply only after the content of the block up to the end of this append is durable.
    pub sync: bool,
    /// Whether the peer should bypass its page cache, because readers prefer another peer. The pool
    /// sets this for each peer.
    pub past_cache: bool,
}
