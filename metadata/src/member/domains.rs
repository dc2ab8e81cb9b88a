//! Says how well a set of voters survives the loss of machines, hosts and zones, and chooses sets that do. Pure.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::DiskClass;

use crate::model::{Peer, host_of, machines, majority, spare_domains};
use crate::planted::{InjectedBug, is_planted};

/// The failure domains of the members. Each level has the name of the domain of each member: machines, zones from the
/// largest down, and hosts.
#[derive(Clone, Debug, Default)]
pub(super) struct FailureDomains {
    levels: Vec<BTreeMap<u64, String>>,
    /// The members on slow disks.
    slow: BTreeSet<u64>,
}

/// How safe a set of voters is. More is better, in the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Safety {
    /// For each level, hosts first, whether a majority survives the loss of any one domain. Voters that are given up count
    /// here: a vote must not move to a host that has the majority when they return.
    survives_one: Vec<bool>,
    /// For each level, how many domains may fail in addition to the voters that are given up.
    spare_domains: Vec<usize>,
    spare_voters: usize,
    /// With two hosts, neither should have all votes.
    has_several_hosts: bool,
    working: usize,
    /// Every commit waits for the disks of a majority.
    fast: usize,
}

impl Safety {
    /// Whether fewer domains may fail than with `other`, or all votes are on one host.
    pub(super) fn is_less_spread_than(&self, other: &Self) -> bool {
        (&self.survives_one, &self.spare_domains, self.has_several_hosts)
            < (&other.survives_one, &other.spare_domains, other.has_several_hosts)
    }
}

impl FailureDomains {
    /// `members` has the node and the address of each, and its registration if it has one.
    pub(super) fn new(members: &[(u64, &str, Option<&Peer>)]) -> Self {
        if is_planted(InjectedBug::VotesByPeer) {
            return Self::default();
        }
        let known = machines(members.iter().filter_map(|(_, _, peer)| *peer));
        let machine = |&(node, address, _): &(u64, &str, _)| {
            Some((node, (*known.get(host_of(address))?).to_owned()))
        };
        // Only if all are known: the others would seem to be machines of their own.
        let machines: Option<BTreeMap<u64, String>> = members.iter().map(machine).collect();
        let paths = members.iter().map(|&(node, address, peer)| {
            let zones = peer.into_iter().flat_map(|peer| peer.zone.split('/'));
            (node, zones.filter(|zone| !zone.is_empty()).chain([host_of(address)]).collect())
        });
        let paths: Vec<(u64, Vec<&str>)> = paths.collect();
        let depth = paths.iter().map(|(_, path)| path.len()).max().unwrap_or(0);
        let zones = (1..depth).map(|level| {
            let zone = |path: &[&str]| path[..level.min(path.len())].join("/");
            paths.iter().map(|(node, path)| (*node, zone(path))).collect()
        });
        let hosts = members.iter().map(|&(node, address, _)| (node, host_of(address).to_owned()));
        let levels = machines.into_iter().chain(zones).chain([hosts.collect()]).collect();
        // Only once all have reported: during an upgrade, the others would seem to be fast.
        let is_slow = |&(node, _, peer): &(u64, _, Option<&Peer>)| {
            Some(
                peer?.site.as_ref()?.class.as_ref().is_some_and(DiskClass::is_slow).then_some(node),
            )
        };
        let slow: Option<Vec<Option<u64>>> = members.iter().map(is_slow).collect();
        Self { levels, slow: slow.into_iter().flatten().flatten().collect() }
    }

    pub(super) fn is_slow(&self, node: u64) -> bool {
        self.slow.contains(&node)
    }

    /// How safe `voters` are, of which those in `given_up` do not work.
    pub(super) fn safety(&self, voters: &BTreeSet<u64>, given_up: &BTreeSet<u64>) -> Safety {
        let working: BTreeSet<u64> = voters.difference(given_up).copied().collect();
        let majority = majority(voters.len());
        let spare = |level, voters: &BTreeSet<u64>| spare_domains(votes(level, voters), majority);
        Safety {
            survives_one: self.levels.iter().rev().map(|it| spare(it, voters) > 0).collect(),
            spare_domains: self.levels.iter().map(|level| spare(level, &working)).collect(),
            spare_voters: working.len().saturating_sub(majority),
            has_several_hosts: self.levels.last().is_some_and(|it| votes(it, voters).len() > 1),
            working: working.len(),
            fast: working.difference(&self.slow).count(),
        }
    }

    /// `count` of `candidates`, spread as evenly as possible. The first is always one of them, and among equals the
    /// earlier ones are.
    pub(super) fn choose(&self, candidates: &[u64], count: usize) -> BTreeSet<u64> {
        let mut chosen = BTreeSet::new();
        for _ in 0..count {
            let neighbours = |node: &&u64| -> Vec<usize> {
                let is_near =
                    |level: &BTreeMap<u64, String>, other| level.get(other) == level.get(node);
                let near = |level| chosen.iter().filter(|other| is_near(level, other)).count();
                self.levels.iter().map(near).collect()
            };
            let next =
                candidates.iter().filter(|node| !chosen.contains(*node)).min_by_key(neighbours);
            chosen.extend(next.copied());
        }
        chosen
    }
}

/// The number of votes of each domain of a level that has any.
fn votes(level: &BTreeMap<u64, String>, voters: &BTreeSet<u64>) -> Vec<usize> {
    let mut votes: BTreeMap<_, usize> = BTreeMap::new();
    voters.iter().for_each(|voter| *votes.entry(level.get(voter)).or_default() += 1);
    votes.into_values().collect()
}
