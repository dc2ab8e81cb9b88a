//! How users name peers: `3`, `node-1:40001`, `node-1:all`.

use std::fmt;
use std::str::FromStr;

use torus_blockstore::PeerId;
use torus_metadata::NodeId;

use crate::address::{Address, AddressError, split};

/// Peers as they are typed: one by its ID, its address or its UUID, or those of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerName {
    Id(NodeId),
    Uuid(PeerId),
    Address(Address),
    /// `HOST`, with its address at the default port. Scripts may mean only the peer there.
    Host(Address),
    /// `HOST:all`, with the same.
    WholeHost(Address),
}

impl FromStr for PeerName {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let is_host = |text: &str| matches!(split(text.trim()), Some((_, None)));
        if let Ok(id) = text.parse() {
            Ok(Self::Id(NodeId(id)))
        } else if let Ok(uuid) = text.parse() {
            Ok(Self::Uuid(uuid))
        } else if let Some(host) = text.strip_suffix(":all").filter(|host| is_host(host)) {
            host.parse().map(Self::WholeHost)
        } else {
            text.parse().map(if is_host(text) { Self::Host } else { Self::Address })
        }
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Uuid(uuid) => uuid.fmt(f),
            Self::Address(address) => address.fmt(f),
            Self::Host(address) => address.host().fmt(f),
            Self::WholeHost(address) => write!(f, "{}:all", address.host()),
        }
    }
}
