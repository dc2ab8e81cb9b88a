//! Space that the disks have, but volumes cannot use.

use std::collections::{BTreeMap, BTreeSet};

use torus_metadata::{FeatureLevel, RingMember};

use super::{Problem, ProblemCode};
use crate::metadata::Metadata;
use crate::peers::space::{overflow, usable};
use crate::size::Bytes;
use crate::status::overview::Store;
use crate::text::{of_class, percent, some_names};

pub(super) fn of_room(store: &Store) -> impl Iterator<Item = Problem> {
    of_weights(store).into_iter().chain(of_zones(&store.metadata))
}

/// Weights take a while to compute, so that waits until the stores really differ.
fn of_weights(Store { metadata, peers, .. }: &Store) -> Option<Problem> {
    let members = || peers.peers.iter().filter(|row| row.member);
    let fills = || members().filter_map(|row| Some((&row.class, percent(row.used?, row.size?))));
    let spans_classes = metadata.volumes.iter().any(|it| it.classes.class.is_none());
    let differ = fills().any(|(class, fill)| {
        fills().any(|other| (spans_classes || other.0 == class) && other.1 >= fill + 5.0)
    });
    let is_possible = metadata.healing.balances() && metadata.level >= FeatureLevel::ROOM;
    if !(differ && is_possible && members().all(|row| row.is_up())) {
        return None;
    }
    let now = 100.0 * metadata.balancer().improvable(&metadata.ring)?;
    Some(ProblemCode::RingUnbalanced.problem(format!(
        "the first disk is full at {now:.0}% of the usable space: run 'torusctl ring balance'"
    )))
}

/// With no more zones than copies, each zone gets every block. A mistyped zone has a single host.
fn of_zones(metadata: &Metadata) -> Option<Problem> {
    let host = |member: &RingMember| member.host().to_owned();
    let mut without = metadata.ring.clone();
    without.members.iter_mut().for_each(|member| member.zone = host(member));
    let [now, then] = [&metadata.ring, &without].map(|ring| usable(metadata, ring));
    let mut zones: BTreeMap<&str, Vec<&RingMember>> = BTreeMap::new();
    for member in metadata.ring.members.iter().filter(|it| !it.is_away) {
        zones.entry(member.zone.split('/').next()?).or_default().push(member);
    }
    let size = |members: &[&RingMember]| members.iter().map(|it| it.size()).sum::<u64>();
    let (zone, members) = zones.into_iter().min_by_key(|(_, members)| size(members))?;
    let hosts = BTreeSet::from_iter(members.into_iter().map(host));
    (now < then / 3 * 2).then(|| {
        ProblemCode::ZoneTooSmall.problem(format!(
            "zone {zone} ({}) limits the usable space to {} of {}: correct the --zone of its \
             daemons, or add disks to it",
            some_names(hosts.iter().map(String::as_str)),
            Bytes(now),
            Bytes(then)
        ))
    })
}

/// Whether the volumes would fit if they were written completely, and their data were cold.
pub(super) fn of_sizes(metadata: &Metadata) -> Option<Problem> {
    let sizes = metadata.volumes.iter().map(|it| (it.final_form(&metadata.ring), it.size));
    let (pool, size, room) = overflow(metadata, &metadata.ring, sizes).filter(|it| it.2 > 0)?;
    Some(ProblemCode::Overprovisioned.problem(format!(
        "the volumes can grow to {}, and the disks{} have room for {}: add disks before they are full",
        Bytes(size),
        of_class(" of the class ", &pool),
        Bytes(room)
    )))
}
