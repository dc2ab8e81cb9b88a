//! Finds volumes that would lose data, or be unavailable, without some peers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use tokio::time::timeout;
use torus_backup::{Job, Work};
use torus_blockstore::{BlockRef, PeerId, VolumeId};
use torus_distributor::{Peers as _, Request, Response, Status, TcpPeers};
use torus_metadata::{Peer, Queries, Snapshot, Volume};
use torus_volume::{LogNeeds, Services, log_needs, needed_blocks};

use super::copies::{missing, not_intact};
use super::probe::{Statuses, data_path, statuses};
use crate::Failure;
use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::text::count;

/// Time for reading the list of a volume's blocks. Such a read waits if its block has no copy.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);

/// What a volume needs of which no other peer that answers has an intact copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    Blocks(u64),
    /// The list of its blocks.
    List,
    /// What was written last, which is not in complete blocks yet.
    LastWrites,
}

/// The volumes that need data of which only the peers `without` may have an intact copy. Reads the lists of the
/// blocks of all volumes, including those in the trash.
pub async fn only_on(
    cluster: &Cluster,
    metadata: &Metadata,
    without: &[PeerId],
) -> Result<BTreeMap<String, Missing>, Failure> {
    let sides = Sides::ask(cluster, metadata, without).await?;
    let connection = cluster.connect_for_blocks().await?;
    let mut found = BTreeMap::new();
    for mut volume in cluster.query(Queries::volumes).await?.volumes.into_values() {
        while let Some(lacking) = sides.lacking(cluster, &connection.services, &volume).await? {
            // The writer may have deleted blocks that only an older head needs, or have moved its log.
            let Some(now) = read_again(cluster, volume.id).await? else { break };
            let state = |it: &Volume| (it.head.clone(), it.snapshots.clone(), it.windows.clone());
            if state(&now) == state(&volume) {
                found.insert(name_of(&now), lacking);
                break;
            }
            volume = now;
        }
    }
    Ok(found)
}

/// `None` if the volume was deleted for good.
async fn read_again(cluster: &Cluster, id: VolumeId) -> Result<Option<Volume>, Failure> {
    match cluster.find_volume(id).await? {
        None => Ok(cluster.query(Queries::volumes).await?.volumes.remove(&id)),
        found => Ok(found),
    }
}

fn name_of(volume: &Volume) -> String {
    match (&volume.retired, volume.trashed) {
        (None, None) => volume.name.clone(),
        (retired, _) => {
            format!("{} in the trash", retired.as_ref().map_or(&volume.name, |it| &it.name))
        }
    }
}

/// The peers that store blocks, divided into those that stay and those that leave.
struct Sides {
    path: TcpPeers,
    staying: Vec<Peer>,
    leaving: Vec<Peer>,
    statuses: Statuses,
    /// The blocks of which a staying peer has a part that it could not repair.
    damage: BTreeSet<BlockRef>,
    /// The staying peers that have such parts and do not say which, as those before level 10.
    vague: BTreeSet<PeerId>,
}

impl Sides {
    async fn ask(
        cluster: &Cluster,
        metadata: &Metadata,
        without: &[PeerId],
    ) -> Result<Self, Failure> {
        let statuses = statuses(metadata).await;
        // After the statuses: the metadata knows whether a peer has gone back in time once that has checked its store.
        let storing = cluster.query(Queries::peers).await?.into_iter().filter(Peer::stores_blocks);
        let (leaving, staying): (Vec<_>, Vec<_>) =
            storing.partition(|peer| without.contains(&peer.id));
        let path = data_path(&metadata.global, &metadata.peers);
        let (mut damage, mut vague) = (BTreeSet::new(), BTreeSet::new());
        for peer in &staying {
            let Some(Ok(status)) = statuses.get(&peer.id) else { continue };
            match damage_of(&path, peer.id).await {
                Some(mut blocks) => damage.append(&mut blocks),
                None => vague.extend((status.damaged_blocks > 0).then_some(peer.id)),
            }
        }
        Ok(Self { path, staying, leaving, statuses, damage, vague })
    }

    fn status(&self, peer: &Peer) -> Option<&Status> {
        self.statuses.get(&peer.id)?.as_ref().ok()
    }

