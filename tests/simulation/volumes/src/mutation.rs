//! Injected bugs, which show what kinds of bugs the simulation finds.
//!
//! They are injected at the boundaries of the simulation (disk, peers, metadata, pool), without
//! changes in the product. Only some are inside the volume, behind its feature `planted`. The
//! comment of each begins with its name, because the documentation lists them by that.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};

use torus_blockstore::{
    Append, BlockRef, BlockState, DirLock, Disk, DiskFile, Epoch, FenceTable, Mapping, VolumeId,
};
use torus_distributor::{Request, StoreService};
use torus_metadata::Command;
use torus_simulation::PlantedBug;

use super::Context;
use super::node::lock;
use super::swarm::Swarm;

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutation {
    /// M1: a peer answers a sync before the disk has finished it.
    EarlyAnswer,
    /// M2: a flush waits for only one peer.
    OneReplica,
    /// M3: a write with FUA is acknowledged before it is durable.
    FuaIgnored,
    /// M4: peers accept requests with a stale epoch.
    StaleEpoch,
    /// M5: only the writer checks its lease; the metadata accepts stale epochs.
    LeaseAtTheWriterOnly,
    /// M6: a read does not check the CRC of its pages.
    CrcUnchecked,
    /// M7: a record is not checked against the block and offset where it was read.
    IdentityUnchecked,
    /// M8: a misplaced copy is deleted before the new copy is durable.
    EarlyDrop,
    /// M9: recovery uses copies that may lack flushed data.
    AnyCopy,
    /// M12: blocks are deleted before the head that no longer needs them is durable.
    HeadNotDurable,
    /// M13: a failed sync is repeated, and success of the repetition is trusted.
    FailedSyncRetried,
    /// M16: recovery takes the end of a damaged copy for the end of the log.
    DamagedEnd,
    /// M17: the journal forgets writes that may not have reached the peers yet.
    EarlyRelease,
    /// M18: a node is removed before its blocks have moved.
    EarlyRemoval,
    /// M19: a peer says that it has copies that it has dropped, so they are counted.
    DroppedCopyCounted,
    /// M20: a page of the cache is used although the kernel has taken its memory back.
    CacheUnchecked,
    /// M21: a page of the cache is used although it is another version.
    CacheOutdated,
    /// M23: an idle writer does not use peers that have returned.
    ReturnIgnored,
    /// M26: enough peers answer a flush, whatever their hosts.
    PeersAreEnough,
    /// M27: a writer that has all copies does not use a peer that has returned.
    SpareIgnored,
    /// M29: sweeps and compactions take a snapshot after a restore for a descendant of the one before.
    RestoreIgnored,
    /// M30: a writer deletes a target that only a forwarding still needs.
    TargetDeleted,
    /// M31: readers do not follow forwardings.
    ForwardingIgnored,
    /// M32: an older patch hides a newer one.
    PatchesReversed,
    /// M33: a range is put in order although it was overwritten meanwhile.
    ReorderedUnchecked,
    /// M34: a sweep deletes the forwardings that restored metadata lacks.
    LostForwardingSwept,
    /// M35: a frame is copied although some of its pages were overwritten after it was made.
    StaleFrameCopied,
    /// M36: compressed pages count as whole ones, so their blocks never seem to have garbage.
    CompressionUncounted,
    /// M37: the mark of cold data passes the head.
    MarkAhead,
    /// M38: a cold place drops a block that looks young to it.
    ColdPlaceDrops,
    /// M39: the layout of a volume changes under the same version of the ring.
    LayoutWithoutRing,
    /// M40: recovery ignores the layout that a window has recorded.
    WindowLayoutIgnored,
    /// M41: copies are released although the pieces were not verified on disk.
    PiecesUnverified,
    /// M42: the pieces of a block that looks young are turned into copies.
    YoungPiecesDropped,
    /// M43: pieces are placed without regard to hosts.
    PiecesIgnoreHosts,
    /// M44: readers look for pieces only where the metadata says.
    PiecesHidden,
    /// M45: the deletion of a block leaves its pieces.
    PiecesUndeleted,
    /// M46: a peer releases parts under another version of the ring than the sender.
    ReleaseInAnyRing,
    /// M60: recovery lets a peer that has gone back in time say where the log ends.
    PastTrusted,
    /// M61: a volume follows its client under the same version of the ring.
    HomeWithoutRing,
    /// M62: a window does not record the home.
    WindowWithoutHome,
    /// M63: a block of the log that a history keeps is deleted when its last page is overwritten.
    KeptBlockFreed,
    /// M64: blocks of that log are compacted.
    KeptBlockCompacted,
    /// M65: a recovery writes the end of the log again without its times.
    TailWithoutTimes,
    /// M66: recovery does not learn how much of a copy was synced.
    SyncedLengthUnknown,
    /// M67: recovery learns that nothing of a copy was synced.
    NothingSynced,
}

