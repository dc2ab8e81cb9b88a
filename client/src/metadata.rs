//! The metadata of the cluster, and the daemons that it knows.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::Serialize;
use torus_backup::{Job, Tables, Work};
use torus_blockstore::{Layout, PeerId, VolumeId};
use torus_distributor::Balancer;
use torus_metadata::{
    Answer, Coding, FeatureLevel, Feed, GlobalMetadata, Group, Healing, Maintenance,
    MetadataService, NodeId, Peer, Presence, Queries, Query, Refusal, Ring, Sacrifices, Volume,
    VolumeDefaults, host_of, layouts,
};
use uuid::Uuid;

use crate::address::Address;
use crate::advice::refused;
use crate::cluster::Cluster;
use crate::host_names::HostNames;
use crate::peer_name::PeerName;
use crate::{Code, Failure};

/// What the metadata service stores.
#[derive(Clone, Debug)]
pub struct Metadata {
    pub global: GlobalMetadata,
    /// The name of the cluster.
    pub name: Option<String>,
    pub healing: Healing,
    pub maintenance: Maintenance,
    pub sacrifices: Sacrifices,
    pub ring: Ring,
    /// Former rings that have placed the end of a volume's log.
    pub former_rings: Vec<Ring>,
    /// The registered peers, each with its ID in the Raft group.
    pub peers: Vec<Peer>,
    pub group: Group,
    /// In the order of their IDs.
    pub volumes: Vec<Volume>,
    pub defaults: VolumeDefaults,
    pub level: FeatureLevel,
    /// The volumes whose restore or import fails, if the user may see jobs.
    pub failing_fills: BTreeSet<VolumeId>,
    /// Whether it was read from one peer, without a majority.
    pub is_stale: bool,
}

/// A daemon: a registered peer, a member of the Raft group, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
pub struct Daemon {
    /// Its number in the Raft group. It keeps it after leaving the group.
    pub id: Option<u64>,
    /// `None`: the ring contains it, but it is not registered.
    pub address: Option<String>,
    /// `None`: it has not registered its store yet.
    pub uuid: Option<Uuid>,
}

impl Metadata {
    pub async fn read(cluster: &Cluster) -> Result<Self, Failure> {
        cluster.reach().await?;
        let (this, volumes) = tokio::try_join!(Self::without_volumes(cluster), cluster.volumes())?;
        this.with(cluster, volumes).await
    }

    /// The same, but of the volumes it may have only the [family](Cluster::family) of this one.
    pub async fn around(cluster: &Cluster, volume: &Volume) -> Result<Self, Failure> {
        let (this, family) =
            tokio::try_join!(Self::without_volumes(cluster), cluster.family(volume))?;
        this.with(cluster, family).await
    }

    /// Adds these volumes, and what else their states depend on.
    pub async fn with(mut self, cluster: &Cluster, volumes: Vec<Volume>) -> Result<Self, Failure> {
        for version in self.ring.former_versions(&volumes) {
            self.former_rings.extend(cluster.query(|meta| meta.ring(Some(version))).await?);
        }
        if volumes.iter().any(|volume| matches!(volume.feed, Some(Feed::Filling { .. }))) {
            let jobs = match Tables(cluster.meta()).all::<Job>().await.map_err(Failure::from) {
                Err(failure) if failure.code() == Code::Forbidden => Vec::new(),
                read => read?,
            };
            let fails = |job: &Job| matches!(job.work, Work::Fill { .. }) && job.failure.is_some();
            self.failing_fills = jobs
                .into_iter()
                .map(|row| row.value)
                .filter(fails)
                .flat_map(|job| job.volumes)
                .collect();
        }
        Ok(Self { volumes, ..self })
    }

    pub async fn without_volumes(cluster: &Cluster) -> Result<Self, Failure> {
        cluster.reach().await?;
        let (settings, mut peers, mut group, mut ring) = tokio::try_join!(
            cluster.query(|meta| meta.query(Query::Cluster)),
            cluster.query(Queries::peers),
            cluster.query(Queries::group),
            cluster.ring()
        )?;
        let Answer::Cluster {
            global: Some(global),
            healing,
            defaults,
            level,
            name,
            maintenance,
            sacrifices,
            ..
        } = settings
        else {
            return Err(refused(&Refusal::NotInitialised));
        };
        // Version 0.1 listed no members after 'torusctl recover' until the first one joined.
        if group.members.is_empty() {
            group.members = cluster.administer(cluster.admin.status()).await?.members;
        }
        // The group gave no ID to the daemon that founded it, so that one is found by its address.
        let with_id: Vec<_> = peers.iter().filter_map(|peer| peer.node).collect();
        for peer in peers.iter_mut().filter(|peer| peer.node.is_none()) {
            let mut others = group.members.iter().filter(|member| !with_id.contains(&member.node));
            let member = others.find(|member| member.address == peer.address);
            peer.node = member.map(|member| member.node);
        }
        let (former_rings, volumes) = (Vec::new(), Vec::new());
        // The ring learns of a new class only when a volume depends on it.
        ring.take_classes(|id| peers.iter().find(|peer| peer.id == id));
        Ok(Self {
            defaults,
            global,
            name,
            healing,
            maintenance: maintenance.unwrap_or_default(),
            sacrifices: sacrifices.unwrap_or_default(),
            ring,
            former_rings,
            peers,
            group,
            volumes,
            level,
            failing_fills: BTreeSet::new(),
            is_stale: cluster.is_stale,
        })
    }

