//! A connection on its way from a server that stops to the next one. Its client notices only a pause.

use std::os::fd::{AsRawFd, OwnedFd};

use minicbor::{Decode, Encode};

use crate::siblings::is_closed;
use crate::wire::Headers;

/// A connection that no server serves at the moment.
#[derive(Debug)]
pub struct Parked {
    pub socket: OwnedFd,
    /// All else that [`Server::serve_parked`](crate::Server::serve_parked) needs, also in a later version.
    pub state: Vec<u8>,
}

impl Parked {
    /// Whether the client has closed the connection.
    pub fn is_closed(&self) -> bool {
        is_closed(self.socket.as_raw_fd())
    }
}

/// The result of the handshake, and where the transmission has stopped.
#[derive(Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ParkedState {
    #[n(0)]
    pub(crate) name: String,
    #[n(1)]
    pub(crate) headers: Headers,
    #[n(2)]
    pub(crate) contexts: Vec<String>,
    /// From [`Export::park`](crate::Export::park).
    #[cbor(n(3), with = "minicbor::bytes")]
    pub(crate) token: Vec<u8>,
    #[n(4)]
    pub(crate) backlog: Backlog,
}

/// The bytes of a connection that are in the server's memory.
#[derive(Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Backlog {
    /// The requests without a reply, as the client has sent them. The last one may continue in the socket.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub(crate) input: Vec<u8>,
    /// The replies that were not sent. The first one may have begun in the socket.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub(crate) output: Vec<u8>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let state = ParkedState {
            name: "a".to_owned(),
            headers: Headers::Extended,
            contexts: vec!["b".to_owned()],
            token: vec![7],
            backlog: Backlog { input: vec![8], output: vec![9] },
        };
        let bytes = b"\x85\x61a\x02\x81\x61b\x41\x07\x82\x41\x08\x41\x09";
        assert_eq!(minicbor::to_vec(&state).unwrap(), bytes);
        assert_eq!(minicbor::decode::<ParkedState>(bytes).unwrap(), state);
    }
}
