//! Copies and votes that would not survive the loss of a host.

use std::collections::BTreeMap;

use torus_blockstore::Layout;
use torus_metadata::{NodeId, host_of, is_loopback};

use super::volumes::are_all_up;
use super::{Problem, ProblemCode};
use crate::metadata::Metadata;
use crate::peers::space::usable_in;
use crate::size::Bytes;
use crate::status::group::Group;
use crate::status::hosts::{Hosts, Sharing, name};
use crate::status::overview::Store;
use crate::text::count;

pub(super) fn of_hosts(group: &Group, store: &Store) -> impl Iterator<Item = Problem> {
    let hosts = Hosts::of(&store.metadata);
    let is_trial = group.members.iter().all(|member| is_loopback(&member.address));
    let one_machine = (hosts.are_one_machine() && !is_trial).then(|| {
        ProblemCode::OneMachine.problem(
            "all hosts are one machine, so all copies and votes are lost with it: put daemons on other machines",
        )
    });
    let votes = of_votes(&hosts, group, &store.metadata);
    [of_placement(&store.metadata), votes, of_two_copies(&hosts, store), one_machine]
        .into_iter()
        .flatten()
}

/// A cluster that began with two hosts keeps two copies when it grows.
fn of_two_copies(hosts: &Hosts<'_>, store: &Store) -> Option<Problem> {
    let Store { metadata, peers, .. } = store;
    // Whoever has chosen an erasure code has weighed space against safety.
    let is_default = metadata.ring.replication == 2 && metadata.codings().is_empty();
    let storing = hosts.storing().len();
    if !is_default || storing < 3 || !are_all_up(store) || hosts.sharing(3).is_some() {
        return None;
    }
    let then = usable_in(metadata, &metadata.ring, &Layout::anywhere(3));
    // From four fifths on, the trash is purged early.
    (peers.used / 2 < then / 5 * 4).then(|| {
        ProblemCode::ThirdCopyPossible.problem(format!(
            "blocks have 2 copies, so only one is left while a host is down, and {storing} hosts \
             could hold 3: run 'torusctl ring set-replication 3', which leaves {} usable",
            Bytes(then)
        ))
    })
}

/// A ring that puts two copies on one host.
pub fn of_placement(metadata: &Metadata) -> Option<Problem> {
    let (Metadata { ring, volumes, .. }, hosts) = (metadata, Hosts::of(metadata));
    let sharing = |copies| Some((copies, hosts.sharing(copies)?));
    let message = match sharing(ring.replication).or_else(|| sharing(metadata.copies_max()))? {
        (_, Sharing::TooFew(1)) => {
            "all copies of each block are on one host: add a disk on another one".to_owned()
        }
        (copies, Sharing::TooFew(found)) if copies == ring.replication => format!(
            "{copies} copies of each block share {found} hosts or machines, so one has several: \
             add a host, or run 'torusctl ring set-replication {found}'"
        ),
        (_, Sharing::TooFew(found)) => {
            let volumes = volumes.iter().filter(|volume| volume.copies(ring) as usize > found);
            let names: Vec<_> = volumes.map(|volume| &*volume.name).collect();
            format!(
                "these volumes have more copies than the {found} hosts or machines: {}: add a host",
                names.join(", ")
            )
        }
        (_, Sharing::NotApart(machine)) if machine.len() > 1 => format!(
            "two copies of a block can be on {}: restart its daemons with a --zone that no other \
             host uses",
            name(&machine)
        ),
        (_, Sharing::NotApart(host)) => format!(
            "the zones allow two copies of a block on {}: restart its daemons with one new \
             --zone, with as many levels as the zones of the other hosts",
            name(&host)
        ),
    };
    Some(ProblemCode::CopiesShareHost.problem(message))
}

/// A host, or else a zone, without which the voters have no majority.
fn of_votes(hosts: &Hosts<'_>, group: &Group, metadata: &Metadata) -> Option<Problem> {
    let machines =
        hosts.votes(group, |_| true).into_iter().map(|(machine, votes)| (name(&machine), votes));
    let mut zones: BTreeMap<String, usize> = BTreeMap::new();
    for member in &group.members {
        let peer = metadata.peers.iter().find(|peer| peer.node == Some(NodeId(member.id)));
        let zone = match peer.and_then(|peer| peer.zone.split_terminator('/').next()) {
            Some(zone) => format!("zone {zone}"),
            None => format!("host {}", host_of(&member.address)),
        };
        *zones.entry(zone).or_default() += usize::from(member.role.votes());
    }
    of_majority(group, &machines.collect(), "host").or_else(|| of_majority(group, &zones, "zone"))
}

/// `votes` has the votes of each host or zone, by its name.
fn of_majority(group: &Group, votes: &BTreeMap<String, usize>, kind: &str) -> Option<Problem> {
    let (voters, _, majority) = group.votes();
    let (name, most) = votes.iter().max_by_key(|(_, votes)| **votes)?;
    // Two daemons have a problem of their own.
    if votes.len() < 2 || group.members.len() < 3 || voters - most >= majority {
        return None;
    }
    let (code, task) = match (votes.len(), group.voters_max) {
        (_, ..3) => (ProblemCode::NoSpareVoter, "run 'torusctl member voters 3'".to_owned()),
        (2, _) => (
            ProblemCode::NoSpareVoter,
            format!(
                "add a third {kind}; if it is only to vote, start it with 'torusd --no-storage'"
            ),
        ),
        _ => (
            ProblemCode::VotesOnOneHost,
            format!(
                "votes move to other {kind}s within seconds once their peers are up and upgraded"
            ),
        ),
    };
    Some(code.problem(format!(
        "{name} has {most} of {}, so no volume can be opened while it is down: {task}",
        count(voters, "vote")
    )))
}
