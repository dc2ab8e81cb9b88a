//! The cluster as the client that has a volume open uses it. Operations are retried until they
//! succeed or another client has taken over the volume.

mod cold;
mod forwarded;
mod past;
mod site;
mod storing;
mod windows;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use torus_base::until_ok;
use torus_blockstore::{
    BlockIndex, BlockPool, BlockRef, Epoch, INodeIndex, INodeRef, Layout, PeerId, Placement,
    PoolError, Protection, ReplicationError, Spread,
};
use torus_metadata_core::{
    Applied, Command, Error as MetadataError, FeatureLevel, Followed, Head, MetadataService,
    Outcome, Queries, Refusal, Snapshot, View, Volume,
};

use self::past::LastCheckpoint;
pub(crate) use self::windows::WindowPlan;
use crate::checkpoint::{INodeStore, LoadError, ObjectRef, inode_block};
use crate::forwarding::Forwardings;
use crate::groups::Groups;
use crate::headers::HeaderCache;
use crate::key::VolumeKey;
use crate::log::{Identity, Witness};
use crate::map::Map;
use crate::retry::{MAX_MISSES, RETRY_DELAY};
use crate::{Error, Options, PageCache};

/// Blocks of an INode that are stored at the same time. Flushes wait behind them.
const INODE_STORES: usize = 4;

/// The services that volumes use.
#[derive(Clone)]
pub struct Services {
    pub pool: Arc<dyn BlockPool>,
    pub meta: Arc<dyn MetadataService>,
    /// Volumes that share this value can be part of one group snapshot.
    pub groups: Groups,
    /// The pool must use the same view.
    pub view: View,
}

/// The pool and the metadata service as used by one client.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) pool: Arc<dyn BlockPool>,
    pub(crate) view: View,
    pub(crate) identity: Identity,
    /// Blocks per window.
    pub(crate) window_blocks: u64,
    /// The key, if the volume is encrypted.
    pub(crate) cipher: Option<VolumeKey>,
    pub(crate) cache: PageCache,
    pub(crate) headers: HeaderCache,
    pub(crate) forwardings: Forwardings,
    /// How often a read is retried for a part of a map that no peer has.
    pub(crate) map_misses: u32,
    /// Memory for a map, in bytes.
    pub(crate) map_bytes: usize,
    pub(crate) last_checkpoint: LastCheckpoint,
}

impl Cluster {
    /// The cluster for the client that has locked `volume` with `epoch`.
    pub(crate) fn new(
        services: &Services,
        volume: &Volume,
        epoch: Epoch,
        options: &Options,
        cipher: Option<VolumeKey>,
    ) -> Self {
        let block_size = services.pool.block_size();
        Self {
            pool: Arc::clone(&services.pool),
            view: services.view.clone(),
            identity: Identity { volume: volume.id, inode: INodeIndex(0), epoch, block_size },
            window_blocks: options.window_blocks,
            cipher,
            cache: options.cache.clone(),
            headers: HeaderCache::new(options.map_bytes / 16),
            map_misses: MAX_MISSES,
            forwardings: Forwardings::of(volume, None),
            map_bytes: options.map_bytes,
            last_checkpoint: LastCheckpoint::default(),
        }
    }

    /// For a reader of one of the volume's snapshots.
    pub(crate) fn of_snapshot(
        services: &Services,
        volume: &Volume,
        snapshot: &Snapshot,
        options: &Options,
        cipher: Option<VolumeKey>,
    ) -> Self {
        let forwardings = Forwardings::of(volume, Some(snapshot));
        Self { forwardings, ..Self::new(services, volume, Epoch(0), options, cipher) }
    }

    /// How many copies each block has if enough peers answer.
    fn replicas(&self) -> usize {
        self.pool.replication(self.identity.volume) as usize
    }

    /// The fewest copies with which the volume accepts writes: two of three, one of two.
    pub(crate) fn min_replicas(&self) -> usize {
        self.replicas().div_ceil(2)
    }

    /// Stores an INode on full sets of peers, then moves the head to it. `sealed` is the last sealed block of its log.
    pub(crate) async fn store(
        &self,
        inode: INodeRef,
        stream: Bytes,
        head: Head,
        sealed: Option<Witness>,
    ) -> Result<(), Error> {
        let witness = self.store_inode(inode, stream).await?;
        let log = head.position.block;
        self.check_past(sealed.as_ref()).await?;
        self.commit_head(head).await?;
        self.last_checkpoint.set(witness, log);
        Ok(())
    }

