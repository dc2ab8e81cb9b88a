//! Where NBD clients connect: `127.0.0.1:10809`, `node-1`, `[::]:10809`.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Once;

use torus_client::Failure;
use torus_client::address::{loopback_behind, split, warn_of_loopback};
use torus_nbd::{ListenError, Listener};

/// The port that is assigned to NBD.
const DEFAULT_PORT: u16 = 10809;

/// `HOST:PORT` of this machine. Port 0 is any free one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NbdAddress(String);

/// The text is not an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an address; write HOST:PORT, like 127.0.0.1:{DEFAULT_PORT}")]
pub struct NbdAddressError {
    text: String,
}

impl NbdAddress {
    /// The address for clients on this machine.
    pub fn local() -> Self {
        Self(format!("127.0.0.1:{DEFAULT_PORT}"))
    }

    /// All addresses of the host. There is at least one.
    pub async fn resolve(&self) -> Result<Vec<SocketAddr>, Failure> {
        let failed = |error| Failure::failed(format!("cannot find the address of {self}: {error}"));
        let mut found: Vec<_> = tokio::net::lookup_host(&self.0).await.map_err(failed)?.collect();
        if let Some(ip) = loopback_behind(&self.0).await {
            // A process has one such address, and may resolve it several times.
            static WARNING: Once = Once::new();
            WARNING.call_once(|| warn_of_loopback(&self.0, ip, "the NBD server"));
        }
        // `localhost` often has two, and most clients use 127.0.0.1.
        found.sort_by_key(SocketAddr::is_ipv6);
        match found.is_empty() {
            true => Err(Failure::failed(format!("{self} has no address"))),
            false => Ok(found),
        }
    }
}

/// Listens on the first of these addresses that can be used.
pub async fn listen(addresses: &[SocketAddr]) -> Result<Listener, ListenError> {
    let (last, others) = addresses.split_last().unwrap_or_else(|| unreachable!("no address"));
    for address in others {
        if let Ok(listener) = Listener::tcp(*address).await {
            return Ok(listener);
        }
    }
    Listener::tcp(*last).await
}

impl FromStr for NbdAddress {
    type Err = NbdAddressError;

    fn from_str(text: &str) -> Result<Self, NbdAddressError> {
        match split(text) {
            Some((host, port)) => Ok(Self(format!("{host}:{}", port.unwrap_or(DEFAULT_PORT)))),
            None => Err(NbdAddressError { text: text.to_owned() }),
        }
    }
}

impl fmt::Display for NbdAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn names_and_ports_are_optional() {
        let parsed = |text: &str| text.parse::<NbdAddress>().map(|address| address.to_string());
        assert_eq!(parsed("127.0.0.2").unwrap(), "127.0.0.2:10809");
        assert_eq!(parsed("node-1:0").unwrap(), "node-1:0");
        assert_eq!(parsed("[::1]").unwrap(), "[::1]:10809");
        for wrong in ["", ":10809", "a b", "::1", "node-1:x"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
        let local: NbdAddress = "localhost:0".parse().unwrap();
        let local = local.resolve().await.unwrap();
        assert!(local.iter().all(|address| address.ip().is_loopback()), "{local:?}");
        assert!(listen(&local).await.unwrap().tcp_address().is_some());
    }
}
