//! Determines the address that other daemons and clients use for this daemon.
//!
//! It must be right when the daemon joins a cluster, because the address of a member changes only on request.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use torus_client::Failure;
use torus_client::address::{Address, DEFAULT_PORT};

use crate::options::Options;

/// The daemon's own address. With `is_member`, the daemon is already in a cluster, which knows its address.
/// So a loopback address is accepted, and any will do if the names in --join cannot be resolved any more.
pub(crate) fn own_address(options: &Options, is_member: bool) -> Result<Address, Failure> {
    let Options { peer_address, listen_address, join, .. } = options;
    let elsewhere = join.iter().find(|address| !address.is_loopback());
    let specific = listen_address.as_ref().filter(|address| !address.is_unspecified());
    let own = match (peer_address.as_ref().or(specific), elsewhere) {
        (Some(own), _) => own.clone(),
        (None, None) => local(options),
        (None, Some(other)) => match source_address(join, port(options)) {
            Some(own) => own,
            None if is_member => local(options),
            None => {
                return Err(Failure::failed(format!(
                    "cannot determine this host's address for connections from {other}; set it with \
                     --peer-address HOST:PORT"
                )));
            }
        },
    };
    match elsewhere {
        Some(other) if own.is_loopback() && !is_member => Err(Failure::usage(format!(
            "{other} cannot connect to this daemon at {own}; set --peer-address to an address of this \
             host that other hosts can connect to, or omit it"
        ))),
        _ => Ok(own),
    }
}

fn local(options: &Options) -> Address {
    Address::new(Ipv4Addr::LOCALHOST.into(), port(options))
}

fn port(options: &Options) -> u16 {
    options.listen_address.as_ref().map_or(DEFAULT_PORT, Address::port)
}

/// The source address of this host for connections to the first of `others` that has a route.
fn source_address(others: &[Address], port: u16) -> Option<Address> {
    let own = |other: SocketAddr| {
        let any: IpAddr = match other {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
        // This sends nothing: the kernel only chooses the route and the source address.
        socket.connect(other).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let found = others.iter().filter_map(|other| other.as_str().to_socket_addrs().ok()).flatten();
    let ip = found.filter_map(own).find(|ip| !ip.is_loopback())?;
    Some(Address::new(ip, port))
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};
    use expect_test::{Expect, expect};

    use super::*;

    #[track_caller]
    fn check(line: &str, is_member: bool, expected: Expect) {
        let matches =
            Options::augment_args(Command::new("torusd")).get_matches_from(line.split(' '));
        let options = Options::from_arg_matches(&matches).unwrap();
        let found = own_address(&options, is_member);
        expected.assert_eq(&found.map_or_else(|failure| failure.line(), |own| own.to_string()));
    }

    #[test]
    fn a_single_host_needs_no_address() {
        check("torusd", false, expect!["127.0.0.1:40000"]);
        check(
            "torusd --join 127.0.0.1:40000 --listen-address 127.0.0.1:40001",
            false,
            expect!["127.0.0.1:40001"],
        );
        check("torusd --listen-address 0.0.0.0:40001", false, expect!["127.0.0.1:40001"]);
        check("torusd --listen-address 10.0.0.1:40001", false, expect!["10.0.0.1:40001"]);
    }

    #[test]
    fn only_a_new_daemon_needs_the_names_of_others() {
        // No part of a host name has more than 63 characters (RFC 1035, section 2.3.4), so nobody is asked.
        let join = format!("torusd --join {}", "x".repeat(64));
        check(&join, true, expect!["127.0.0.1:40000"]);
        check(
            &join,
            false,
            expect![
                "cannot determine this host's address for connections from xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx:40000; set it with --peer-address HOST:PORT"
            ],
        );
    }

    #[test]
    fn other_hosts_must_be_able_to_use_the_given_address() {
        let given = "torusd --join 10.0.0.2:40000 --peer-address";
        check(&format!("{given} 10.0.0.1:40000"), false, expect!["10.0.0.1:40000"]);
        check(
            &format!("{given} 127.0.0.1:40000"),
            false,
            expect![[
                "10.0.0.2:40000 cannot connect to this daemon at 127.0.0.1:40000; set --peer-address to an address of this host that other hosts can connect to, or omit it"
            ]],
        );
        // A member cannot change its address, so refusing to start would not help.
        check(&format!("{given} 127.0.0.1:40000"), true, expect!["127.0.0.1:40000"]);
    }
}