    /// Stores an INode, and returns the witness of its first block.
    pub(crate) async fn store_inode(
        &self,
        inode: INodeRef,
        bytes: Bytes,
    ) -> Result<Witness, Error> {
        let block_size = self.pool.block_size() as usize;
        let store = |index: usize| {
            let data = bytes.slice(index * block_size..bytes.len().min((index + 1) * block_size));
            self.store_new(inode_block(inode, BlockIndex(index as u64)), data)
        };
        let stored =
            stream::iter(0..bytes.len().div_ceil(block_size)).map(store).buffered(INODE_STORES);
        let peers: Vec<_> = stored.try_collect().await?;
        let peers = peers.into_iter().next().unwrap_or_default();
        Ok(Witness { block: inode_block(inode, BlockIndex(0)), peers, offset: 0 })
    }

    /// Reads an object of a checkpoint.
    pub(crate) async fn load(self, place: ObjectRef) -> Result<Bytes, LoadError> {
        let inodes = self.inodes();
        self.until_loaded(|| inodes.object(place)).await
    }

    /// Reads what a map waits for.
    pub(crate) async fn load_map(&self, map: &mut Map) -> Result<(), LoadError> {
        loop {
            let loads = map.take_loads();
            if loads.is_empty() {
                return Ok(());
            }
            let objects =
                try_join_all(loads.iter().map(|(_, place)| self.clone().load(*place))).await?;
            for ((name, place), bytes) in loads.into_iter().zip(objects) {
                map.finish_load(name, &bytes).ok_or(LoadError::Format { inode: place.inode })?;
            }
        }
    }

