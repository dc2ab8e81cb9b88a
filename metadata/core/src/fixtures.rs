//! Common values for the tests of this crate and of `torus_metadata`.

use std::fmt::Debug;

use minicbor::{Decode, Encode};
use torus_blockstore::{BlockSpec, PeerId};

use crate::codec::encode;
use crate::model::{
    Command, GlobalMetadata, Peer, ProtectedKey, Ring, RingKind, RingMember, RingVersion,
};

pub fn init() -> Command {
    let global = GlobalMetadata {
        cluster: uuid::Uuid::from_u128(0xc1),
        block_size: 512 << 10,
        block_spec: BlockSpec::default(),
    };
    Command::Init { global, ring: ring(1, &[]) }
}

pub fn create(name: &str) -> Command {
    Command::CreateVolume { name: name.to_owned(), size: 1 << 30, spec: None, key: None }
}

pub fn peer_id(number: u128) -> PeerId {
    PeerId(uuid::Uuid::from_u128(number))
}

pub fn peer(number: u128) -> Peer {
    Peer::new(peer_id(number), format!("127.0.0.1:{}", 40_000 + number), String::new(), 100)
}

/// A ring of these peers with replication 2.
pub fn ring(version: u64, peers: &[u128]) -> Ring {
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
pub fn key(fill: u8) -> ProtectedKey {
    ProtectedKey { salt: [fill; 16], memory_kib: 8, passes: 1, encrypted: [fill; 48] }
}

/// Encodes and decodes a value. Damaged or cut bytes must give an error or another value, but no panic.
#[track_caller]
pub fn round_trip<T>(value: &T) -> Vec<u8>
where
    T: Encode<()> + for<'b> Decode<'b, ()> + PartialEq + Debug,
{
    let bytes = encode(value);
    assert_eq!(minicbor::decode::<T>(&bytes).as_ref().ok(), Some(value));
    for at in 0..bytes.len().min(200) {
        assert!(minicbor::decode::<T>(&bytes[..at]).is_err(), "cut at {at}");
        for flip in [0x01, 0x1f, 0x80] {
            let mut damaged = bytes.clone();
            damaged[at] ^= flip;
            drop(minicbor::decode::<T>(&damaged));
        }
    }
    bytes
}
