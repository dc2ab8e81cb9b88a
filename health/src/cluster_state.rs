//! The peers of a cluster, as they are or as they would be, and what they can do for new data. Pure.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{Layout, PeerId, Spread, VolumeId};
use torus_metadata_core::{Coding, Domains, Known, Peer, Presence, Refusal, Ring, Volume};

use crate::machines::Machines;

#[derive(Clone, Debug)]
pub struct ClusterState {
    pub ring: Ring,
    /// The older rings that have placed the end of some volume's log.
    pub former_rings: Vec<Ring>,
    pub(crate) peers: Vec<Peer>,
    /// The peers that are up and serve requests.
    pub up: BTreeSet<PeerId>,
    /// The peers in `up` that may have just failed.
    pub doubtful: BTreeSet<PeerId>,
    /// The peers outside of `up` that have just been started.
    pub starting: BTreeSet<PeerId>,
    pub full: BTreeSet<PeerId>,
    /// How many more hosts may fail before the metadata loses its majority. `None` if it has none.
    pub spare_votes: Option<usize>,
    /// Whether this state is only the last that one peer knows, and may be outdated.
    pub is_stale: bool,
    /// The volumes whose restore or import fails.
    pub failing_fills: BTreeSet<VolumeId>,
    pub(crate) machines: Machines,
    /// Whether the ring has only one host. Then copies may share it.
    pub(crate) is_one_host: bool,
}

/// What the ring lacks for all copies and pieces of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortage {
    Peers { copies: usize, found: usize },
    Class(Refusal),
    Code(Refusal),
    Hosts { copies: usize, found: usize },
}

/// The resources that the peers offer to volumes with the same settings.
#[derive(Debug)]
pub(crate) struct Capacity {
    /// The members that these settings admit.
    pub(crate) members: BTreeSet<PeerId>,
    pub(crate) shortages: Vec<Shortage>,
    /// The spread that new copies get now, and the minimum that writes require.
    pub(crate) found: Spread,
    pub(crate) needed: Spread,
    /// The members that are down, if that reduces the spread.
    pub(crate) missed: Vec<PeerId>,
    pub(crate) is_full: bool,
    /// How many hosts may fail while writes go on.
    pub(crate) spare_hosts: usize,
}

/// A cache of capacities. Thousands of volumes have only a few different settings.
#[derive(Default)]
pub(crate) struct Capacities(BTreeMap<(Vec<Layout>, Option<Coding>), Capacity>);

impl ClusterState {
    /// The state of the cluster according to the metadata.
    pub fn new(ring: Ring, peers: Vec<Peer>) -> Self {
        let those =
            |holds: fn(&&Peer) -> bool| peers.iter().filter(holds).map(|it| it.id).collect();
        let members: Vec<_> = ring.members.iter().map(|member| member.peer).collect();
        Self {
            // A daemon that only votes has no session.
            up: those(|peer| {
                !peer.stores_blocks() || !matches!(peer.presence, Presence::Absent { .. })
            }),
            full: those(|peer| peer.store.is_some_and(|store| store.is_full)),
            doubtful: BTreeSet::new(),
            starting: BTreeSet::new(),
            spare_votes: Some(usize::MAX),
            is_stale: false,
            failing_fills: BTreeSet::new(),
            machines: Machines::of(&peers),
            is_one_host: Domains::of(&ring).hosts(&members) < 2,
            former_rings: Vec::new(),
            ring,
            peers,
        }
    }

    pub(crate) fn of_view(known: &Known) -> Option<Self> {
        Some(Self::new(
            known.ring.as_deref()?.clone(),
            known.peers.as_ref()?.values().cloned().collect(),
        ))
    }

    /// How many arbitrary hosts of these peers may fail and still leave `needed` of the peers up.
    pub fn spare_hosts(&self, mut peers: Vec<PeerId>, needed: usize) -> Option<usize> {
        peers.retain(|peer| self.up.contains(peer));
        self.machines.margin_of(peers, needed).map(|margin| margin.hosts)
    }

    pub(crate) fn is_reliable(&self, peer: PeerId) -> bool {
        self.up.contains(&peer) && !self.doubtful.contains(&peer)
    }

    pub(crate) fn peer(&self, id: PeerId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    pub(crate) fn members_for(&self, volume: &Volume) -> BTreeSet<PeerId> {
        volume.layouts(&self.ring).flat_map(|layout| self.ring.present_in(&layout)).collect()
    }

    fn capacity(&self, volume: &Volume) -> Capacity {
        let domains = Domains::of(&self.ring);
        let layout = volume.layout(&self.ring);
        let copies = layout.copies as usize;
        let all = self.ring.present_in(&layout);
        let (up, mut missed): (Vec<_>, Vec<_>) =
            all.iter().partition(|peer| self.up.contains(peer));
        let found = domains.spread(&up, copies);
        if found == domains.spread(&all, copies) {
            missed.clear();
        }
        // The same computation as in writers. Only whether a peer has room matters here, not how much.
        let is_full = |peers: &[PeerId]| {
            let room = |peer: &PeerId| (*peer, u64::from(!self.full.contains(peer)));
            domains.usable(&peers.iter().map(room).collect::<Vec<_>>(), copies) == 0
        };
        let mut hosts = self.machines.group(up.iter().copied().filter(|it| self.is_reliable(*it)));
        hosts.sort_by_key(|peers| {
            (peers.iter().filter(|it| !self.full.contains(it)).count(), peers.len())
        });
        let can_write = |left: &Vec<PeerId>| domains.suffice(left, copies) && !is_full(left);
        let without_best = (0..hosts.len()).rev().map(|left| hosts[..left].concat());
        let mut spare_hosts = without_best.take_while(can_write).count();
        if up.iter().any(|peer| self.full.contains(peer)) {
            // With full peers, the worst host to lose is not necessarily the one with the most room.
            let without = |at: usize| [hosts[..at].concat(), hosts[at + 1..].concat()].concat();
            spare_hosts =
                spare_hosts.min((0..hosts.len()).all(|at| can_write(&without(at))).into());
        }
        Capacity {
            members: self.members_for(volume),
            shortages: self.shortages(volume, &domains),
            needed: domains.needed(copies),
            is_full: is_full(&up),
            spare_hosts,
            found,
            missed,
        }
    }

    fn shortages(&self, volume: &Volume, domains: &Domains) -> Vec<Shortage> {
        let ring = &self.ring;
        let copies = volume.copies(&self.ring) as usize;
        let peers = ring.members.len();
        let hosts = domains.hosts(&ring.present());
        let mut all =
            Vec::from_iter((peers < copies).then_some(Shortage::Peers { copies, found: peers }));
        all.extend(
            volume.layouts(ring).filter_map(|it| ring.check_class(&it).err()).map(Shortage::Class),
        );
        all.extend(
            volume.classes.coding().and_then(|it| ring.check_code(&it).err()).map(Shortage::Code),
        );
        all.extend(
            (hosts < copies && !self.is_one_host)
                .then_some(Shortage::Hosts { copies, found: hosts }),
        );
        all
    }
}

impl Capacities {
    pub(crate) fn of(&mut self, situation: &ClusterState, volume: &Volume) -> &Capacity {
        let settings = (volume.layouts(&situation.ring).collect(), volume.classes.coding());
        self.0.entry(settings).or_insert_with(|| situation.capacity(volume))
    }
}