    /// Retries while peers do not answer, and for a while if a block is not found, as it may be moving between two peers.
    pub(crate) async fn until_loaded<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, LoadError>
    where
        F: Future<Output = Result<T, LoadError>>,
    {
        let mut misses = 0;
        loop {
            let result = attempt().await;
            let Err(error) = &result else { return result };
            let is_unavailable = matches!(
                error,
                LoadError::Read {
                    source: PoolError::Unavailable { .. } | PoolError::NoReply { .. },
                    ..
                }
            );
            misses += u32::from(!is_unavailable);
            if misses > self.map_misses {
                return result;
            }
            tracing::warn!(volume = %self.identity.volume, %error, "cannot read a part of the map yet; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    pub(crate) fn inodes(&self) -> INodeStore {
        INodeStore { pool: Arc::clone(&self.pool) }
    }

    /// Executes a command. Retries while the metadata service is unavailable or the lock must be
    /// taken again.
    pub(crate) async fn execute(&self, command: Command) -> Result<Applied, Error> {
        loop {
            let attempt = || self.view.service().execute_until_answered(command.clone());
            match self.until_answered(attempt).await {
                // The session expired while the service was unavailable. Its keep-alive task takes
                // the lock again.
                Err(Error::Refused(Refusal::NotLocked { .. })) => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(Error::Refused(Refusal::StaleEpoch { current, .. })) => {
                    return Err(Error::TakenOver { newest: current });
                }
                answer => return answer,
            }
        }
    }

    /// Records that the log ends early. A census cannot detect this loss once the recovery has committed its head.
    pub(crate) async fn report_cut_log(&self) -> Result<(), Error> {
        if self.until_answered(|| self.view.service().level()).await? < FeatureLevel::STATES {
            return Ok(());
        }
        self.execute(Command::ReportCutLog(self.identity.volume, self.identity.epoch))
            .await
            .map(drop)
    }

    /// Deletes blocks on all peers and returns those that failed. All peers are asked even if only
    /// one has a block, as a copy may be on its way to another.
    pub(crate) async fn free(&self, blocks: Vec<BlockRef>) -> Result<Vec<PeerId>, Error> {
        let peers = self.until_ok("cannot delete blocks yet", || self.pool.all_peers()).await;
        failed_peers(self.pool.delete(peers, blocks, self.identity.epoch).await)
    }

    /// Reserves INode indexes for generations and checkpoints.
    pub(crate) async fn reserve_inodes(self, count: u64) -> Result<Vec<INodeIndex>, Error> {
        let Identity { volume, epoch, .. } = self.identity;
        match self.execute(Command::ReserveINodes { volume, epoch, count }).await?.outcome {
            Outcome::INode(first) => Ok((first.0..first.0 + count).map(INodeIndex).collect()),
            other => unreachable!("ReserveINodes answered {other:?}"),
        }
    }

    pub(crate) async fn commit_head(&self, head: Head) -> Result<(), Error> {
        let volume = self.identity.volume;
        self.execute(Command::CommitHead { volume, head }).await.map(drop)
    }

    /// Reads the volume's current metadata, and follows it.
    pub(crate) async fn follow(&self) -> Result<Followed, Error> {
        self.until_answered(|| self.view.follow(self.identity.volume)).await
    }

    /// The placement of a complete `block`, or of a new window if there is none. It excludes the peers in `avoid`.
    async fn place(&self, block: Option<BlockRef>, avoid: &BTreeSet<PeerId>) -> Placement {
        let current = || match block {
            Some(block) => self.pool.placement_of(block),
            None => self.pool.current_placement(self.identity.volume),
        };
        let mut placement = self.until_ok("no peers to write to", current).await;
        placement.excluded.extend(avoid.iter().copied());
        placement.excluded.sort_unstable();
        placement.excluded.dedup();
        placement
    }

    /// Whether copies on these peers are enough for an acknowledged write. `false` if that is not known.
    pub(crate) async fn are_enough(&self, peers: &[PeerId]) -> bool {
        let Ok(mut excluded) = self.pool.all_peers().await else { return false };
        excluded.retain(|peer| !peers.contains(peer));
        let protection = self.pool.protection(self.identity.volume, self.anywhere(excluded)).await;
        protection.is_ok_and(|protection| protection.is_enough)
    }

    /// How many peers should have a complete block.
    pub(crate) async fn places(&self, block: BlockRef) -> usize {
        let places = self.pool.peers_of(block, self.anywhere(Vec::new())).await;
        places.map_or(self.replicas(), |peers| peers.len())
    }

    /// The volume's present number of copies, on the peers of any class that are not `excluded`.
    fn anywhere(&self, excluded: Vec<PeerId>) -> Placement {
        let copies = Some(self.pool.replication(self.identity.volume)).filter(|copies| *copies > 0);
        Placement { ring: self.pool.ring(), excluded, layout: copies.map(Layout::anywhere) }
    }

    /// The peers of each of `blocks`, and their protection; `None` if the protection is insufficient now.
    async fn enough_peers_of(
        &self,
        blocks: &[BlockRef],
        placement: &Placement,
    ) -> Option<(Vec<Vec<PeerId>>, Protection)> {
        let placed = async {
            let protection = self.pool.protection(self.identity.volume, placement.clone()).await?;
            let mut peers = Vec::new();
            for &block in blocks {
                peers.push(self.pool.peers_of(block, placement.clone()).await?);
            }
            Ok::<_, PoolError>((peers, protection))
        };
        match placed.await {
            Ok((peers, protection)) if protection.is_enough => return Some((peers, protection)),
            Ok((_, Protection { spread: Spread { hosts, copies: peers, .. }, .. })) => {
                let needed = self.min_replicas();
                tracing::warn!(
                    peers,
                    hosts,
                    needed,
                    "too few peers or hosts answer to write; retrying"
                );
            }
            Err(error) => tracing::warn!(%error, "no peers to write to; retrying"),
        }
        None
    }

    async fn until_ok<T, F>(&self, problem: &str, attempt: impl FnMut() -> F) -> T
    where
        F: Future<Output = Result<T, PoolError>>,
    {
        let warn =
            |error| tracing::warn!(volume = %self.identity.volume, %error, "{problem}; retrying");
        until_ok(RETRY_DELAY, attempt, warn).await
    }

    /// Retries a call while the metadata service is unavailable.
    async fn until_answered<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, MetadataError>>,
    {
        let volume = self.identity.volume;
        loop {
            match attempt().await {
                Ok(answer) => return Ok(answer),
                Err(MetadataError::Refused(refusal)) => return Err(Error::Refused(refusal)),
                Err(MetadataError::Forbidden { why }) => return Err(Error::Forbidden { why }),
                Err(error) => tracing::warn!(%volume, %error, "waiting for the metadata service"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// The peers that failed an operation. An error if another client has taken over the volume.
fn failed_peers(result: Result<(), ReplicationError>) -> Result<Vec<PeerId>, Error> {
    match result {
        Ok(()) => Ok(Vec::new()),
        Err(ReplicationError::Lost { failed }) => Ok(failed),
        Err(ReplicationError::Fenced { newest }) => Err(Error::TakenOver { newest }),
    }
}
