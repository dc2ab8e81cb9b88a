//! What a parked connection needs to find its volume again.

use minicbor::{Decode, Encode};
use torus_blockstore::{Epoch, VolumeId};
use torus_device::{Device, Position, Tenure};

/// Later versions must be able to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Token {
    /// What the client was told in its handshake.
    #[n(0)]
    pub(crate) size: u64,
    #[n(1)]
    pub(crate) volume: u64,
    #[n(2)]
    standing: Standing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
enum Standing {
    /// All its requests fail.
    #[n(0)]
    Outdated,
    #[n(1)]
    Writer(#[n(0)] Epoch),
    #[n(2)]
    HandedOver(#[n(0)] Epoch),
    #[n(3)]
    Snapshot(#[n(0)] u64),
}

impl Token {
    pub(crate) fn new(device: &Device, size: u64) -> Self {
        let standing = match device.position().map(|position| position.tenure) {
            None => Standing::Outdated,
            Some(Tenure::Writer(epoch)) => Standing::Writer(epoch),
            Some(Tenure::HandedOver(epoch)) => Standing::HandedOver(epoch),
            Some(Tenure::Snapshot { taken_ms }) => Standing::Snapshot(taken_ms),
        };
        Self { size, volume: device.id().get(), standing }
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        minicbor::to_vec(self).unwrap_or_else(|_| unreachable!("a vector takes all bytes"))
    }

    /// The token of the same connection, once all its requests fail.
    pub(crate) fn outdated(self) -> Self {
        Self { standing: Standing::Outdated, ..self }
    }

    pub(crate) fn position(self) -> Option<Position> {
        let tenure = match self.standing {
            Standing::Outdated => return None,
            Standing::Writer(epoch) => Tenure::Writer(epoch),
            Standing::HandedOver(epoch) => Tenure::HandedOver(epoch),
            Standing::Snapshot(taken_ms) => Tenure::Snapshot { taken_ms },
        };
        Some(Position { volume: VolumeId::new(self.volume)?, tenure })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        for (standing, bytes) in [
            (Standing::Outdated, &b"\x83\x05\x06\x82\x00\x80"[..]),
            (Standing::Writer(Epoch(7)), b"\x83\x05\x06\x82\x01\x81\x07"),
            (Standing::HandedOver(Epoch(7)), b"\x83\x05\x06\x82\x02\x81\x07"),
            (Standing::Snapshot(7), b"\x83\x05\x06\x82\x03\x81\x07"),
        ] {
            let token = Token { size: 5, volume: 6, standing };
            assert_eq!(token.to_bytes(), bytes);
            assert_eq!(minicbor::decode::<Token>(bytes).unwrap(), token);
        }
    }
}