impl Mutation {
    /// The bug inside the metadata, if it is one.
    #[cfg(feature = "planted")]
    pub(crate) fn in_metadata(self) -> Option<torus_metadata::InjectedBug> {
        match self {
            Self::YoungPiecesDropped => Some(torus_metadata::InjectedBug::YoungPiecesDropped),
            Self::PiecesIgnoreHosts => Some(torus_metadata::InjectedBug::PiecesIgnoreHosts),
            Self::HomeWithoutRing => Some(torus_metadata::InjectedBug::HomeWithoutRing),
            Self::WindowWithoutHome => Some(torus_metadata::InjectedBug::WindowWithoutHome),
            Self::MarkAhead => Some(torus_metadata::InjectedBug::MarkAhead),
            Self::ColdPlaceDrops => Some(torus_metadata::InjectedBug::ColdPlaceDrops),
            Self::LayoutWithoutRing => Some(torus_metadata::InjectedBug::LayoutWithoutRing),
            _ => None,
        }
    }

    /// The bug inside the volume, if it is one.
    #[cfg(feature = "planted")]
    pub(crate) fn in_volume(self) -> Option<torus_volume::InjectedBug> {
        match self {
            Self::CrcUnchecked => Some(torus_volume::InjectedBug::PageCrc),
            Self::IdentityUnchecked => Some(torus_volume::InjectedBug::RecordIdentity),
            Self::DamagedEnd => Some(torus_volume::InjectedBug::LogEnd),
            Self::EarlyRelease => Some(torus_volume::InjectedBug::JournalRelease),
            Self::CacheUnchecked => Some(torus_volume::InjectedBug::CachedPage),
            Self::CacheOutdated => Some(torus_volume::InjectedBug::CachedVersion),
            Self::ReturnIgnored => Some(torus_volume::InjectedBug::ReturnedPeer),
            Self::SpareIgnored => Some(torus_volume::InjectedBug::SparePeer),
            Self::RestoreIgnored => Some(torus_volume::InjectedBug::Lineage),
            Self::TargetDeleted => Some(torus_volume::InjectedBug::ForwardingTarget),
            Self::ForwardingIgnored => Some(torus_volume::InjectedBug::Forwarded),
            Self::PatchesReversed => Some(torus_volume::InjectedBug::Patches),
            Self::ReorderedUnchecked => Some(torus_volume::InjectedBug::Reordered),
            Self::LostForwardingSwept => Some(torus_volume::InjectedBug::LostForwarding),
            Self::StaleFrameCopied => Some(torus_volume::InjectedBug::StaleFrame),
            Self::CompressionUncounted => Some(torus_volume::InjectedBug::SavedBytes),
            Self::PastTrusted => Some(torus_volume::InjectedBug::WentBack),
            Self::KeptBlockFreed => Some(torus_volume::InjectedBug::KeptBlock),
            Self::KeptBlockCompacted => Some(torus_volume::InjectedBug::KeptOwner),
            Self::TailWithoutTimes => Some(torus_volume::InjectedBug::TailTimes),
            _ => None,
        }
    }
}

