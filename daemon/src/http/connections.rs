//! Shares the connections of the HTTP port among the addresses that want some. Pure.
//!
//! A new connection never waits. If there are too many, it takes the place of one from the address that has most.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

/// More would take file descriptors from the store.
pub(super) const CONNECTIONS_MAX: usize = 256;

/// The open connections, each with a `T` that closes it.
pub(super) struct Connections<T> {
    open: BTreeMap<u64, Connection<T>>,
    /// Counts all events, and so orders them.
    clock: u64,
}

struct Connection<T> {
    source: IpAddr,
    is_busy: bool,
    changed_at: u64,
    handle: T,
}

impl<T> Connections<T> {
    pub(super) fn new() -> Self {
        Self { open: BTreeMap::new(), clock: 0 }
    }

    /// Returns the ID of the new connection, and the one that must be closed for it, with its source.
    pub(super) fn add(&mut self, address: IpAddr, handle: T) -> (u64, Option<(IpAddr, T)>) {
        let evicted = if self.open.len() >= CONNECTIONS_MAX { self.evict() } else { None };
        self.clock += 1;
        let (source, changed_at) = (source_of(address), self.clock);
        self.open.insert(self.clock, Connection { source, is_busy: false, changed_at, handle });
        (self.clock, evicted)
    }

    /// A connection is busy from the head of a request until its response is ready.
    pub(super) fn set_busy(&mut self, id: u64, is_busy: bool) {
        self.clock += 1;
        if let Some(connection) = self.open.get_mut(&id) {
            (connection.is_busy, connection.changed_at) = (is_busy, self.clock);
        }
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.open.remove(&id);
    }

    /// Takes the connection that has been idle longest, or else the oldest request.
    fn evict(&mut self) -> Option<(IpAddr, T)> {
        let mut counts = BTreeMap::<_, usize>::new();
        for connection in self.open.values() {
            *counts.entry(connection.source).or_default() += 1;
        }
        let (&id, _) = self.open.iter().min_by_key(|(_, it)| {
            (std::cmp::Reverse(counts[&it.source]), it.is_busy, it.changed_at)
        })?;
        self.open.remove(&id).map(|it| (it.source, it.handle))
    }
}

/// One host can use all addresses of its /64 (RFC 8981).
pub(super) fn source_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens connections from these addresses. Returns the addresses of those that were closed for them.
    fn open(all: &mut Connections<String>, from: impl IntoIterator<Item = String>) -> Vec<String> {
        let add = |address: String| Some(all.add(address.parse().unwrap(), address).1?.1);
        from.into_iter().filter_map(add).collect()
    }

    #[test]
    fn a_flood_closes_only_its_own_connections() {
        let mut all = Connections::new();
        assert!(open(&mut all, (0..20).map(|_| "10.0.0.1".to_owned())).is_empty());
        let closed = open(&mut all, (0..1000).map(|host| format!("fd00::{host}")));
        assert_eq!(closed.len(), 1020 - CONNECTIONS_MAX);
        assert!(closed.iter().all(|address| address.starts_with("fd00")), "{closed:?}");
        let closed = open(&mut all, (0..1000).map(|_| "10.0.0.2".to_owned()));
        assert!(!closed.contains(&"10.0.0.1".to_owned()));
    }

    #[test]
    fn idle_connections_go_before_busy_ones() {
        let (mut all, address) = (Connections::new(), IpAddr::from([10, 0, 0, 1]));
        let ids: Vec<_> = (0..CONNECTIONS_MAX).map(|number| all.add(address, number).0).collect();
        ids.iter().for_each(|id| all.set_busy(*id, true));
        all.set_busy(ids[7], false);
        let (new, evicted) = all.add(address, 0);
        assert_eq!(evicted, Some((address, 7)));
        all.set_busy(new, true);
        assert_eq!(all.add(address, 1).1, Some((address, 0)));
    }
}
