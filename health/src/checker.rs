//! Takes the census of a volume, and finds what it has lost.
//!
//! Its writer may free blocks meanwhile. So a block counts as missing only if the volume still needs it after the peers
//! were asked.

use std::ops::Range;
use std::sync::Arc;

use futures::future::BoxFuture;
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex, VolumeId};
use torus_distributor::{Distributor, Peers, Placer};
use torus_metadata_core::{
    Feed, Findings, Gap, Loss, LostLog, MetadataService, Queries, Query, Refusal, View, Volume,
};
use torus_volume::{BlockBits, Groups, LogNeeds, Losses, Needs, Options, Services, log_needs};

use crate::cluster_state::ClusterState;
use crate::count::Count;
use crate::error::Error;
use crate::log_end::LogEnd;
use crate::poll::{Answer, PeerPoll};
use crate::tally::Tally;

/// The most attempts at a census. One fails if the writer frees a block table while it is being read.
const ATTEMPTS: usize = 4;

pub struct VolumeChecker {
    pub services: Services,
    /// A volume with fewer blocks gets a new census whenever the peers change, as that is as cheap as waiting for their counts.
    pub large_from_blocks: u64,
    pub(crate) path: Arc<dyn Peers>,
    pub(crate) options: Options,
}

/// A volume, then its parent, the parent of that one, and so on.
#[derive(Clone, Debug)]
pub struct Family {
    pub(crate) volumes: Vec<Volume>,
    /// The blocks that a restore or import has yet to store. `None`: any block that it has reserved may be missing.
    pub unfilled: Option<Range<BlockRef>>,
}

impl Family {
    pub fn volume(&self) -> &Volume {
        &self.volumes[0]
    }

    /// A key for comparing families: if their keys are equal, they need the same blocks.
    pub(crate) fn content(&self) -> impl PartialEq {
        let heads = (&self.volume().head, &self.volume().windows);
        (
            heads,
            self.volumes
                .iter()
                .map(|it| (it.content_version(), it.feed.is_some()))
                .collect::<Vec<_>>(),
        )
    }

    fn is_to_come(&self, block: BlockRef) -> bool {
        let reserved = |volume: &Volume| {
            let head = match volume.feed.as_ref()? {
                Feed::Preparing => volume.head.as_ref()?,
                Feed::Filling { snapshot, .. } => {
                    &volume.snapshots.iter().find(|it| it.id == *snapshot)?.head
                }
                Feed::Standby | Feed::Replaying(_) => return None,
            };
            let name =
                |inode, index| BlockRef { volume: volume.id, kind: BlockKind::Data, inode, index };
            Some(name(INodeIndex(0), BlockIndex(0))..name(head.position.inode, head.position.block))
        };
        match &self.unfilled {
            Some(unfilled) => unfilled.contains(&block),
            None => self.volumes.iter().filter_map(reserved).any(|all| all.contains(&block)),
        }
    }
}

impl VolumeChecker {
    /// `view` must have all volumes.
    pub fn new(
        path: Arc<dyn Peers>,
        meta: Arc<dyn MetadataService>,
        view: View,
        block_size: u32,
        options: Options,
    ) -> Self {
        let pool = Arc::new(Distributor::new(block_size, Arc::clone(&path), view.clone()));
        let services = Services { pool, meta, groups: Groups::default(), view };
        Self { services, large_from_blocks: 256, path, options }
    }