    /// What the volume needs, and the peers that stay do not have.
    async fn lacking(
        &self,
        cluster: &Cluster,
        services: &Services,
        volume: &Volume,
    ) -> Result<Option<Missing>, Failure> {
        // A volume is often deleted because it is broken. What no peer has of it is no reason to keep one.
        let all = [&self.staying[..], &self.leaving[..]].concat();
        let is_broken_despite = |peers: &[Peer]| {
            volume.trashed.is_some() && peers.iter().all(|peer| self.status(peer).is_some())
        };
        let Ok(Some((blocks, log))) = timeout(LIST_TIMEOUT, needed(services, volume)).await else {
            return Ok((!is_broken_despite(&all)).then_some(Missing::List));
        };
        // First, as the job goes on.
        let unfilled = unfilled(cluster, services, volume).await?;
        let mut lost = missing(&self.path, &self.staying, blocks.clone()).await;
        if is_broken_despite(&self.leaving) {
            lost = &lost - &missing(&self.path, &all, lost.clone()).await;
        }
        // What a job has yet to store is no last copy, unless a leaving peer shows one.
        if let Some(unfilled) = unfilled {
            let unfilled = lost.iter().filter(|block| unfilled.contains(block)).copied().collect();
            lost = &lost - &missing(&self.path, &self.leaving, unfilled).await;
        }
        lost.append(&mut self.damaged(&blocks | &log.open).await);
        Ok(match lost.len() as u64 {
            0 if log.peers.iter().all(|peers| self.show_end(volume, peers)) => None,
            0 => Some(Missing::LastWrites),
            blocks => Some(Missing::Blocks(blocks)),
        })
    }

    /// Whether a recovery would find out where the log ends in a block of these peers.
    fn show_end(&self, volume: &Volume, peers: &[PeerId]) -> bool {
        let answers = |peer: &&Peer| self.status(peer).is_some_and(|it| !it.is_unchecked);
        let left = self.staying.iter().filter(|peer| peers.contains(&peer.id)).filter(answers);
        // Peers that have gone back in time show it only all together. Nobody waits for one that was given up.
        let registered =
            self.staying.iter().chain(&self.leaving).filter(|it| peers.contains(&it.id));
        left.clone().any(|peer| !peer.is_behind_with(volume)) || left.count() == registered.count()
    }

    /// Those of the blocks that the staying peers have only in damaged form, unless the leaving ones are known to be no better.
    async fn damaged(&self, blocks: BTreeSet<BlockRef>) -> BTreeSet<BlockRef> {
        let mut doubtful = &self.damage & &blocks;
        if !self.vague.is_empty() {
            let others = self.staying.iter().filter(|peer| !self.vague.contains(&peer.id));
            let others: Vec<_> = others.cloned().collect();
            doubtful.append(&mut missing(&self.path, &others, blocks).await);
        }
        let absent = missing(&self.path, &self.staying, doubtful.clone()).await;
        let ids = |peers: &[Peer]| peers.iter().map(|peer| peer.id).collect::<Vec<_>>();
        let damaged = not_intact(&self.path, &ids(&self.staying), &doubtful - &absent).await;
        if self.leaving.iter().any(|peer| self.status(peer).is_none()) {
            return damaged;
        }
        let all = [ids(&self.staying), ids(&self.leaving)].concat();
        &damaged - &not_intact(&self.path, &all, damaged.clone()).await
    }
}

/// The blocks of which a peer has a part that it could not repair. `None` if it is too old to list them, or stops answering.
async fn damage_of(path: &TcpPeers, peer: PeerId) -> Option<BTreeSet<BlockRef>> {
    let (mut blocks, mut after) = (BTreeSet::new(), None);
    loop {
        let Ok(Response::Blocks(page)) = path.request(peer, Request::Damaged { after }).await
        else {
            return None;
        };
        let Some((last, _)) = page.last() else { return Some(blocks) };
        after = Some(*last);
        blocks.extend(page.iter().map(|(name, _)| name.whole()));
    }
}

/// The complete blocks that a volume needs, and what its log needs besides. `None` if that cannot be read.
async fn needed(services: &Services, volume: &Volume) -> Option<(BTreeSet<BlockRef>, LogNeeds)> {
    let mut blocks = needed_blocks(services, volume).await.ok()?;
    let mut log = log_needs(services, volume).await.ok()?;
    blocks.append(&mut log.blocks);
    Some((blocks, log))
}

/// The blocks that the restore or import of a volume has yet to store.
async fn unfilled(
    cluster: &Cluster,
    services: &Services,
    volume: &Volume,
) -> Result<Option<Range<BlockRef>>, Failure> {
    if volume.snapshots.iter().all(Snapshot::keeps_data) {
        return Ok(None);
    }
    let mut jobs = cluster.tables().await?.all::<Job>().await?.into_iter().map(|row| row.value);
    match jobs.find(|job| matches!(job.work, Work::Fill { .. }) && job.volumes == [volume.id]) {
        // If the map cannot be read, all blocks count.
        Some(job) => Ok(timeout(LIST_TIMEOUT, job.unfilled(services, volume))
            .await
            .ok()
            .and_then(Result::ok)
            .flatten()),
        None => Ok(None),
    }
}

/// `disk (3 blocks), other (the list of its blocks)`
pub fn names(found: &BTreeMap<String, Missing>) -> String {
    let name = |(name, missing): (&String, &Missing)| match missing {
        Missing::Blocks(blocks) => format!("{name} ({})", count(*blocks, "block")),
        Missing::List => format!("{name} (the list of its blocks)"),
        Missing::LastWrites => format!("{name} (its last writes)"),
    };
    found.iter().map(name).collect::<Vec<_>>().join(", ")
}