impl PlantedBug for Mutation {
    const ALL: &[Self] = &[
        Self::EarlyAnswer,
        Self::OneReplica,
        Self::FuaIgnored,
        Self::StaleEpoch,
        Self::LeaseAtTheWriterOnly,
        Self::CrcUnchecked,
        Self::IdentityUnchecked,
        Self::EarlyDrop,
        Self::AnyCopy,
        Self::HeadNotDurable,
        Self::FailedSyncRetried,
        Self::DamagedEnd,
        Self::EarlyRelease,
        Self::EarlyRemoval,
        Self::DroppedCopyCounted,
        Self::CacheUnchecked,
        Self::CacheOutdated,
        Self::ReturnIgnored,
        Self::PeersAreEnough,
        Self::SpareIgnored,
        Self::RestoreIgnored,
        Self::TargetDeleted,
        Self::ForwardingIgnored,
        Self::PatchesReversed,
        Self::ReorderedUnchecked,
        Self::LostForwardingSwept,
        Self::StaleFrameCopied,
        Self::CompressionUncounted,
        Self::MarkAhead,
        Self::ColdPlaceDrops,
        Self::LayoutWithoutRing,
        Self::WindowLayoutIgnored,
        Self::PiecesUnverified,
        Self::YoungPiecesDropped,
        Self::PiecesIgnoreHosts,
        Self::PiecesHidden,
        Self::PiecesUndeleted,
        Self::ReleaseInAnyRing,
        Self::PastTrusted,
        Self::HomeWithoutRing,
        Self::WindowWithoutHome,
        Self::KeptBlockFreed,
        Self::KeptBlockCompacted,
        Self::TailWithoutTimes,
        Self::SyncedLengthUnknown,
        Self::NothingSynced,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::EarlyAnswer => "M1",
            Self::OneReplica => "M2",
            Self::FuaIgnored => "M3",
            Self::StaleEpoch => "M4",
            Self::LeaseAtTheWriterOnly => "M5",
            Self::CrcUnchecked => "M6",
            Self::IdentityUnchecked => "M7",
            Self::EarlyDrop => "M8",
            Self::AnyCopy => "M9",
            Self::HeadNotDurable => "M12",
            Self::FailedSyncRetried => "M13",
            Self::DamagedEnd => "M16",
            Self::EarlyRelease => "M17",
            Self::EarlyRemoval => "M18",
            Self::DroppedCopyCounted => "M19",
            Self::CacheUnchecked => "M20",
            Self::CacheOutdated => "M21",
            Self::ReturnIgnored => "M23",
            Self::PeersAreEnough => "M26",
            Self::SpareIgnored => "M27",
            Self::RestoreIgnored => "M29",
            Self::TargetDeleted => "M30",
            Self::ForwardingIgnored => "M31",
            Self::PatchesReversed => "M32",
            Self::ReorderedUnchecked => "M33",
            Self::LostForwardingSwept => "M34",
            Self::StaleFrameCopied => "M35",
            Self::CompressionUncounted => "M36",
            Self::MarkAhead => "M37",
            Self::ColdPlaceDrops => "M38",
            Self::LayoutWithoutRing => "M39",
            Self::WindowLayoutIgnored => "M40",
            Self::PiecesUnverified => "M41",
            Self::YoungPiecesDropped => "M42",
            Self::PiecesIgnoreHosts => "M43",
            Self::PiecesHidden => "M44",
            Self::PiecesUndeleted => "M45",
            Self::ReleaseInAnyRing => "M46",
            Self::PastTrusted => "M60",
            Self::HomeWithoutRing => "M61",
            Self::WindowWithoutHome => "M62",
            Self::KeptBlockFreed => "M63",
            Self::KeptBlockCompacted => "M64",
            Self::TailWithoutTimes => "M65",
            Self::SyncedLengthUnknown => "M66",
            Self::NothingSynced => "M67",
        }
    }

    fn is_available(self) -> bool {
        let is_in_product = matches!(
            self,
            Self::CrcUnchecked
                | Self::IdentityUnchecked
                | Self::DamagedEnd
                | Self::EarlyRelease
                | Self::CacheUnchecked
                | Self::CacheOutdated
                | Self::ReturnIgnored
                | Self::SpareIgnored
                | Self::RestoreIgnored
                | Self::TargetDeleted
                | Self::ForwardingIgnored
                | Self::PatchesReversed
                | Self::ReorderedUnchecked
                | Self::LostForwardingSwept
                | Self::StaleFrameCopied
                | Self::CompressionUncounted
                | Self::MarkAhead
                | Self::ColdPlaceDrops
                | Self::LayoutWithoutRing
                | Self::YoungPiecesDropped
                | Self::PiecesIgnoreHosts
                | Self::PastTrusted
                | Self::HomeWithoutRing
                | Self::WindowWithoutHome
                | Self::KeptBlockFreed
                | Self::KeptBlockCompacted
                | Self::TailWithoutTimes
        );
        !is_in_product || cfg!(feature = "planted")
    }

    fn can_show_in(self, seed: u64) -> bool {
        let swarm = Swarm::draw(seed);
        match self {
            Self::IdentityUnchecked => swarm.loses_writes(),
            Self::FailedSyncRetried => swarm.failed_syncs,
            Self::EarlyRemoval => swarm.removals,
            Self::RestoreIgnored => swarm.snapshots,
            Self::MarkAhead
            | Self::ColdPlaceDrops
            | Self::LayoutWithoutRing
            | Self::WindowLayoutIgnored => swarm.layout.has_classes(),
            Self::PiecesUnverified
            | Self::YoungPiecesDropped
            | Self::PiecesIgnoreHosts
            | Self::PiecesHidden
            | Self::PiecesUndeleted
            | Self::ReleaseInAnyRing => swarm.codes,
            Self::PastTrusted => swarm.pasts,
            Self::HomeWithoutRing | Self::WindowWithoutHome => swarm.homes,
            Self::KeptBlockFreed | Self::KeptBlockCompacted | Self::TailWithoutTimes => {
                swarm.histories.is_some()
            }
            _ => true,
        }
    }
}