    /// Polls the peers that have a session. Those that answer take part in the census.
    pub fn poll_peers(&self) -> BoxFuture<'_, Result<PeerPoll, Error>> {
        Box::pin(async move {
            let Services { meta, view, .. } = &self.services;
            let revision = meta.query(Query::Cluster).await?.revision();
            let asked =
                view.wait_for(|known| known.revision().and(ClusterState::of_view(known))).await.up;
            let mut answers = Answer::of_all(&*self.path, asked.into_iter().collect()).await;
            // Read after the answers: the metadata knows that a peer has gone back in time only once the peer has
            // checked its store.
            let mut peers = meta.peers().await?;
            peers.retain(|peer| peer.stores_blocks());
            answers.retain(|id, _| peers.iter().any(|peer| peer.id == *id));
            let ring = meta
                .ring(None)
                .await?
                .ok_or(torus_metadata_core::Error::from(Refusal::NotInitialised))?;
            let path = Arc::clone(&self.path);
            let placer = Placer::new(&ring);
            let leaving = [].into();
            Ok(PeerPoll {
                path,
                revision,
                situation: ClusterState::new(ring, peers),
                placer,
                answers,
                leaving,
                shared: Default::default(),
            })
        })
    }

    #[doc(hidden)]
    pub fn call_roll(&self) -> BoxFuture<'_, Result<PeerPoll, Error>> {
        self.poll_peers()
    }

    /// The volume and its ancestors, from the view. `None` if the volume was permanently deleted.
    pub fn family(&self, id: VolumeId) -> Option<Family> {
        let known = self.services.view.read();
        let find = |id| known.volume(id, Volume::clone);
        let volumes = std::iter::successors(Some(find(id)?), |clone| find(clone.parent?.volume));
        Some(Family { volumes: volumes.collect(), unfilled: None })
    }

    pub(crate) fn is_large(&self, family: &Family) -> bool {
        let largest_map = |volume: &Volume| {
            let heads = volume.head.iter().chain(volume.snapshots.iter().map(|it| &it.head));
            heads.map(|head| head.used_bytes).max()
        };
        let bytes: u64 = family.volumes.iter().filter_map(largest_map).sum();
        bytes / u64::from(self.services.pool.block_size()) >= self.large_from_blocks
    }

    /// The census of the log after the last checkpoint alone.
    pub(crate) async fn count_log(&self, poll: &PeerPoll, family: &Family) -> Result<Count, Error> {
        let log = log_needs(&self.services, family.volume()).await?;
        let blocks = log.blocks.iter().copied().collect();
        let tally = Tally::default().with(poll, &family.volumes, &blocks).await?;
        let mut count = Count::new(poll, family.volume(), tally, &blocks);
        let log_end = LogEnd { poll, volume: family.volume(), needs: &log };
        log_end.add_to(&mut count).await?;
        log_end.add_doubt(&self.services, &mut count).await?;
        Ok(count)
    }

    /// Takes the census, and may replace `family` with a newer one. `None` if the volume is gone.
    pub fn count<'a>(
        &'a self,
        poll: &'a PeerPoll,
        family: &'a mut Family,
    ) -> BoxFuture<'a, Result<Option<Count>, Error>> {
        Box::pin(async move {
            for _ in 1..ATTEMPTS {
                match self.count_once(poll, family).await {
                    Err(Error::Table(_) | Error::Pool(_)) => _ = self.refresh(family).await?,
                    counted => return counted,
                }
            }
            self.count_once(poll, family).await
        })
    }

    /// Adds the lost ranges to a census. If blocks are lost, it reads all maps of the volume.
    pub fn findings<'a>(
        &'a self,
        poll: &'a PeerPoll,
        family: &'a Family,
        count: &'a Count,
    ) -> BoxFuture<'a, Result<Findings, Error>> {
        Box::pin(async move {
            let volume = family.volume();
            let mut census = count.census.clone();
            let log = if volume.lock.is_some() { LostLog::Unmapped } else { LostLog::Cut };
            let blocks = count.lost.len();
            let log = count.is_log_broken.then_some(log);
            if census.lost != 0 && (count.lost.is_empty() || !poll.is_complete()) {
                // Which pages of the lost blocks are readable can be determined only while all peers answer.
                let mut loss = volume.loss().cloned();
                if log.is_some() {
                    loss.get_or_insert_default().log = log;
                }
                let lost_seconds = volume.findings.as_ref().and_then(|it| it.lost_seconds.clone());
                return Ok(Findings { census, loss, lost_seconds, ..Findings::default() });
            }
            let Losses { parts, used, seconds } = self.losses(family, &count.lost).await?;
            if used.is_empty() && !has_inode(&count.lost) {
                census.remains.clear();
            }
            let loss = (log.is_some() || !parts.is_empty()).then_some(Loss {
                blocks,
                parts,
                log,
                is_acknowledged: false,
            });
            let lost_seconds = (!seconds.is_empty()).then_some(seconds);
            Ok(Findings { census, loss, lost_seconds, ..Findings::default() })
        })
    }

    async fn losses(&self, family: &Family, lost: &BlockBits) -> Result<Losses, Error> {
        if lost.is_empty() {
            return Ok(Losses::default());
        }
        // Reads take the forwardings of ancestors from the view.
        let view = &self.services.view;
        let is_known = |it: &Volume| {
            view.read().volume(it.id, Volume::content_version) == Some(it.content_version())
        };
        if !family.volumes[1..].iter().all(is_known) {
            view.catch_up().await?;
        }
        let found = Losses::find(
            &self.services,
            family.volume(),
            &family.volumes[1..],
            lost,
            &self.options,
        );
        found.await.map_err(Error::Ranges)
    }

    async fn count_once(
        &self,
        poll: &PeerPoll,
        family: &mut Family,
    ) -> Result<Option<Count>, Error> {
        let (mut needs, mut log) = self.needs(poll, family).await?;
        let tally = Tally::of(poll, &family.volumes, &needs.blocks).await?;
        let table_error = needs.error.clone();
        let mut is_cut = LogEnd { poll, volume: family.volume(), needs: &log }.is_cut().await?;
        if !tally.flawed.is_empty() || table_error.is_some() || is_cut {
            let before = family.clone();
            if !self.refresh(family).await? {
                return Ok(None);
            }
            // A fill that was cancelled meanwhile stores no more blocks, and only the peers know how far it got.
            if family.volume().is_incomplete && !before.volume().is_incomplete {
                return self.count(poll, family).await;
            }
            if before.content() != family.content() {
                (needs, log) = self.needs(poll, family).await?;
                is_cut &= before.volume().head == family.volume().head;
            }
            // A fill that has ended meanwhile may not have stored these blocks yet when the peers were asked.
            let copies = before.volume().copies(poll.placer.ring()) as usize;
            let may_be_stored =
                |awaited: &[_]| before.unfilled.is_none() && awaited.len() >= copies;
            let unfilled =
                tally.flawed.iter().filter(|(it, _)| it.is_nowhere && !may_be_stored(&it.awaited));
            let unfilled: BlockBits = unfilled
                .flat_map(|(_, all)| all.iter())
                .filter(|it| before.is_to_come(*it))
                .collect();
            needs.blocks = needs.blocks.iter().filter(|block| !unfilled.contains(*block)).collect();
        }
        let mut count = Count::new(poll, family.volume(), tally, &needs.blocks);
        let log_end = LogEnd { poll, volume: family.volume(), needs: &log };
        log_end.add_to(&mut count).await?;
        count.is_log_broken |= is_cut;
        match table_error.or(needs.error) {
            Some(_) if has_inode(&count.waiting) => count.add_gap(Gap::List, None, Vec::new()),
            Some(error) if !has_inode(&count.lost) => return Err(Error::Table(error)),
            _ => {}
        }
        log_end.add_doubt(&self.services, &mut count).await?;
        Ok(Some(count))
    }

    /// What the volume and its log need. A block of the log is counted like other blocks once it must be complete, or
    /// is known to be damaged.
    async fn needs(&self, poll: &PeerPoll, family: &Family) -> Result<(Needs, LogNeeds), Error> {
        let log = log_needs(&self.services, family.volume()).await?;
        let mut needs = Needs::read(&self.services, family.volume(), &family.volumes[1..]).await;
        let doubtful = log
            .open
            .iter()
            .filter(|(block, peers)| peers.iter().any(|it| poll.may_be_damaged(*it, **block)));
        let found = poll.ask_all(doubtful.map(|(block, _)| *block).collect()).await?;
        let sealed =
            found.into_iter().filter(|(_, parts)| parts.iter().any(|it| it.seal.is_some()));
        needs.blocks.extend(sealed.map(|(block, _)| block).chain(log.blocks.iter().copied()));
        Ok((needs, log))
    }

    /// Reads the volumes linearizably. Returns whether the first still exists.
    async fn refresh(&self, family: &mut Family) -> Result<bool, Error> {
        let ids = family.volumes.iter().map(|it| it.id).collect();
        let mut found = self.services.meta.volumes_by_id(ids).await?;
        for (at, volume) in family.volumes.iter_mut().enumerate() {
            let Some(now) = found.remove(&volume.id) else { return Ok(at > 0) };
            *volume = now;
        }
        Ok(true)
    }
}

fn has_inode(blocks: &BlockBits) -> bool {
    blocks.iter().any(|block| block.kind == BlockKind::INode)
}
