//! What the admission check knows about the cluster.

use std::collections::BTreeSet;

use torus_blockstore::PeerId;
use torus_distributor::Status;
use torus_health::DiskFault;
use torus_metadata::{Effect, FeatureLevel, HealthReports, host_of};

use crate::Failure;
use crate::cluster::Cluster;
use crate::metadata::{Daemon, Metadata};
use crate::peers::probe::{Statuses, statuses};
use crate::status::group::{Group, Member};
use crate::status::hosts::Hosts;
use crate::status::overview::Store;
use crate::status::peers::Peers;
use crate::status::state::State;
use crate::text::some_names;

/// The metadata, the Raft group, and what the peers have answered.
pub struct Evidence {
    pub(super) group: Group,
    pub(super) store: Store,
    pub(super) statuses: Statuses,
    /// The hosts that are in maintenance, and the other addresses of their machines.
    announced: BTreeSet<String>,
    sick: BTreeSet<PeerId>,
}

impl Evidence {
    pub(super) async fn read(cluster: &Cluster, effect: &Effect) -> Result<Self, Failure> {
        let peers = async {
            let metadata = Metadata::read(cluster).await?;
            let symptoms = match metadata.level >= FeatureLevel::SYMPTOMS {
                true => cluster.symptoms().await?,
                false => HealthReports::default(),
            };
            Ok((statuses(&metadata).await, metadata, symptoms))
        };
        let (group, (mut statuses, mut metadata, symptoms)) =
            tokio::try_join!(Group::read(cluster), peers)?;
        if let Some(peer) = &effect.successor {
            let empty = Status { capacity_blocks: peer.size_blocks, ..Status::default() };
            statuses.insert(peer.id, Ok(empty));
            metadata.peers.push(peer.clone());
        }
        Ok(Self::new(group, metadata, statuses, symptoms))
    }

    pub fn new(
        group: Group,
        metadata: Metadata,
        statuses: Statuses,
        symptoms: HealthReports,
    ) -> Self {
        let hosts = Hosts::of(&metadata);
        let announced = metadata.maintenance.keys().flat_map(|host| hosts.machine(host));
        let announced = announced.map(str::to_owned).collect();
        let store = Store {
            peers: Peers::with_symptoms(&metadata, &group, &statuses, &symptoms),
            metadata,
            symptoms,
            backups: Default::default(),
            receivers: Vec::new(),
            credentials: Vec::new(),
            unconfirmed: 0,
        };
        // A disk that is merely busy still works.
        let faults = store.diagnosis().peers.into_iter();
        let sick = faults.filter(|(_, fault)| *fault != DiskFault::Busy).map(|(peer, _)| peer);
        Self { sick: sick.collect(), group, store, statuses, announced }
    }

    pub(super) fn is_announced(&self, daemon: &Daemon) -> bool {
        daemon.host().is_some_and(|host| self.announced.contains(host))
    }

    /// The peers that run, but may go down at any moment: their hosts are in maintenance, they are sick, or they have just
    /// stopped answering.
    pub(super) fn unreliable(&self) -> BTreeSet<PeerId> {
        let rows = self.store.peers.peers.iter();
        let doubted =
            rows.filter(|row| row.state == State::Silent || self.is_announced(&row.daemon));
        doubted.filter_map(|row| row.daemon.peer()).chain(self.sick.iter().copied()).collect()
    }

    /// Whether a majority can rely on this member, if it has a vote.
    pub(super) fn is_reliable(&self, member: &Member) -> bool {
        member.can_store() && !member.is_late && !self.announced.contains(host_of(&member.address))
    }

    /// What would let the cluster do without the daemons that the change `affects`. `None` if all others are well.
    pub(super) fn remedy(&self, affects: impl Fn(&Daemon) -> bool) -> Option<String> {
        let (mut down, mut announced, mut sick) = (Vec::new(), BTreeSet::new(), Vec::new());
        for row in self.store.peers.peers.iter().filter(|row| !row.has_left()) {
            let daemon = &row.daemon;
            let is_doubted =
                |member: &Member| Some(member.id) == daemon.id && !self.is_reliable(member);
            if affects(daemon) {
                continue;
            } else if self.is_announced(daemon) {
                announced.extend(daemon.host());
            } else if !row.state.is_running() || row.state == State::Silent {
                down.push(daemon.to_string());
            } else if daemon.peer().is_some_and(|peer| self.sick.contains(&peer))
                || self.group.members.iter().any(is_doubted)
            {
                sick.push(daemon.to_string());
            }
        }
        let names = |all: &[String]| some_names(all.iter().map(String::as_str));
        let steps = [
            (!down.is_empty()).then(|| format!("start disk {}", names(&down))),
            (!announced.is_empty()).then(|| {
                format!(
                    "wait until host {} has left maintenance",
                    some_names(announced.into_iter())
                )
            }),
            (!sick.is_empty()).then(|| {
                format!("correct what 'torusctl status' says about disk {}", names(&sick))
            }),
        ];
        let steps: Vec<_> = steps.into_iter().flatten().collect();
        (!steps.is_empty()).then(|| format!("first {}", steps.join(", and ")))
    }
}