impl Context {
    /// Changes a request to a peer according to the injected bug.
    pub(crate) fn apply_mutation(
        &self,
        store_service: &StoreService,
        fences: &FenceTable,
        mut request: Request,
    ) -> Request {
        if self.planted(Mutation::StaleEpoch) {
            return with_newest_epoch(fences, request);
        }
        match (&mut request, self.mutation) {
            (Request::State(query), Some(Mutation::EarlyDrop)) => query.verify = false,
            (Request::State(query), Some(Mutation::PiecesUnverified)) => {
                query.verify &= query.blocks.iter().all(|name| name.piece().is_none())
            }
            (Request::Delete { blocks, .. }, Some(Mutation::PiecesUndeleted)) => {
                blocks.retain(|block| {
                    block.parts().skip(1).all(|name| store_service.store().state(name).is_none())
                })
            }
            (Request::Release { ring, .. }, Some(Mutation::ReleaseInAnyRing)) => {
                *ring = store_service.ring()
            }
            _ => {}
        }
        request
    }

    /// Whether a peer answers a request before its sync.
    pub(crate) fn answers_early(&self, request: &Request) -> bool {
        match request {
            Request::Put { epoch, .. } if *epoch == Epoch(0) => {
                self.planted(Mutation::EarlyDrop) || self.planted(Mutation::EarlyAnswer)
            }
            _ => self.planted(Mutation::EarlyAnswer),
        }
    }
}

/// Sealed copies that a peer has or had.
#[derive(Default)]
pub(crate) struct FormerCopies(Mutex<BTreeMap<BlockRef, BlockState>>);

