//! What a parked connection needs to find its volume again.

use minicbor::{Decode, Encode};
use torus_blockstore::{Epoch, VolumeId};
use torus_device::{Device, Position, ResumeState};

/// Later versions must be able to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Token {
    /// What the client was told in its handshake.
    #[n(0)]
    pub(crate) size: u64,
    #[n(1)]
    pub(crate) volume: u64,
    #[n(2)]
    state: StoredState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
enum StoredState {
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
        let state = match device.position().map(|position| position.tenure) {
            None => StoredState::Outdated,
            Some(ResumeState::Writer(epoch)) => StoredState::Writer(epoch),
            Some(ResumeState::HandedOver(epoch)) => StoredState::HandedOver(epoch),
            Some(ResumeState::Snapshot { taken_ms }) => StoredState::Snapshot(taken_ms),
        };
        Self { size, volume: device.id().get(), state }
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        minicbor::to_vec(self).unwrap_or_else(|_| unreachable!("a vector takes all bytes"))
    }

    /// The token of the same connection, once all its requests fail.
    pub(crate) fn outdated(self) -> Self {
        Self { state: StoredState::Outdated, ..self }
    }

    pub(crate) fn position(self) -> Option<Position> {
        let tenure = match self.state {
            StoredState::Outdated => return None,
            StoredState::Writer(epoch) => ResumeState::Writer(epoch),
            StoredState::HandedOver(epoch) => ResumeState::HandedOver(epoch),
            StoredState::Snapshot(taken_ms) => ResumeState::Snapshot { taken_ms },
        };
        Some(Position { volume: VolumeId::new(self.volume)?, tenure })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        for (state, bytes) in [
            (StoredState::Outdated, &b"\x83\x05\x06\x82\x00\x80"[..]),
            (StoredState::Writer(Epoch(7)), b"\x83\x05\x06\x82\x01\x81\x07"),
            (StoredState::HandedOver(Epoch(7)), b"\x83\x05\x06\x82\x02\x81\x07"),
            (StoredState::Snapshot(7), b"\x83\x05\x06\x82\x03\x81\x07"),
        ] {
            let token = Token { size: 5, volume: 6, state };
            assert_eq!(token.to_bytes(), bytes);
            assert_eq!(minicbor::decode::<Token>(bytes).unwrap(), token);
        }
    }
}