    /// All daemons by ID, then those without one.
    pub fn daemons(&self) -> Vec<Daemon> {
        let mut daemons: Vec<Daemon> = self.peers.iter().map(Daemon::from).collect();
        for member in &self.group.members {
            if !self.peers.iter().any(|peer| peer.node == Some(member.node)) {
                let (id, address) = (Some(member.node.0), Some(member.address.clone()));
                daemons.push(Daemon { id, address, uuid: None });
            }
        }
        for member in &self.ring.members {
            if !self.peers.iter().any(|peer| peer.id == member.peer) {
                daemons.push(Daemon { uuid: Some(member.peer.0), ..Daemon::default() });
            }
        }
        daemons.sort_by_key(|daemon| (daemon.id.is_none(), daemon.clone()));
        daemons
    }

    /// Puts the address of a host in the place of its name.
    pub fn by_address(&self, name: &PeerName) -> PeerName {
        let host = |address: &Address| {
            let host = HostNames::of(&self.peers).host_named(address.host());
            let found = host.and_then(|host| format!("{host}:{}", address.port()).parse().ok());
            found.unwrap_or_else(|| address.clone())
        };
        match name {
            PeerName::Id(_) | PeerName::Uuid(_) => name.clone(),
            PeerName::Address(address) => PeerName::Address(host(address)),
            PeerName::Host(address) => PeerName::Host(host(address)),
            PeerName::WholeHost(address) => PeerName::WholeHost(host(address)),
        }
    }

    /// The daemons with this ID or address: one, or those of a host.
    fn named(&self, name: &PeerName) -> Result<Vec<Daemon>, Failure> {
        let mut found = self.daemons();
        found.retain(|daemon| daemon.is(name));
        match (name, &found[..]) {
            (_, []) => Err(Failure::new(Code::NotFound, format!("there is no disk {name}"))
                .with_hint("'torusctl peer list' shows the disks")),
            (PeerName::Address(_), [_, _, ..]) => {
                Err(Failure::new(Code::Ambiguous, format!("several disks had the address {name}"))
                    .with_hint(format!("name one by its ID: {}", handles(&found))))
            }
            _ => Ok(found),
        }
    }

    /// The one daemon with this name. Of several on a host, that is the one at the default port.
    pub fn find(&self, name: &PeerName) -> Result<Daemon, Failure> {
        let by_address = &self.by_address(name);
        match (by_address, &self.named(by_address)?[..]) {
            (_, [one]) => Ok(one.clone()),
            (PeerName::Host(address), several) if several.iter().any(|it| it.is_at(address)) => {
                self.find(&PeerName::Address(address.clone()))
            }
            (_, several) => Err(Failure::new(Code::Ambiguous, format!("{name} has several disks"))
                .with_hint(format!("name one by its ID: {}", handles(several)))),
        }
    }

    /// The daemons with these names, each once.
    pub fn find_all(&self, names: &[PeerName]) -> Result<Vec<Daemon>, Failure> {
        let found = names.iter().map(|name| self.named(&self.by_address(name)));
        let found = found.collect::<Result<Vec<_>, _>>()?;
        let found: BTreeSet<Daemon> = found.into_iter().flatten().collect();
        Ok(found.into_iter().collect())
    }

    /// As [`find_all`](Self::find_all), for a command that moves or gives up their data.
    pub fn find_to_change(&self, names: &[PeerName]) -> Result<Vec<Daemon>, Failure> {
        names.iter().try_for_each(|name| self.check_unambiguous(name))?;
        self.find_all(names)
    }

    /// Refuses the bare name of a host unless it has one peer, at the default port. Scripts use the name for that one, also
    /// when it is gone.
    pub fn check_unambiguous(&self, name: &PeerName) -> Result<(), Failure> {
        let host = &self.by_address(name);
        let PeerName::Host(address) = host else { return Ok(()) };
        let mut found = self.daemons();
        found.retain(|daemon| daemon.is(host));
        let Some(other) = found.iter().find(|daemon| !daemon.is_at(address)) else { return Ok(()) };
        let one = found.iter().find(|daemon| daemon.is_at(address)).unwrap_or(other);
        Err(Failure::new(Code::Ambiguous, format!("{name} is a host")).with_hint(format!(
            "write {name}:all for all its disks ({}), or an address like {} for one",
            handles(&found),
            one.address.as_deref().unwrap_or_default()
        )))
    }

