//! Events report what commands have changed.

use minicbor::{Decode, Encode};
use torus_blockstore::{PeerId, VolumeId};

use super::{GlobalMetadata, Group, Healing, Peer, Query, Ring, Session, SessionId, Volume};

/// A change of the state, as watches report it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(clippy::large_enum_variant, reason = "the largest is by far the most frequent")]
pub enum Event {
    #[n(0)]
    Initialised(#[n(0)] GlobalMetadata),
    #[n(1)]
    PeerChanged(#[n(0)] Peer),
    #[n(2)]
    PeerRemoved(#[n(0)] PeerId),
    #[n(3)]
    RingChanged(#[n(0)] Ring),
    /// The volume was created, or its head, windows, lock or size changed.
    #[n(4)]
    VolumeChanged(#[n(0)] Volume),
    #[n(5)]
    VolumeDeleted(#[n(0)] VolumeId),
    #[n(6)]
    SessionOpened(#[n(0)] Session),
    #[n(7)]
    SessionEnded(#[n(0)] SessionId),
    #[n(8)]
    GroupChanged(#[n(0)] Group),
    #[n(20)]
    HealingChanged(#[n(0)] Healing),
}

/// A kind of events that can be watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(index_only)]
pub enum EventKind {
    #[n(0)]
    Cluster,
    #[n(1)]
    Peer,
    #[n(2)]
    Ring,
    #[n(3)]
    Volume,
    #[n(4)]
    Session,
    #[n(5)]
    Member,
}

impl EventKind {
    pub(crate) const ALL: [Self; 6] =
        [Self::Cluster, Self::Peer, Self::Ring, Self::Volume, Self::Session, Self::Member];
}

impl Event {
    /// The kind of this event.
    pub fn kind(&self) -> EventKind {
        match self {
            Self::Initialised(_) | Self::HealingChanged(_) => EventKind::Cluster,
            Self::PeerChanged(_) | Self::PeerRemoved(_) => EventKind::Peer,
            Self::RingChanged(_) => EventKind::Ring,
            Self::VolumeChanged(_) | Self::VolumeDeleted(_) => EventKind::Volume,
            Self::SessionOpened(_) | Self::SessionEnded(_) => EventKind::Session,
            Self::GroupChanged(_) => EventKind::Member,
        }
    }
}

impl EventKind {
    /// The query for all objects of this kind.
    pub fn list(self) -> Query {
        match self {
            Self::Cluster => Query::Cluster,
            Self::Peer => Query::Peers,
            Self::Ring => Query::Ring(None),
            Self::Volume => Query::Volumes,
            Self::Session => Query::Sessions,
            Self::Member => Query::Group,
        }
    }
}
