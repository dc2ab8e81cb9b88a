//! The names of hosts whose addresses are numbers. They are for people: only its address identifies a host.

use std::collections::{BTreeMap, BTreeSet};

use torus_metadata::Peer;

/// The name of each host that has exactly one, and has it to itself. Hosts that were cloned from one image often share theirs,
/// and a new host may have the address of a dead one.
pub(crate) struct HostNames<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> HostNames<'a> {
    pub(crate) fn of(peers: &'a [Peer]) -> Self {
        let name = |peer: &'a Peer| Some((peer.host(), peer.site.as_ref()?.host_name.as_deref()?));
        let pairs = BTreeSet::from_iter(peers.iter().filter_map(name));
        let mut uses = BTreeMap::<&str, usize>::new();
        for word in pairs.iter().flat_map(|(host, name)| [*host, *name]) {
            *uses.entry(word).or_default() += 1;
        }
        let addresses = BTreeSet::from_iter(peers.iter().map(Peer::host));
        let is_unique = |(host, name): &(&str, &str)| {
            uses[host] == 1 && uses[name] == 1 && !addresses.contains(name)
        };
        Self(pairs.iter().copied().filter(is_unique).collect())
    }

    pub(crate) fn name_of(&self, host: &str) -> Option<&'a str> {
        self.0.get(host).copied()
    }

    pub(crate) fn host_named(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(_, own)| own.eq_ignore_ascii_case(name)).map(|(host, _)| *host)
    }
}

#[cfg(test)]
mod tests {
    use torus_metadata::Site;

    use super::*;
    use crate::fixtures::peer;

    #[test]
    fn a_name_stands_for_one_host() {
        let peers = [
            ("10.0.0.1:1", Some("one")),
            ("10.0.0.1:2", None),
            ("10.0.0.2:1", Some("debian")),
            ("10.0.0.3:1", Some("debian")),
            ("10.0.0.4:1", Some("five")),
            ("five:1", None),
            ("10.0.0.6:1", Some("dead")),
            ("10.0.0.6:1", Some("new")),
        ];
        let peers = peers.map(|(address, name)| Peer {
            address: address.to_owned(),
            site: Some(Site { host_name: name.map(str::to_owned), ..Site::default() }),
            ..peer(1)
        });
        let names = HostNames::of(&peers);
        assert_eq!(Vec::from_iter(&names.0), [(&"10.0.0.1", &"one")]);
        assert_eq!([names.host_named("One"), names.host_named("debian")], [Some("10.0.0.1"), None]);
    }
}