    /// The name of a daemon in advice. Unlike its ID, its address cannot be mistaken for the number of a host.
    pub fn name_in_commands(&self, daemon: &Daemon) -> String {
        let is_unique = |address: &&String| {
            let peers = self.peers.iter().filter(|peer| peer.address == **address);
            let mut members = self.group.members.iter().filter(|it| it.address == **address);
            peers.count() <= 1 && members.all(|member| Some(member.node.0) == daemon.id)
        };
        daemon.address.as_ref().filter(is_unique).cloned().unwrap_or_else(|| daemon.handle())
    }

    /// The ID of the daemon with this name in the Raft group.
    pub fn member(&self, name: &PeerName) -> Result<NodeId, Failure> {
        self.find(name)?.member()
    }

    /// Whether a peer serves its blocks, according to its session.
    pub fn presence(&self, id: PeerId) -> Presence {
        let peer = self.peers.iter().find(|peer| peer.id == id);
        peer.map_or(Presence::Unknown, |peer| peer.presence)
    }

    /// Bytes of data that the volume stores: as of the last checkpoint, plus the log since then. The metadata
    /// knows the log by windows, so up to one window is missing.
    pub fn used(&self, volume: &Volume) -> u64 {
        let head = volume.head.as_ref();
        let data = head.filter(|head| head.volume == volume.id).map_or(0, |head| head.used_bytes);
        let log = volume.windows.last().map_or(0, |last| {
            let position = head.map(|head| head.position).filter(|at| at.inode == last.inode);
            last.first.0.saturating_sub(position.map_or(0, |at| at.block.0))
        });
        (data + log * u64::from(self.global.block_size)).min(volume.size)
    }

    /// The numbers of copies of the volumes, and of new ones.
    pub fn copies(&self) -> impl Iterator<Item = u32> {
        let volumes = self.volumes.iter().filter_map(|volume| volume.block_spec.copies());
        volumes.chain([self.ring.replication])
    }

    /// The largest number of copies of a block.
    pub fn copies_max(&self) -> u32 {
        self.copies().max().unwrap_or(1)
    }

    /// The layouts that the blocks of the volumes should have, and that of a volume without settings.
    pub fn layouts(&self) -> BTreeSet<Layout> {
        layouts(&self.ring, &self.volumes)
    }

    /// How the cold data of the volumes is coded.
    pub fn codings(&self) -> BTreeSet<Coding> {
        self.volumes.iter().filter_map(|volume| volume.classes.coding()).collect()
    }

    /// The parent of a clone, the parent of that one, and so on.
    pub fn ancestors<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = &'a Volume> {
        let parent = |clone: &&Volume| {
            self.volumes
                .get(self.volumes.binary_search_by_key(&clone.parent?.volume, |it| it.id).ok()?)
        };
        std::iter::successors(Some(volume), parent).skip(1)
    }

    /// The layouts that new data gets.
    pub fn write_layouts(&self) -> BTreeSet<Layout> {
        let own = self.volumes.iter().map(|volume| volume.layout(&self.ring).unordered());
        own.chain([Layout::anywhere(self.ring.replication)]).collect()
    }

    /// All members of the ring, then those of each class that a volume uses, with the ring's number of copies.
    pub fn pools(&self) -> BTreeSet<Layout> {
        self.layouts().into_iter().map(|it| Layout::on(it.class, self.ring.replication)).collect()
    }

    pub fn balancer(&self) -> Balancer<'_> {
        Balancer { volumes: &self.volumes, block_size: self.global.block_size }
    }

    pub fn is_in_ring(&self, peer: PeerId) -> bool {
        self.ring.members.iter().any(|member| member.peer == peer)
    }
}

impl Daemon {
    /// Its shortest name on the command line: the ID, unless it has none.
    pub fn handle(&self) -> String {
        let id = self.id.map(|id| id.to_string()).or_else(|| self.uuid.map(|id| id.to_string()));
        id.or_else(|| self.address.clone()).unwrap_or_default()
    }

    pub fn is(&self, name: &PeerName) -> bool {
        match name {
            PeerName::Id(NodeId(id)) => self.id == Some(*id),
            PeerName::Uuid(PeerId(uuid)) => self.uuid == Some(*uuid),
            PeerName::Address(address) => self.is_at(address),
            PeerName::Host(address) | PeerName::WholeHost(address) => {
                self.host().is_some_and(|host| host.eq_ignore_ascii_case(address.host()))
            }
        }
    }

