//! Who has sent a request, and how. Pure.

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use torus_client::address::Address;

/// Proxies add these. Only the first is evaluated, as it is the only one that all of them can set.
const FORWARDED: [&str; 3] = ["x-forwarded-for", "forwarded", "x-real-ip"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Visitor {
    pub(super) address: IpAddr,
    pub(super) path: Path,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    /// From a user of this host, who may look without a login.
    Local,
    /// Nobody else can read a secret on the way.
    Private,
    Exposed,
}

impl Visitor {
    /// `peer` is the other end of the connection. `proxies` is `--trusted-proxy`.
    pub(super) fn new(
        peer: IpAddr,
        has_tls: bool,
        headers: &HeaderMap,
        proxies: &[IpAddr],
    ) -> Self {
        // A proxy appends to what the visitor has sent, so only the end of a list is true.
        let last = |name| {
            Some(
                headers.get_all(name).iter().next_back()?.to_str().ok()?.rsplit(',').next()?.trim(),
            )
        };
        let is_forwarded = FORWARDED.iter().any(|name| headers.contains_key(*name));
        if is_forwarded && proxies.contains(&peer) {
            let address = last(FORWARDED[0]).and_then(|it| {
                it.parse().or_else(|_| it.parse().map(|it: SocketAddr| it.ip())).ok()
            });
            let is_encrypted = last("x-forwarded-proto").map_or(has_tls, |it| it == "https");
            let is_private = is_encrypted && (has_tls || peer.is_loopback());
            let path = if is_private { Path::Private } else { Path::Exposed };
            return Self { address: address.map_or(peer, |it: IpAddr| it.to_canonical()), path };
        }
        // Another site can point its own name at 127.0.0.1, but a browser then sends that name (DNS rebinding).
        let host = last("host").and_then(|host| host.parse::<Address>().ok());
        let is_on_host = peer.is_loopback() && host.is_some_and(|host| host.is_loopback());
        let path = match is_on_host {
            true if proxies.is_empty() && !is_forwarded => Path::Local,
            _ if is_on_host || has_tls => Path::Private,
            _ => Path::Exposed,
        };
        Self { address: peer, path }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;
    use expect_test::expect;

    use super::*;

    /// `request` is `PEER tls|plain HEADER=VALUE...`.
    fn judge(request: &str, proxies: &[IpAddr]) -> String {
        let words: Vec<_> = request.split(' ').collect();
        let pairs = words.iter().filter_map(|word| word.split_once('='));
        let headers = pairs
            .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()));
        let Visitor { address, path } =
            Visitor::new(words[0].parse().unwrap(), words[1] == "tls", &headers.collect(), proxies);
        format!("{path:?} {address}")
    }

    #[test]
    fn only_a_trusted_proxy_speaks_for_others_and_behind_one_nobody_is_local() {
        let proxies = ["127.0.0.1", "10.0.0.9"].map(|it| it.parse().unwrap());
        let rows = [
            "127.0.0.1 plain host=localhost:4080",
            "127.0.0.1 plain host=evil.test",
            "10.0.0.1 plain host=localhost",
            "10.0.0.1 tls host=a x-forwarded-for=192.0.2.1",
            "127.0.0.1 tls host=localhost x-forwarded-for=127.0.0.1,192.0.2.1",
            "127.0.0.1 tls host=localhost forwarded=x",
            "127.0.0.1 plain host=a x-forwarded-for=192.0.2.1 x-forwarded-proto=https",
            "127.0.0.1 tls host=a x-forwarded-for=192.0.2.1 x-forwarded-proto=http",
            "10.0.0.9 plain host=a x-forwarded-for=192.0.2.1 x-forwarded-proto=https",
        ]
        .map(|request| format!("{} / {}", judge(request, &[]), judge(request, &proxies)));
        expect![[r#"
            Local 127.0.0.1 / Private 127.0.0.1
            Exposed 127.0.0.1 / Exposed 127.0.0.1
            Exposed 10.0.0.1 / Exposed 10.0.0.1
            Private 10.0.0.1 / Private 10.0.0.1
            Private 127.0.0.1 / Private 192.0.2.1
            Private 127.0.0.1 / Private 127.0.0.1
            Exposed 127.0.0.1 / Private 192.0.2.1
            Private 127.0.0.1 / Exposed 192.0.2.1
            Exposed 10.0.0.9 / Exposed 192.0.2.1"#]]
        .assert_eq(&rows.join("\n"));
    }
}
