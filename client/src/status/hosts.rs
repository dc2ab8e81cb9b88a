//! The hosts of a cluster: which of them are one machine, and whether copies share one. Pure.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{Layout, PeerId};
use torus_metadata::{RingKind, RingMember, failing_machines, host_of, machines};

use super::group::{Group, Member};
use super::overview::{Overview, Store};
use crate::metadata::Metadata;
use crate::status::state::State;

/// Hosts that fail together: one, or those of one machine.
pub(crate) type Machine<'a> = BTreeSet<&'a str>;

pub struct Hosts<'a> {
    pub(super) metadata: &'a Metadata,
    /// The machine of each host, as far as that decides which of them fail together.
    machines: BTreeMap<&'a str, &'a str>,
}

/// Why two copies of a block can be on one machine, though there are several.
#[derive(Debug, PartialEq, Eq)]
pub enum Sharing<'a> {
    /// There are only so many.
    TooFew(usize),
    /// The ring does not know that the peers of this one belong together.
    NotApart(Machine<'a>),
}

impl<'a> Hosts<'a> {
    pub fn of(metadata: &'a Metadata) -> Self {
        Self { metadata, machines: failing_machines(&metadata.peers) }
    }

    /// Whether there are several hosts, and all that have reported their machine are the same.
    pub(crate) fn are_one_machine(&self) -> bool {
        self.machines.is_empty() && machines(&self.metadata.peers).len() > 1
    }

    /// The hosts that fail together with this one.
    pub fn machine(&self, host: &'a str) -> Machine<'a> {
        let own = self.machines.get(host);
        let others = self.machines.iter().filter(|(_, machine)| Some(*machine) == own);
        others.map(|(host, _)| *host).chain([host]).collect()
    }

    /// Groups things by the machine of their address.
    fn group<T>(&self, all: impl Iterator<Item = (&'a str, T)>) -> BTreeMap<Machine<'a>, Vec<T>> {
        let mut groups: BTreeMap<_, Vec<T>> = BTreeMap::new();
        for (address, thing) in all {
            groups.entry(self.machine(host_of(address))).or_default().push(thing);
        }
        groups
    }

    /// The members of the ring that are not away, by machine.
    pub fn storing(&self) -> BTreeMap<Machine<'a>, Vec<&'a RingMember>> {
        self.storing_in(&Layout::anywhere(1))
    }

    /// Those of them that have the class of a layout.
    pub(super) fn storing_in(&self, layout: &Layout) -> BTreeMap<Machine<'a>, Vec<&'a RingMember>> {
        let Metadata { ring, peers, .. } = self.metadata;
        self.group(ring.members.iter().filter(|it| !it.is_away && it.suits(layout)).filter_map(
            |member| Some((&*peers.iter().find(|peer| peer.id == member.peer)?.address, member)),
        ))
    }

    /// The votes of each machine that has a member, of the members for which `counts` holds.
    pub fn votes(
        &self,
        group: &'a Group,
        counts: fn(&State) -> bool,
    ) -> BTreeMap<Machine<'a>, usize> {
        self.votes_of(group, |it| it.role.votes() && counts(&it.state))
    }

    /// The votes of each machine on which the leader can count.
    pub(crate) fn working_votes(&self, group: &'a Group) -> Vec<usize> {
        self.votes_of(group, Member::has_working_vote).into_values().collect()
    }

    fn votes_of(
        &self,
        group: &'a Group,
        counts: impl Fn(&Member) -> bool,
    ) -> BTreeMap<Machine<'a>, usize> {
        let members = group.members.iter().map(|it| (&*it.address, counts(it)));
        let sum = |votes: Vec<bool>| votes.into_iter().map(usize::from).sum();
        self.group(members).into_iter().map(|(machine, votes)| (machine, sum(votes))).collect()
    }

    /// Whether the ring puts two of `copies` copies on one machine. `None` also if the cluster has only one.
    pub fn sharing(&self, copies: u32) -> Option<Sharing<'a>> {
        self.sharing_in(&Layout::anywhere(copies))
    }

