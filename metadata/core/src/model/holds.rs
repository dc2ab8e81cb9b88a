//! The parts of a [history](super::history) that stay while the rest expires or gives way. Pure.
//!
//! Nothing is copied for a second of the past: its map names the blocks of the log. So whoever has such a map holds them.

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;

use super::{Moment, SessionId, Snapshot};

/// Keeps both points of a moment, and the log between them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Hold {
    #[n(0)]
    pub moment: Moment,
    #[n(1)]
    pub holder: Holder,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Holder {
    /// A program reads the moment.
    #[n(0)]
    Reader(#[n(0)] SessionId),
    /// This volume is being made of it, and needs the hold no longer than that: it is rewound, or gets copies of the pages.
    #[n(1)]
    Replay(#[n(0)] VolumeId),
    /// A clone whose maps name the blocks of the log. It holds them until it lets go of its parent.
    #[n(2)]
    Clone(#[n(0)] VolumeId),
    /// A *kept second*. Users see a snapshot, but its head is only that of the base.
    #[n(3)]
    Snapshot(#[n(0)] Box<Snapshot>),
}

impl Hold {
    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        if let Holder::Snapshot(it) = &self.holder { Some(it) } else { None }
    }

    pub(crate) fn reader(&self) -> Option<&SessionId> {
        if let Holder::Reader(it) = &self.holder { Some(it) } else { None }
    }

    /// Whether it stays until a user ends it.
    pub(crate) fn is_lasting(&self) -> bool {
        matches!(self.holder, Holder::Clone(_) | Holder::Snapshot(_))
    }
}
