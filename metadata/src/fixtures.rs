//! Common values for tests.

use torus_blockstore::{BlockSpec, PeerId};

use crate::model::{
    Command, GlobalMetadata, Peer, ProtectedKey, Ring, RingKind, RingMember, RingVersion,
};

pub(crate) fn init() -> Command {
    let global = GlobalMetadata {
        cluster: uuid::Uuid::from_u128(0xc1),
        block_size: 512 << 10,
        block_spec: BlockSpec::default(),
    };
    Command::Init { global, ring: ring(1, &[]) }
}

pub(crate) fn create(name: &str) -> Command {
    Command::CreateVolume { name: name.to_owned(), size: 1 << 30, spec: None, key: None }
}

pub(crate) fn peer_id(number: u128) -> PeerId {
    PeerId(uuid::Uuid::from_u128(number))
}

pub(crate) fn peer(number: u128) -> Peer {
    Peer::new(peer_id(number), format!("127.0.0.1:{}", 40_000 + number), String::new(), 100)
}

/// A ring of these peers with replication 2.
pub(crate) fn ring(version: u64, peers: &[u128]) -> Ring {
    let member = |number| RingMember::new(peer_id(number), 100, String::new());
    Ring {
        version: RingVersion(version),
        kind: RingKind::Ketama,
        replication: 2,
        members: peers.iter().map(|number| member(*number)).collect(),
        split: None,
    }
}

/// A protected key that nothing can decrypt.
pub(crate) fn key(fill: u8) -> ProtectedKey {
    ProtectedKey { salt: [fill; 16], memory_kib: 8, passes: 1, encrypted: [fill; 48] }
}
