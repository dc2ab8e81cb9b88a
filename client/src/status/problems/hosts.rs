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
    let more_copies = of_fewer_copies(&hosts, store).or_else(|| of_two_copies(&hosts, store));
    [of_placement(&store.metadata), votes, more_copies, one_machine].into_iter().flatten()
}

fn of_fewer_copies(hosts: &Hosts<'_>, store: &Store) -> Option<Problem> {
    let Metadata { ring, sacrifices, .. } = &store.metadata;
    let wanted = sacrifices.copies?;
    let usable = Bytes(usable_with(hosts, store, wanted)?);
    let now = ring.replication;
    Some(ProblemCode::FewerCopies.problem(format!(
        "blocks have had only {} since an emergency, and the cluster can hold {wanted} again: run \
         'torusctl cluster set copies {wanted}', which leaves {usable} usable; to keep {now}, set \
         that number once more",
        count(now, "copy"),
    )))
}

/// The usable space with so many copies, if the cluster is well and has the hosts and the room for them.
fn usable_with(hosts: &Hosts<'_>, store: &Store, copies: u32) -> Option<u64> {
    let Store { metadata, peers, .. } = store;
    let has_places =
        metadata.ring.members.len() >= copies as usize && hosts.sharing(copies).is_none();
    let usable = usable_in(metadata, &metadata.ring, &Layout::anywhere(copies));
    // From four fifths on, the trash is purged early.
    let has_room = peers.used / u64::from(metadata.ring.replication) < usable / 5 * 4;
    (has_places && has_room && are_all_up(store)).then_some(usable)
}

/// A cluster that began with two hosts keeps two copies when it grows.
fn of_two_copies(hosts: &Hosts<'_>, store: &Store) -> Option<Problem> {
    let metadata = &store.metadata;
    // Whoever has chosen an erasure code has weighed space against safety.
    let is_default = metadata.ring.replication == 2 && metadata.codings().is_empty();
    let storing = hosts.storing().len();
    let usable = Bytes(usable_with(hosts, store, 3).filter(|_| is_default && storing >= 3)?);
    Some(ProblemCode::ThirdCopyPossible.problem(format!(
        "blocks have 2 copies, so only one is left while a host is down, and {storing} hosts could \
         hold 3: run 'torusctl cluster set copies 3', which leaves {usable} usable"
    )))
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
             add a host, or run 'torusctl cluster set copies {found}'"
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
            format!("votes move to other {kind}s within seconds once those are up and upgraded"),
        ),
    };
    Some(code.problem(format!(
        "{name} has {most} of {}, so no volume can be opened while it is down: {task}",
        count(voters, "vote")
    )))
}