    /// The same for blocks with this layout.
    pub(crate) fn sharing_in(&self, layout: &Layout) -> Option<Sharing<'a>> {
        let storing = self.storing_in(layout);
        let members: Vec<&RingMember> = storing.values().flatten().copied().collect();
        let copies = members.len().min(layout.copies as usize);
        let hosts = self.group(self.metadata.peers.iter().map(|peer| (&*peer.address, ())));
        if hosts.len() < 2 || copies < 2 {
            return None;
        }
        if storing.len() < copies {
            return Some(Sharing::TooFew(storing.len()));
        }
        // As `Placer` does it: members with a common part of their zones get two copies only if the other parts of
        // that length are too few.
        let is_apart = |together: &[&RingMember]| {
            let is_common = |&length: &usize| {
                let part = zone(together[0], length);
                part.len() == length && together.iter().all(|member| zone(member, length) == part)
            };
            let length = (1..).take_while(is_common).count();
            let parts: BTreeSet<_> = members.iter().map(|member| zone(member, length)).collect();
            self.metadata.ring.kind == RingKind::Ketama && parts.len() >= copies
        };
        let shared = storing.iter().find(|(_, together)| together.len() > 1 && !is_apart(together));
        shared.map(|(machine, _)| Sharing::NotApart(machine.clone()))
    }

    /// The fewest hosts on whose `running` peers a block with this layout has a copy, once it is in place.
    pub(super) fn with_a_copy(&self, layout: &Layout, running: &[PeerId]) -> usize {
        let storing = self.storing_in(layout);
        let impaired = storing
            .values()
            .filter(|members| members.iter().any(|member| !running.contains(&member.peer)));
        match self.sharing_in(layout) {
            Some(Sharing::NotApart(_)) => 1,
            _ => storing.len().min(layout.copies as usize).saturating_sub(impaired.count()),
        }
    }

    /// As [`Group::quorum`], with the hosts of a machine as one.
    pub fn quorum(&self, group: &'a Group) -> String {
        group.quorum_of(self.working_votes(group))
    }

    /// The number of hosts with a daemon.
    pub fn count(&self, group: &'a Group) -> usize {
        let members = group.members.iter().map(|member| &*member.address);
        let addresses = members.chain(self.metadata.peers.iter().map(|peer| &*peer.address));
        self.group(addresses.map(|address| (address, ()))).len()
    }
}

impl Overview {
    /// The line about the voters.
    pub fn quorum(&self) -> String {
        let by_machine = |store: &Store| Hosts::of(&store.metadata).quorum(&self.group);
        self.store.as_ref().map_or_else(|| self.group.quorum(), by_machine)
    }
}

/// The first `length` parts of the zone of a member.
fn zone(member: &RingMember, length: usize) -> Vec<&str> {
    member.zone.split_terminator('/').take(length).collect()
}

/// `host node1`, `the machine of 10.0.0.1 and 10.0.0.2`
pub fn name(machine: &Machine<'_>) -> String {
    match machine.iter().copied().collect::<Vec<_>>()[..] {
        [host] => format!("host {host}"),
        ref hosts => format!("the machine of {}", hosts.join(" and ")),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;
    use crate::fixtures::cluster;

    #[track_caller]
    fn check(copies: u32, peers: &str, expected: Expect) {
        let overview = cluster(copies, peers);
        let store = overview.store.as_ref().unwrap();
        let hosts = Hosts::of(&store.metadata);
        expected.assert_eq(&format!(
            "{}; {:?}",
            hosts.line(&overview.group, store),
            hosts.sharing(copies)
        ));
    }

    #[test]
    fn hosts_may_fail_while_votes_and_copies_are_left() {
        check(3, "a* a* b* b* c* c", expect!["3, 1 can fail safely; None"]);
        check(3, "a* b* c* d* e*", expect!["5, 2 can fail safely; None"]);
        check(2, "a* b* c* d* e*", expect!["5, 1 can fail safely; None"]);
        check(1, "a* b* c*", expect!["3, none can fail safely; None"]);
        check(3, "a* a* a* b* c*", expect!["3, none can fail safely; None"]);
        check(3, "a* a* a*", expect!["1, none can fail safely; None"]);
        check(3, "a* a b* b c* c!", expect!["3, 1 can fail safely; None"]);
        check(3, "a* a b* b c*! c!", expect!["3, none can fail safely; None"]);
    }

    #[test]
    fn two_hosts_keep_two_copies_apart_but_not_three() {
        check(2, "a* a b* b c*0", expect!["3, 1 can fail safely; None"]);
        check(3, "a* a b* b c*0", expect!["3, none can fail safely; Some(TooFew(2))"]);
    }

    #[test]
    fn hosts_that_only_vote_make_no_cluster_of_one_host() {
        check(2, "a* a b*0 c*0", expect!["3, none can fail safely; Some(TooFew(1))"]);
    }

    #[test]
    fn addresses_of_one_machine_fail_together() {
        check(3, "a@m* b@m* c@m*", expect!["3 on one machine, 1 can fail safely; None"]);
        check(3, "a@m* b@m* c@n*", expect!["2, none can fail safely; Some(TooFew(2))"]);
        check(
            3,
            "a@m* b@m c@n* d@o*",
            expect![[r#"3, none can fail safely; Some(NotApart({"a", "b"}))"#]],
        );
        check(3, "m/a@m* m/b@m c@n* d@o*", expect!["3, 1 can fail safely; None"]);
    }

    #[test]
    fn zones_can_bring_copies_together() {
        check(2, "r/a* s/a b* c*", expect![[r#"3, none can fail safely; Some(NotApart({"a"}))"#]]);
        check(3, "a* a r/b* r/c*", expect![[r#"3, none can fail safely; Some(NotApart({"a"}))"#]]);
        check(3, "s/a* s/a r/b* r/c*", expect!["3, 1 can fail safely; None"]);
    }
}
