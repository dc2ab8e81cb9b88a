//! The names of hosts whose addresses are numbers. They are for people: only its address identifies a host.

use std::collections::{BTreeMap, BTreeSet};

use torus_metadata::Peer;

/// The name of each host that has one to itself. Hosts that were cloned from one image often share theirs.
pub(crate) struct HostNames<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> HostNames<'a> {
    pub(crate) fn of(peers: &'a [Peer]) -> Self {
        let mut hosts: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for peer in peers {
            let name = peer.site.as_ref().and_then(|site| site.host_name.as_deref());
            hosts.entry(name.unwrap_or(peer.host())).or_default().insert(peer.host());
        }
        let unique = hosts.into_iter().filter(|(_, hosts)| hosts.len() == 1);
        let pairs = unique.filter_map(|(name, hosts)| Some((*hosts.first()?, name)));
        Self(pairs.filter(|(host, name)| host != name).collect())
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
