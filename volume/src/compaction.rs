//! Frees the garbage in blocks that snapshots or a closed volume need. A peer does this, without the lock or the key.
//!
//! It walks through the map of one [owner](survey::Owner), copies the pages that are in the chosen blocks in the order of the
//! volume, and commits a [forwarding](crate::forwarding). The next sweep deletes these blocks. A page that the owner lacks
//! is in no map, now or later. So it does not matter what writers and users do meanwhile.

mod choice;
mod lost;
mod mend;
mod repair;
mod survey;

use std::time::Duration;

use tokio::time::timeout;
use torus_blockstore::{Epoch, INodeIndex};
use torus_metadata_core::{
    Command, Followed, Forwarding, Outcome, Refusal, SnapshotId, Volume, VolumeFormat,
};

use self::choice::Limits;
pub use self::lost::recover_forwardings;
pub use self::repair::{Fetch, Repair};
pub use self::survey::Surveys;
use self::survey::{Finding, Owner};
use crate::block_bits::BlockBits;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::forwarding::{Forwardings, Manifest, manifest_block, marked, target};
use crate::map::{Map, SharedMap};
use crate::read::read_stored;
use crate::transfer::Packer;
use crate::{Error, Options, Services, StoredPage};

/// Reads wait for peers without end. A step gives up after this time.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// A compaction in progress.
pub struct Compactor {
    followed: Followed,
    id: INodeIndex,
    /// The last INode index that was used.
    inode: INodeIndex,
    /// The first owner, and the lineage that it was chosen in.
    keeper: SnapshotId,
    lineage: u64,
    /// The present owner, unless that is the head. Its map is read through `reader`.
    snapshot: Option<SnapshotId>,
    checkpoint: INodeIndex,
    map: SharedMap,
    reader: Cluster,
    sources: BlockBits,
    /// The first page that was not scanned yet.
    page: u64,
    packer: Packer,
    /// The most target blocks. Compressed pages may take more space in their copies than in their original frames.
    targets_max: u64,
    wall_clock: fn() -> u64,
}

/// The pages of a range that are in sources.
struct Read {
    pages: Vec<StoredPage>,
    has_compressed: bool,
    /// The page after the range.
    next: u64,
}

impl Compactor {
    /// Whether a volume can have anything to compact.
    pub fn applies_to(volume: &Volume) -> bool {
        let has_owner = !volume.snapshots.is_empty() || volume.closed_head().is_some();
        let is_whole = volume.feed.is_none()
            && !volume.is_incomplete
            && volume.snapshots.iter().all(|it| it.keeps_data());
        let is_possible = volume.compaction.lost_after.is_none()
            && volume.compaction.forwardings.len() < Forwarding::MAX;
        has_owner
            && is_whole
            && is_possible
            && volume.format > VolumeFormat::Old
            && volume.lineage > 0
            && volume.trashed.is_none()
    }

    /// Begins a compaction if there is enough garbage.
    ///
    /// # Errors
    /// [`Error::NoSpace`] if there is no room for the copies. [`Refusal::Conflict`] if the volume has changed, or older
    /// clients use a clone of it.
    pub async fn begin(
        services: &Services,
        volume: &Volume,
        options: &Options,
        surveys: &mut Surveys,
    ) -> Result<Option<Self>, Error> {
        if !Self::applies_to(volume) {
            return Ok(None);
        }
        let mut cluster = Cluster::new(services, volume, Epoch(0), options, None);
        let _followed = cluster.follow().await?;
        let peers =
            services.pool.all_peers().await.map_err(|source| Error::Peers { source })?.len() as u64;
        let block_size = services.pool.block_size();
        let space = services.pool.space(volume.id);
        let limits = Limits {
            block_size,
            blocks_min: options.aging.compacted_blocks_min,
            map_bytes: 0,
            space,
            peers,
        };
        let is_cramped = volume.cooling.cold.is_some() && limits.room() > space.for_log;
        if is_cramped || cluster.immovable_before().is_some() {
            // The copies start as young data, and must leave enough space to become cold again.
            return Err(Error::NoSpace);
        }
        if limits.is_nearly_full() {
            // Writers cannot fence the repair epoch, but it may not use the reserve. So the volume's epoch is used
            // here.
            cluster.identity.epoch = volume.epoch;
        }
        let (owner, map, sources) = match surveys.next(&cluster, volume, limits).await? {
            Finding::Garbage(owner, map, sources) => (owner, map, sources),
            Finding::TooLittleGarbage => return Ok(None),
            Finding::TooLittleSpace => return Err(Error::NoSpace),
        };
        let targets_max = limits.room() / u64::from(block_size) * 5 / 4 + 2;
        Ok(Some(Self {
            targets_max,
            ..Self::start(cluster, volume, owner, map, sources, options).await?
        }))
    }

    async fn start(
        mut cluster: Cluster,
        volume: &Volume,
        owner: Owner<'_>,
        map: SharedMap,
        sources: BlockBits,
        options: &Options,
    ) -> Result<Self, Error> {
        let Outcome::INode(id) =
            cluster.execute(Command::BeginCompaction(volume.id)).await?.outcome
        else {
            unreachable!("BeginCompaction answers with an INode index")
        };
        let followed = cluster.follow().await?;
        let now = followed.newest.borrow().1.clone();
        let reader =
            Cluster { forwardings: Forwardings::of(volume, owner.snapshot), ..cluster.clone() };
        let keeper = owner.moment.id;
        let first = target(volume.id, id, keeper, 0);
        cluster.identity.inode = first.inode;
        let targets = Map::new(volume.id, volume.block_spec.clone());
        let compactor = Self {
            followed,
            id,
            inode: id,
            keeper,
            lineage: volume.lineage,
            snapshot: owner.snapshot.map(|it| it.id),
            checkpoint: owner.head.inode,
            map,
            reader,
            sources,
            page: 0,
            packer: Packer::new(cluster, &now, targets, first.index),
            targets_max: u64::MAX,
            wall_clock: options.wall_clock,
        };
        let is_new = |it| !volume.compaction.forwardings.contains(it);
        if now.lineage != volume.lineage || now.compaction.forwardings.iter().any(is_new) {
            compactor.end(None).await?;
            return Err(Error::Refused(Refusal::Conflict));
        }
        Ok(compactor)
    }

