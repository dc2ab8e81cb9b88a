//! Network addresses on the command line: `127.0.0.1:40000`, `node-1`, `http://node-1:40000`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// The port if none is given.
pub const DEFAULT_PORT: u16 = 40000;

/// The address of a daemon: `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address(String);

/// The text is not an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an address; write HOST:PORT, like 127.0.0.1:40000")]
pub struct AddressError {
    text: String,
}

impl Address {
    /// The address with this IP address and port.
    pub fn new(host: IpAddr, port: u16) -> Self {
        Self(SocketAddr::new(host, port).to_string())
    }

    /// `HOST:PORT`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The host.
    pub fn host(&self) -> &str {
        torus_metadata::host_of(&self.0)
    }

    /// The port.
    pub fn port(&self) -> u16 {
        let port = self.0.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        port.unwrap_or(DEFAULT_PORT)
    }

    /// The same host with another port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        let host = self.0.rsplit_once(':').map_or(self.as_str(), |(host, _)| host);
        Self(format!("{host}:{port}"))
    }

    /// Whether it is a loopback address, such as `127.0.0.1`, which only the same host can connect to.
    pub fn is_loopback(&self) -> bool {
        torus_metadata::is_loopback(&self.0)
    }

    /// Whether the host part is a wildcard, such as `0.0.0.0`.
    pub fn is_unspecified(&self) -> bool {
        ["0.0.0.0:", "[::]:", "*:"].iter().any(|host| self.0.starts_with(host))
    }
}

impl FromStr for Address {
    type Err = AddressError;

    /// Also accepts a URL, as CoreOS Torus did.
    fn from_str(text: &str) -> Result<Self, AddressError> {
        let bare = text.trim();
        match split(bare.strip_prefix("http://").unwrap_or(bare).trim_end_matches('/')) {
            None | Some((_, Some(0))) => Err(AddressError { text: text.to_owned() }),
            Some((host, port)) => Ok(Self(format!("{host}:{}", port.unwrap_or(DEFAULT_PORT)))),
        }
    }
}

/// Splits `HOST` or `HOST:PORT`. An IPv6 address is in brackets.
pub fn split(text: &str) -> Option<(&str, Option<u16>)> {
    let is_invalid = |c: char| c.is_whitespace() || c == '/' || c == ',' || c == '@';
    if text.is_empty() || text.contains(is_invalid) {
        return None;
    }
    let after_brackets = text.rfind(']').map_or(0, |end| end + 1);
    let Some(colon) = text[after_brackets..].rfind(':') else { return Some((text, None)) };
    let (host, port) = (&text[..after_brackets + colon], &text[after_brackets + colon + 1..]);
    let has_host = after_brackets > 0 || (!host.is_empty() && !host.contains(':'));
    has_host.then_some((host, Some(port.parse().ok()?)))
}

/// The loopback address that the name in `HOST:PORT` stands for, if it has no other, and does not say so as `localhost` does.
pub async fn loopback_behind(address: &str) -> Option<IpAddr> {
    if torus_metadata::is_loopback(address) {
        return None;
    }
    // Whoever listens there reports a name that does not resolve.
    let found: Vec<_> = tokio::net::lookup_host(address).await.ok()?.map(|it| it.ip()).collect();
    let first = found.iter().min_by_key(|ip| ip.is_ipv6()).copied();
    first.filter(|_| found.iter().all(IpAddr::is_loopback))
}

/// Logs that a server at `address` listens only on the [loopback address](loopback_behind) `ip`.
pub fn warn_of_loopback(address: &str, ip: IpAddr, option: &str) {
    tracing::warn!(
        "only this host can connect to {address}, as that name is the loopback address {ip} here; for other \
         hosts, correct /etc/hosts, or give {option} an IP address"
    );
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    #[track_caller]
    fn check(text: &str, expected: Expect) {
        let found = text.parse::<Address>().map_or_else(|e| e.to_string(), |a| a.to_string());
        expected.assert_eq(&found);
    }

    #[test]
    fn urls_and_plain_addresses_are_accepted() {
        check("http://127.0.0.1:40000", expect!["127.0.0.1:40000"]);
        check("127.0.0.1:40001", expect!["127.0.0.1:40001"]);
        check("node-1", expect!["node-1:40000"]);
        check("[::1]:40000", expect!["[::1]:40000"]);
    }

    #[test]
    fn invalid_addresses_are_refused() {
        let error = |text: &str| {
            format!("{text:?} is not an address; write HOST:PORT, like 127.0.0.1:40000")
        };
        for text in ["", ":40000", "127.0.0.1:0", "127.0.0.1:99999", "a b:1", "::1:40000", "a:x"] {
            assert_eq!(text.parse::<Address>().unwrap_err().to_string(), error(text));
        }
    }
}
