//! Chooses the ports of a new daemon.

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::RangeInclusive;

use torus_client::address::DEFAULT_PORT;

/// The default of `torusd --http-address`.
pub(super) const HTTP_PORT: u16 = 4080;
/// The ports of added disks. `torus-sysctl.conf` reserves them.
pub(super) const ADDED: RangeInclusive<u16> = 40001..=40063;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ports {
    pub(super) peer: u16,
    /// `None`: the daemon serves no HTTP.
    pub(super) http: Option<u16>,
}

impl Ports {
    pub(super) fn all(self) -> impl Iterator<Item = u16> {
        std::iter::once(self.peer).chain(self.http)
    }

    /// The ports of the added daemon with the port `peer`, if these are the ports of the first one. Both have the
    /// same distance from the default: 40002 goes with 4082.
    pub(super) fn of_added(self, peer: u16) -> Option<Self> {
        let http = match self.http {
            Some(first) => Some(first.checked_add(peer.checked_sub(DEFAULT_PORT)?)?),
            None => None,
        };
        Some(Self { peer, http })
    }
}

/// The lowest free ports for an added daemon.
pub(super) fn choose(first: Ports, is_taken: impl Fn(u16) -> bool) -> Option<Ports> {
    let is_free = |port| first.all().all(|own| own != port) && !is_taken(port);
    ADDED.filter_map(|peer| first.of_added(peer)).find(|ports| ports.all().all(is_free))
}

/// Whether a program of this host uses the port.
pub(super) fn is_bound(port: u16) -> bool {
    let bound = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port));
    bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// Whether outgoing connections may get the port. An administrator may have replaced the list of the package.
pub(super) fn is_unreserved(port: u16) -> bool {
    let list = fs::read_to_string("/proc/sys/net/ipv4/ip_local_reserved_ports");
    ADDED.contains(&port) && list.is_ok_and(|list| !lists(&list, port))
}

/// The list has ports and ranges, separated by commas (`ip_local_reserved_ports` in the kernel's
/// Documentation/networking/ip-sysctl.rst).
fn lists(list: &str, port: u16) -> bool {
    list.trim().split(',').any(|item| {
        let (low, high) = item.split_once('-').unwrap_or((item, item));
        matches!((low.parse(), high.parse()), (Ok(low), Ok(high)) if (low..=high).contains(&port))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(first: (u16, Option<u16>), taken: &[u16], expected: Option<(u16, Option<u16>)>) {
        let found = choose(Ports { peer: first.0, http: first.1 }, |port| taken.contains(&port));
        assert_eq!(found.map(|ports| (ports.peer, ports.http)), expected);
    }

    #[test]
    fn both_ports_must_be_free() {
        check((40000, Some(4080)), &[], Some((40001, Some(4081))));
        check((40000, Some(4080)), &[40001, 4082], Some((40003, Some(4083))));
        check((40000, None), &[4081], Some((40001, None)));
        check((40001, Some(9000)), &[], Some((40002, Some(9002))));
        check((40000, Some(u16::MAX)), &[], None);
        check((40000, None), &ADDED.collect::<Vec<_>>(), None);
    }

    #[test]
    fn reserved_ports_are_single_or_in_ranges() {
        assert!(lists("8080,40000-40063\n", 40063) && lists("8080,40001\n", 40001));
        assert!(!lists("40000\n", 40001) && !lists("\n", 40001));
    }

    #[test]
    fn the_package_reserves_all_ports() {
        let file = include_str!("../../../../../packaging/torus-sysctl.conf");
        let (_, list) = file.rsplit_once('=').unwrap();
        assert!(ADDED.chain([DEFAULT_PORT]).all(|port| lists(list, port)));
    }
}