    /// Copies a few MiB, or commits the forwarding. Returns it at the end. After an error, the compaction was given up.
    pub async fn step(&mut self) -> Result<Option<Forwarding>, Error> {
        let block = manifest_block(self.reader.identity.volume, self.id);
        match timeout(STEP_TIMEOUT, self.copy_more())
            .await
            .unwrap_or(Err(Error::NotStored { block }))
        {
            Ok(None) => Ok(None),
            Ok(Some(forwarding)) => self.end(Some(forwarding)).await.map(|()| Some(forwarding)),
            Err(error) => self.end(None).await.and(Err(error)),
        }
    }

    async fn end(&self, forwarding: Option<Forwarding>) -> Result<(), Error> {
        let volume = self.reader.identity.volume;
        self.reader
            .execute(Command::EndCompaction { volume, id: self.id, forwarding })
            .await
            .map(drop)
    }

    async fn copy_more(&mut self) -> Result<Option<Forwarding>, Error> {
        if self.followed.newest.borrow().1.compaction.running != Some(self.id) {
            // Another peer has taken the volume over.
            return Err(Error::Refused(Refusal::Conflict));
        }
        let read = loop {
            let owner = self.snapshot;
            let is_gone = |(_, it): &(_, Volume)| {
                owner.is_some_and(|id| it.snapshots.iter().all(|it| it.id != id))
            };
            let mut newest = self.followed.newest.clone();
            tokio::select! {
                biased;
                () = async { drop(newest.wait_for(is_gone).await) } => {}
                read = self.read_more() => break read?,
            }
            self.pass_on().await?;
        };
        let Some(Read { pages, has_compressed, next }) = read else {
            return self.finish().await.map(Some);
        };
        self.page = next;
        self.packer.compresses |= has_compressed;
        self.add(pages).await.map(|()| None)
    }

    async fn add(&mut self, pages: Vec<StoredPage>) -> Result<(), Error> {
        self.packer.pending.extend(pages);
        self.packer.store_pending(false).await?;
        if self.packer.compresses && self.packer.map.table.totals().own_blocks > self.targets_max {
            return Err(Error::NoSpace);
        }
        if self.packer.is_map_full() && self.inode.0 + 2 < self.id.0 + Forwarding::INODES {
            self.store_map().await?;
        }
        Ok(())
    }

    /// Stores the remaining pages, the map and the manifest.
    async fn finish(&mut self) -> Result<Forwarding, Error> {
        self.packer.store_pending(true).await?;
        self.store_map().await?;
        let volume = self.reader.identity.volume;
        let sources = std::mem::take(&mut self.sources);
        let targets = self.packer.next.0 - target(volume, self.id, self.keeper, 0).index.0;
        let manifest =
            Manifest::new(self.id, self.keeper, self.inode, targets, self.checkpoint, sources);
        self.packer
            .cluster
            .store_new(manifest_block(volume, self.id), manifest.encode().into())
            .await?;
        Ok(manifest.forwarding)
    }

    /// Reads the next pages that are in source blocks.
    async fn read_more(&self) -> Result<Option<Read>, Error> {
        let Some((runs, next)) = self.map.next_runs(self.page).await? else { return Ok(None) };
        let runs: Vec<_> = runs
            .into_iter()
            .map(|(run, _)| run)
            .filter(|it| it.block.volume == self.reader.identity.volume)
            .collect();
        let mut runs = self.reader.resolve(&runs).await?.into_owned();
        runs.retain(|run| self.sources.contains(run.block));
        let pages =
            read_stored(&self.reader, &runs, self.packer.is_encrypted, StoredRun::stored_pages)
                .await?;
        let has_compressed = runs.iter().any(StoredRun::is_compressed);
        Ok(Some(Read { pages: pages.into_iter().flatten().collect(), has_compressed, next }))
    }

    /// Switches to the next owner after the present one was deleted. It has all pages that are still needed, unless the
    /// volume was restored to the deleted snapshot.
    async fn pass_on(&mut self) -> Result<(), Error> {
        let volume = self.followed.newest.borrow().1.clone();
        let next = survey::owners(&volume).into_iter().find(|it| it.moment.id >= self.keeper);
        let next = next
            .filter(|_| volume.lineage == self.lineage)
            .ok_or(Error::Refused(Refusal::Conflict))?;
        self.map = SharedMap::open(
            self.reader.inodes(),
            volume.id,
            next.head.inode_ref(),
            self.reader.map_bytes,
        )
        .await?;
        self.checkpoint = next.head.inode;
        self.snapshot = next.snapshot.map(|it| it.id);
        self.reader.forwardings = Forwardings::of(&volume, next.snapshot);
        Ok(())
    }

    async fn store_map(&mut self) -> Result<(), Error> {
        self.inode.0 += 1;
        self.packer
            .store_map(marked(self.reader.identity.volume, self.inode), (self.wall_clock)())
            .await
            .map(drop)
    }
}
