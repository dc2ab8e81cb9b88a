//! The classes of the disks of a cluster, each with its space. Pure.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Serialize;
use torus_blockstore::{DiskClass, Layout, PeerId};
use torus_metadata::{Domains, Ring};

use crate::metadata::Metadata;
use crate::peers::probe::Statuses;
use crate::peers::space::{free, usable_in};

/// The members of the ring that have one class.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Class {
    pub name: String,
    pub peers: usize,
    pub hosts: usize,
    /// In bytes, of those that answer.
    pub size: u64,
    pub used: u64,
    /// What volumes can store, and what they can still write, with the ring's number of copies.
    pub usable: u64,
    pub free: u64,
    /// The number of volumes that have it for new or for cold data.
    pub volumes: usize,
}

/// The classes of the members of the ring, and of the volumes.
pub(super) fn classes(metadata: &Metadata, statuses: &Statuses) -> Vec<Class> {
    let Metadata { ring, volumes, .. } = metadata;
    let of_members = ring.members.iter().map(|member| member.class.clone());
    let names: BTreeSet<DiskClass> =
        of_members.chain(metadata.layouts().into_iter().map(|it| it.class)).flatten().collect();
    let bytes = |blocks: u64| blocks.saturating_mul(metadata.global.block_size.into());
    let class = |name: DiskClass| {
        let layout = Layout::on(Some(name.clone()), ring.replication);
        let members: Vec<PeerId> =
            ring.members.iter().filter(|it| it.suits(&layout)).map(|it| it.peer).collect();
        let answers = || members.iter().filter_map(|peer| statuses.get(peer)?.as_ref().ok());
        let usable = usable_in(metadata, ring, &layout);
        Class {
            name: name.to_string(),
            peers: members.len(),
            hosts: Domains::of(ring).hosts(&members),
            size: answers().map(|status| bytes(status.capacity_blocks)).sum(),
            used: answers().map(|status| bytes(status.used_blocks)).sum(),
            usable,
            free: free(metadata, statuses, &layout).min(usable),
            volumes: volumes
                .iter()
                .filter(|it| it.layouts(ring).any(|it| it.class == layout.class))
                .count(),
        }
    };
    names.into_iter().map(class).collect()
}

/// Whether classes are worth showing: there are several, or a volume has one.
pub fn matter(classes: &[Class]) -> bool {
    classes.len() > 1 || classes.iter().any(|class| class.volumes > 0)
}

/// If a class has fewer zones for the copies than the whole ring has: how many both have. Only the largest zones count.
pub(crate) fn fewer_zones(ring: &Ring, layout: &Layout) -> Option<(usize, usize)> {
    let zones = |layout: &Layout| {
        let members = ring.members.iter().filter(|member| member.suits(layout));
        members.filter_map(|member| member.zone.split('/').next()).collect::<BTreeSet<_>>().len()
    };
    let (own, all) = (zones(layout), zones(&Layout::anywhere(layout.copies)));
    (own < all.min(layout.copies as usize)).then_some((own, all))
}
