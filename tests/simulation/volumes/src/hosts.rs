//! Which nodes share a host or a zone, and the check that flushed data is on as many hosts as promised.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use torus_blockstore::{Append, Gather};
use torus_blockstore::{BlockRef, DiskClass, PeerId};
use torus_distributor::Relay;
use torus_distributor::Request;
use torus_simulation::Chance;

use super::node::lock;

/// The failure domains of the nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    /// The host of each node. Empty: each is a host of its own, and rings ignore that.
    hosts: Vec<u64>,
    /// The number of zones, which the hosts are in by turns; 0 for none.
    pub(crate) zones: u64,
    /// If nodes have classes, those with hard disks.
    hard_disks: BTreeSet<usize>,
}

impl Layout {
    /// At least `copies` hosts with one to four nodes.
    pub(crate) fn draw(chance: &Chance, copies: u32) -> Self {
        let count = u64::from(copies) + *chance.pick(&[0, 0, 1]);
        let more: Vec<u64> = (0..chance.within(1..4)).map(|_| chance.within(0..count)).collect();
        Self {
            hosts: (0..count).chain(more).collect(),
            zones: *chance.pick(&[0, 0, 2, 3]),
            ..Self::default()
        }
    }

    /// So many hosts with four nodes each.
    pub(crate) fn large(chance: &Chance, count: u64) -> Self {
        let hosts = (0..4 * count).map(|node| node % count).collect();
        Self { hosts, zones: *chance.pick(&[0, 5]), ..Self::default() }
    }

    /// The same with a hard disk more in each host, and perhaps two in one.
    pub(crate) fn with_classes(mut self, chance: &Chance) -> Self {
        let (first, count) = (self.hosts.len(), self.count(0..self.hosts.len()) as u64);
        self.hosts.extend((0..count).chain(chance.percent(50).then_some(0)));
        Self { hard_disks: (first..self.hosts.len()).collect(), ..self }
    }

    pub(crate) fn has_classes(&self) -> bool {
        !self.hard_disks.is_empty()
    }

    pub(crate) fn class(&self, node: usize) -> Option<DiskClass> {
        self.has_classes().then(|| DiskClass::of_disk(self.hard_disks.contains(&node)))
    }

    /// The number of hosts that these nodes have in each class.
    pub(crate) fn count_in_each_class(&self, nodes: &[usize]) -> usize {
        let (slow, fast): (Vec<usize>, Vec<usize>) =
            nodes.iter().partition(|node| self.hard_disks.contains(node));
        self.count(fast).min(if self.has_classes() { self.count(slow) } else { usize::MAX })
    }

    /// The number of nodes, if some share a host.
    pub(crate) fn nodes(&self) -> Option<u64> {
        (!self.hosts.is_empty()).then_some(self.hosts.len() as u64)
    }

    pub(crate) fn host(&self, node: usize) -> u64 {
        self.hosts.get(node).copied().unwrap_or(node as u64)
    }

    pub(crate) fn zone(&self, node: usize) -> Option<u64> {
        self.host(node).checked_rem(self.zones)
    }

    /// The number of hosts of these nodes.
    pub(crate) fn count(&self, nodes: impl IntoIterator<Item = usize>) -> usize {
        nodes.into_iter().map(|node| self.host(node)).collect::<BTreeSet<_>>().len()
    }

    /// Those of `nodes` that fail together with `node`: with its host, or with its whole zone.
    pub(crate) fn together(&self, node: usize, nodes: &[usize], is_zone: bool) -> Vec<usize> {
        let domain = |node| self.zone(node).filter(|_| is_zone).unwrap_or(self.host(node));
        nodes.iter().copied().filter(|&other| domain(other) == domain(node)).collect()
    }
}

/// The node of a peer.
pub(crate) fn node_of(peer: PeerId) -> usize {
    usize::try_from(peer.0.as_u128() - 1).unwrap_or(usize::MAX)
}

/// Sees what a writer appends to its log, and which peers tell it that this is durable.
#[derive(Debug, Default)]
pub(crate) struct Witness(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    /// Each append, with the length of its block afterwards.
    appended: Vec<(BlockRef, u32)>,
    /// How many of them came before a write that was accepted. A flush covers those: it makes a prefix of the log durable.
    covered: usize,
    checked: usize,
    /// The length that each peer has durably.
    durable: BTreeMap<BlockRef, BTreeMap<PeerId, u32>>,
}

impl Witness {
    /// Forgets what a former writer of the process has appended.
    pub(crate) fn begin(&self) {
        let mut seen = lock(&self.0);
        seen.checked = seen.appended.len();
    }

    /// Notes a request. Returns the block and the length that are durable if it succeeds.
    pub(crate) fn sent(&self, request: &Request) -> Option<(BlockRef, u32)> {
        match request {
            Request::Append(append) => {
                let length: usize = append.data.iter().map(|part| part.len()).sum();
                let end = (append.block, append.offset + u32::try_from(length).ok()?);
                lock(&self.0).appended.extend((length > 0).then_some(end));
                append.sync.then_some(end)
            }
            Request::Relay(Relay { append: Append { block, offset, .. }, .. })
            | Request::Gather(Gather { block, offset, .. }) => {
                let length = u32::try_from(request.delegated_bytes()?).ok()?;
                lock(&self.0).appended.push((*block, offset + length));
                None
            }
            Request::Seal { block, seal, .. } => Some((*block, seal.length)),
            Request::Put { block, data, .. } => Some((*block, data.len().try_into().ok()?)),
            _ => None,
        }
    }

    pub(crate) fn confirmed(&self, peer: PeerId, (block, length): (BlockRef, u32)) {
        let mut seen = lock(&self.0);
        let known = seen.durable.entry(block).or_default().entry(peer).or_default();
        *known = length.max(*known);
    }

    /// The end of the log, which a write that is sent now will follow.
    pub(crate) fn end(&self) -> usize {
        lock(&self.0).appended.len()
    }

    /// A write was accepted that follows `end`.
    pub(crate) fn accepted(&self, end: usize) {
        let mut seen = lock(&self.0);
        seen.covered = seen.covered.max(end);
    }

    /// How much of the log a flush that is sent now covers.
    pub(crate) fn covered(&self) -> usize {
        lock(&self.0).covered
    }

    /// Checks that the log up to `end` is on half of as many hosts as there are copies.
    pub(crate) fn flushed(&self, end: usize, layout: &Layout, copies: u32) -> Result<(), String> {
        let mut seen = lock(&self.0);
        for (block, length) in seen.appended.iter().take(end).skip(seen.checked) {
            let peers = seen.durable.get(block).into_iter().flatten();
            let nodes =
                peers.filter(|(_, durable)| *durable >= length).map(|(peer, _)| node_of(*peer));
            let hosts = layout.count(nodes);
            if hosts < copies.div_ceil(2) as usize {
                return Err(format!(
                    "a flush was answered with {length} bytes of {block} on {hosts} hosts"
                ));
            }
        }
        seen.checked = seen.checked.max(end);
        Ok(())
    }
}
