//! The encoding of the protocol. Integers are big-endian.
//!
//! [`option`] contains the handshake, [`request`] and [`reply`] the transmission phase.

pub(crate) mod option;
pub(crate) mod reply;
pub(crate) mod request;

use crate::ExportInfo;

use minicbor::{Decode, Encode};

/// The headers of the messages in the transmission phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub(crate) enum Headers {
    /// A reply has a single, simple header.
    #[default]
    #[n(0)]
    Simple,
    /// A reply consists of chunks (section "Structured reply chunk message").
    #[n(1)]
    Structured,
    /// Like structured, with lengths of 64 bits in requests and replies (section "Extended reply chunk
    /// message").
    #[n(2)]
    Extended,
}

impl Headers {
    /// Whether replies consist of chunks.
    pub(crate) fn have_chunks(self) -> bool {
        self != Self::Simple
    }
}

/// The flags that describe the features of an export (section "Transmission flags").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransmissionFlags(u16);

impl TransmissionFlags {
    const HAS_FLAGS: u16 = 1 << 0;
    const READ_ONLY: u16 = 1 << 1;
    const SEND_FLUSH: u16 = 1 << 2;
    const SEND_FUA: u16 = 1 << 3;
    const SEND_TRIM: u16 = 1 << 5;
    const SEND_WRITE_ZEROES: u16 = 1 << 6;
    const SEND_DF: u16 = 1 << 7;
    const CAN_MULTI_CONN: u16 = 1 << 8;
    const SEND_CACHE: u16 = 1 << 10;
    const SEND_FAST_ZERO: u16 = 1 << 11;

    /// The flags of an export, for a client with or without structured replies.
    pub fn new(info: &ExportInfo, structured: bool) -> Self {
        let mut bits = Self::HAS_FLAGS | Self::SEND_FLUSH | Self::SEND_FUA | Self::SEND_CACHE;
        bits |= if info.read_only {
            Self::READ_ONLY
        } else {
            Self::SEND_TRIM | Self::SEND_WRITE_ZEROES | Self::SEND_FAST_ZERO
        };
        if structured {
            bits |= Self::SEND_DF;
        }
        if info.multi_conn {
            bits |= Self::CAN_MULTI_CONN;
        }
        Self(bits)
    }

    /// The encoded flags, as the protocol and the kernel use them.
    pub const fn bits(self) -> u16 {
        self.0
    }
}