    pub fn is_at(&self, address: &Address) -> bool {
        self.address.as_deref() == Some(address.as_str())
    }

    /// The host in its address.
    pub fn host(&self) -> Option<&str> {
        self.address.as_deref().map(host_of)
    }

    /// Its ID in the Raft group.
    pub fn member(&self) -> Result<NodeId, Failure> {
        let missing =
            || Failure::new(Code::NotFound, format!("disk {self} is not in the Raft group"));
        self.id.map(NodeId).ok_or_else(missing)
    }

    /// Its identity as a peer.
    pub fn peer(&self) -> Option<PeerId> {
        self.uuid.map(PeerId)
    }
}

/// The identities of these daemons as peers.
pub fn ids(daemons: &[Daemon]) -> Vec<PeerId> {
    daemons.iter().filter_map(Daemon::peer).collect()
}

/// The names of peers in a sentence.
pub fn names<T: Into<Daemon>>(peers: impl IntoIterator<Item = T>) -> String {
    let names: Vec<String> = peers.into_iter().map(|peer| peer.into().to_string()).collect();
    names.join(", ")
}

/// `3, 6, 9`
pub fn handles<'a>(daemons: impl IntoIterator<Item = &'a Daemon>) -> String {
    daemons.into_iter().map(Daemon::handle).collect::<Vec<_>>().join(", ")
}

/// `3 (127.0.0.1:40002)`
impl fmt::Display for Daemon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.handle())?;
        match &self.address {
            Some(address) => write!(f, " ({address})"),
            None => Ok(()),
        }
    }
}

impl From<&Peer> for Daemon {
    fn from(peer: &Peer) -> Self {
        let id = peer.node.map(|node| node.0);
        Self { id, address: Some(peer.address.clone()), uuid: Some(peer.id.0) }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;
    use crate::fixtures::metadata;

    #[track_caller]
    fn check(metadata: &Metadata, name: &str, expected: Expect) {
        let found = metadata.find(&name.parse().unwrap());
        expected
            .assert_eq(&found.map_or_else(|failure| failure.line(), |daemon| daemon.to_string()));
    }

    #[test]
    fn a_name_is_an_id_an_address_or_a_uuid() {
        let metadata = metadata(&[1, 2]);
        check(&metadata, "2", expect!["2 (127.0.0.1:40002)"]);
        check(&metadata, "http://127.0.0.1:40002", expect!["2 (127.0.0.1:40002)"]);
        check(&metadata, "00000000-0000-0000-0000-000000000002", expect!["2 (127.0.0.1:40002)"]);
        check(&metadata, "9", expect!["there is no disk 9; 'torusctl peer list' shows the disks"]);
    }

    #[test]
    fn daemons_that_only_the_ring_or_the_group_contains_are_found() {
        let mut metadata = metadata(&[1, 9]);
        metadata.peers.pop();
        check(&metadata, "3", expect!["3 (127.0.0.1:40003)"]);
        let ninth = "00000000-0000-0000-0000-000000000009";
        check(&metadata, ninth, expect!["00000000-0000-0000-0000-000000000009"]);
    }

    #[test]
    fn a_host_means_all_its_peers_unless_a_script_may_mean_one() {
        let mut metadata = metadata(&[1, 2, 3]);
        let found = |metadata: &Metadata, name: &str| {
            let names = [name.parse().unwrap()];
            let one = metadata.find(&names[0]).map(|daemon| vec![daemon]);
            let all = [metadata.find_all(&names), metadata.find_to_change(&names), one];
            all.map(|found| found.map_or_else(|it| it.line(), |it| handles(&it))).join("\n")
        };
        for (peer, address) in metadata.peers.iter_mut().zip(["a:40000", "b:40001", "b:40002"]) {
            peer.address = address.to_owned();
        }
        assert_eq!(found(&metadata, "a"), "1\n1\n1");
        expect![[r#"
            2, 3
            b is a host; write b:all for all its disks (2, 3), or an address like b:40001 for one
            b has several disks; name one by its ID: 2, 3"#]]
        .assert_eq(&found(&metadata, "b"));
        metadata.peers[2].address = "b:40000".to_owned();
        expect![[r#"
            2, 3
            b is a host; write b:all for all its disks (2, 3), or an address like b:40000 for one
            3"#]]
        .assert_eq(&found(&metadata, "b"));
        assert!(found(&metadata, "B:all").starts_with("2, 3\n2, 3\n"));
    }

    #[test]
    fn an_address_that_two_peers_had_means_neither() {
        let mut metadata = metadata(&[1, 2]);
        metadata.peers[2].address = metadata.peers[1].address.clone();
        check(
            &metadata,
            "127.0.0.1:40002",
            expect!["several disks had the address 127.0.0.1:40002; name one by its ID: 2, 3"],
        );
    }
}