impl FormerCopies {
    /// Adds the copies that the peer once had to its answer to a query for `blocks`.
    pub(crate) fn pretend(&self, blocks: &[BlockRef], states: &mut [Option<BlockState>]) {
        let mut former = lock(&self.0);
        for (block, state) in blocks.iter().zip(states) {
            match state {
                None => *state = former.get(block).copied(),
                Some(copy @ BlockState::Sealed(_)) => drop(former.insert(*block, *copy)),
                Some(_) => {}
            }
        }
    }
}

/// The request with its epoch raised to the newest one.
fn with_newest_epoch(fences: &FenceTable, request: Request) -> Request {
    let newest = |volume: VolumeId, epoch: Epoch| match epoch {
        Epoch(0) => epoch,
        epoch => epoch.max(fences.newest(volume)),
    };
    match request {
        Request::Append(append) => {
            Request::Append(Append { epoch: newest(append.block.volume, append.epoch), ..append })
        }
        Request::Relay(mut relay) => {
            relay.append.epoch = newest(relay.append.block.volume, relay.append.epoch);
            Request::Relay(relay)
        }
        Request::Seal { block, epoch, seal } => {
            Request::Seal { block, epoch: newest(block.volume, epoch), seal }
        }
        Request::Put { block, epoch, data } => {
            Request::Put { block, epoch: newest(block.volume, epoch), data }
        }
        other => other,
    }
}

/// A writer's command with another epoch.
pub(crate) fn with_epoch(command: Command, epoch: Epoch) -> Option<Command> {
    match command {
        Command::ReserveINodes { volume, count, .. } => {
            Some(Command::ReserveINodes { volume, epoch, count })
        }
        Command::CommitWindow { volume, mut window } => {
            window.epoch = epoch;
            Some(Command::CommitWindow { volume, window })
        }
        Command::CommitHead { volume, mut head } => {
            head.epoch = epoch;
            Some(Command::CommitHead { volume, head })
        }
        _ => None,
    }
}

/// A disk that retries failed syncs.
pub(crate) struct RetryingDisk(pub(crate) Arc<dyn Disk>);

struct RetryingFile(Box<dyn DiskFile>);

struct RetryingMapping(Box<dyn Mapping>);

impl Disk for RetryingDisk {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir(path)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(RetryingFile(self.0.create(path)?)))
    }
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(RetryingFile(self.0.open(path)?)))
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(path)
    }
    fn lock_dir(&self, path: &Path) -> io::Result<DirLock> {
        self.0.lock_dir(path)
    }
    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.0.free_space(path)
    }
}

impl DiskFile for RetryingFile {
    fn length(&self) -> io::Result<u64> {
        self.0.length()
    }
    fn is_linked(&self) -> io::Result<bool> {
        self.0.is_linked()
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, buffer)
    }
    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<bool> {
        self.0.read_cached_at(offset, buffer)
    }
    fn read_from_disk(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_from_disk(offset, buffer)
    }
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, data)
    }
    fn sync(&self) -> io::Result<()> {
        self.0.sync().or_else(|_| self.0.sync())
    }
    fn allocate(&self, length: u64) -> io::Result<()> {
        self.0.allocate(length)
    }
    fn evict(&self, range: Range<u64>) -> io::Result<()> {
        self.0.evict(range)
    }
    fn map(&self, length: u64) -> io::Result<Box<dyn Mapping>> {
        Ok(Box::new(RetryingMapping(self.0.map(length)?)))
    }
}

impl Mapping for RetryingMapping {
    fn load(&self, offset: u64, buffer: &mut [u8]) {
        self.0.load(offset, buffer);
    }
    fn store(&mut self, offset: u64, bytes: &[u8]) {
        self.0.store(offset, bytes);
    }
    fn flush(&mut self, range: Range<u64>) -> io::Result<()> {
        self.0.flush(range.clone()).or_else(|_| self.0.flush(range))
    }
}
