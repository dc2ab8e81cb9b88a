//! A volume and its parts, as the metadata service stores them.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use torus_blockstore::{
    BlockIndex, BlockRef, BlockSpec, Epoch, INodeIndex, Layout, PeerId, Placement, VolumeId,
};
use torus_dial::Name;
use uuid::Uuid;

use super::{
    Census, Classes, Compaction, Cooling, FeatureLevel, Feed, Findings, Head, History, Hold, Home,
    Limits, LogPosition, Loss, LostClient, Parent, Revision, Ring, RingVersion, SessionId,
    Snapshot, SnapshotId, SnapshotOwner, VolumeFormat, WriterAnswer, WriterId, WriterRequest,
    WriterSite,
};

/// A block volume.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Volume {
    #[n(0)]
    pub id: VolumeId,
    #[n(1)]
    pub name: String,
    /// Bytes that a client sees.
    #[n(2)]
    pub size: u64,
    #[n(3)]
    pub block_spec: BlockSpec,
    /// The last INode index that was reserved.
    #[n(4)]
    pub inode_index: INodeIndex,
    /// The newest checkpoint; `None` before the first.
    #[n(5)]
    pub head: Option<Head>,
    /// The parts of the log that the head does not cover, oldest first.
    #[n(6)]
    pub windows: Vec<Window>,
    /// The newest epoch.
    #[n(7)]
    pub epoch: Epoch,
    #[n(8)]
    pub lock: Option<Lock>,
    /// The last snapshot ID that was assigned.
    #[n(9)]
    pub last_snapshot_id: SnapshotId,
    /// Oldest first; names are unique within the volume.
    #[n(10)]
    pub snapshots: Vec<Snapshot>,
    /// The snapshot that a clone was made from. Set as long as the clone's head or one of its
    /// snapshots may refer to blocks of the parent.
    #[n(11)]
    pub parent: Option<Parent>,
    /// Open requests to its writer, oldest first.
    #[n(13)]
    pub requests: Vec<WriterRequest>,
    /// Results of the last requests, oldest first.
    #[n(14)]
    pub answers: Vec<WriterAnswer>,
    /// Whether the peers store no unneeded blocks of the volume. The writer sets it when it closes
    /// the volume. A new window clears it, and so does a checkpoint that is no longer needed after a
    /// restore or the deletion of its snapshot.
    #[n(15)]
    pub is_clean: bool,
    /// The last writer, if it can continue after a restart.
    #[n(16)]
    pub writer: Option<WriterId>,
    /// The key of an encrypted volume. Clones have the key of their parent.
    #[n(17)]
    pub key: Option<ProtectedKey>,
    /// Set while it is deleted, but can be brought back.
    #[n(18)]
    pub trashed: Option<Trashed>,
    #[n(19)]
    #[cbor(default)]
    pub limits: Limits,
    #[n(20)]
    #[cbor(default)]
    pub labels: BTreeMap<String, String>,
    #[n(21)]
    pub feed: Option<Feed>,
    /// It may have pages that were encrypted for another volume, which clients before level 7 cannot read.
    #[n(22)]
    #[cbor(default)]
    pub has_copied_pages: bool,
    #[n(23)]
    pub retired: Option<Retired>,
    #[n(24)]
    pub tenancy: Option<Tenancy>,
    /// The mirror that it belongs to. It cannot be deleted while it does.
    #[n(25)]
    pub mirror: Option<String>,
    /// The owners of snapshots that are about to be taken, with their names; oldest first.
    #[n(26)]
    #[cbor(default)]
    pub claims: Vec<(String, SnapshotOwner)>,
    /// The sessions and owners of the clients that share the volume, including those that do not hold the lock now.
    #[n(27)]
    #[cbor(default)]
    pub sharers: BTreeMap<SessionId, String>,
    /// The first epoch with a [`writer`](Self::writer) after a restore, an eviction or a writer without a journal. A client
    /// that has handed the volume over before cannot continue.
    #[n(28)]
    pub continuous_since: Option<Epoch>,
    /// Its restore or import was cancelled, so some of its pages may not be stored.
    #[n(29)]
    #[cbor(default)]
    pub is_incomplete: bool,
    #[n(30)]
    #[cbor(default)]
    pub format: VolumeFormat,
    /// Grows when the head is restored to any snapshot but the newest. Of two maps with the same lineage, the later one
    /// has no old page that the earlier one lacks. 0 (unknown) until a client of level 9 opens the volume.
    #[n(31)]
    #[cbor(default)]
    pub lineage: u64,
    #[n(32)]
    #[cbor(default)]
    pub compaction: Compaction,
    /// Deleted snapshots whose blocks are not swept yet. If not empty, the volume is otherwise [clean](Self::is_clean).
    #[n(33)]
    #[cbor(default)]
    pub unswept: BTreeSet<SnapshotId>,
    /// The space that deleting all snapshots would free, as a peer last counted it. Recorded only if counting is slow.
    #[n(34)]
    pub snapshot_bytes: Option<u64>,
    /// Whether new data should be compressed. [`compresses`](Self::compresses) says whether it is.
    #[n(35)]
    #[cbor(default)]
    pub is_compressed: bool,
    #[n(36)]
    #[cbor(default)]
    pub classes: Classes,
    #[n(37)]
    #[cbor(default)]
    pub cooling: Cooling,
    /// The block spec that it was created with, if its number of copies has been changed since.
    #[n(38)]
    pub original_spec: Option<BlockSpec>,
    /// `None` until the first census.
    #[n(39)]
    pub findings: Option<Box<Findings>>,
    #[n(40)]
    pub home: Option<Box<Home>>,
    /// Where the last writer runs. `None` if that writer may be from before level 10.
    #[n(41)]
    pub writer_site: Option<WriterSite>,
    #[n(42)]
    pub history: Option<Box<History>>,
    /// Set until a client opens the volume again, or an operator acknowledges it.
    #[n(43)]
    pub lost_client: Option<Box<LostClient>>,
    /// The feature level of the last writer's program. `None` if that or the cluster was from before level 11.
    #[n(44)]
    pub writer_level: Option<FeatureLevel>,
    /// `None` while there are none.
    #[n(45)]
    pub holds: Option<Vec<Hold>>,
}

/// A deleted volume that others still need. It is renamed, and goes to the trash after them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Retired {
    /// The name that it had.
    #[n(0)]
    pub name: String,
    /// Milliseconds since 1970. Only informative.
    #[n(1)]
    pub at_ms: u64,
    /// The volume also remains until these snapshots are deleted.
    #[n(2)]
    pub kept: BTreeSet<SnapshotId>,
}

/// The ownership of a volume by the [controllers](torus_dial::Duty) with this name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Tenancy {
    #[n(0)]
    pub controller: Name,
    /// A secret that a node exchanges for credentials to the volume. Clients other than the controller see zeroes.
    #[cbor(n(1), with = "torus_blockstore::uuid_bytes")]
    pub ticket: Uuid,
}

/// The state of a deleted volume in the trash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Trashed {
    /// When it was deleted, in milliseconds since 1970. Only informative.
    #[n(0)]
    pub at_ms: u64,
    /// Orders the deletions.
    #[n(1)]
    pub revision: Revision,
    /// The time until it is purged. Watches do not report changes of it.
    #[n(2)]
    pub left_ms: u64,
}

impl Volume {
    /// The label that says which file system a node has made. Every writer of the volume may set it.
    pub const FORMATTED: &str = "formatted";
    /// The label that says which file system a node has begun to make. Every writer may set it too.
    pub const FORMATTING: &str = "formatting";
    /// The label by which a node of Kubernetes asks others to leave the volume to it while its driver is replaced.
    pub const KEPT_FOR: &str = "kept-for";
    /// The label that names a node whose pods can no longer use the volume.
    pub const LOST_ON: &str = "lost-on";

    /// Whether it has a label, which is written as `KEY` or `KEY=VALUE`. `KEY=` means that it lacks it.
    pub fn has_label(&self, label: &str) -> bool {
        match label.split_once('=') {
            Some((key, value)) => self.labels.get(key.trim()).map_or("", |it| it) == value.trim(),
            None => self.labels.contains_key(label.trim()),
        }
    }

    /// A volume without data.
    pub fn new(id: VolumeId, name: String, size: u64, block_spec: BlockSpec) -> Self {
        Self {
            id,
            name,
            size,
            block_spec,
            inode_index: INodeIndex(0),
            head: None,
            windows: Vec::new(),
            epoch: Epoch(0),
            lock: None,
            last_snapshot_id: SnapshotId(0),
            snapshots: Vec::new(),
            parent: None,
            requests: Vec::new(),
            answers: Vec::new(),
            is_clean: true,
            writer: None,
            key: None,
            trashed: None,
            limits: Limits::default(),
            labels: BTreeMap::new(),
            feed: None,
            has_copied_pages: false,
            retired: None,
            tenancy: None,
            mirror: None,
            claims: Vec::new(),
            sharers: BTreeMap::new(),
            continuous_since: None,
            is_incomplete: false,
            format: VolumeFormat::Old,
            lineage: 0,
            compaction: Compaction::default(),
            unswept: BTreeSet::new(),
            snapshot_bytes: None,
            is_compressed: false,
            classes: Classes::default(),
            cooling: Cooling::default(),
            original_spec: None,
            findings: None,
            home: None,
            writer_site: None,
            history: None,
            lost_client: None,
            writer_level: None,
            holds: None,
        }
    }

    pub fn census(&self) -> Option<&Census> {
        self.findings.as_ref().map(|findings| &findings.census)
    }

    pub fn loss(&self) -> Option<&Loss> {
        self.findings.as_ref()?.loss.as_ref()
    }

    /// The end of the last window of the log that follows the head.
    pub fn end_of_windows(&self) -> Option<LogPosition> {
        let inode = self.head.as_ref()?.position.inode;
        let last = self.windows.iter().rfind(|window| window.inode == inode)?;
        Some(LogPosition { inode, block: BlockIndex(last.first.0 + last.count), offset: 0 })
    }

    /// Whether a census has found that a recovery of the present log would wait, and that a cut would end that.
    pub fn is_end_in_doubt(&self) -> bool {
        let doubted = self.census().and_then(|census| census.end_in_doubt);
        doubted.is_some() && doubted == self.end_of_windows()
    }

    /// Whether an operator has accepted that the log may end too early in this block.
    pub fn may_cut_log_in(&self, block: &BlockRef) -> bool {
        let end = self.findings.as_ref().and_then(|findings| findings.cut_before);
        end.is_some_and(|end| end.inode == block.inode && block.index < end.block)
    }

    /// The program that has the lock, or else one that shares the volume.
    pub fn user(&self) -> Option<&str> {
        self.lock
            .as_ref()
            .map(|lock| &lock.owner)
            .or(self.sharers.values().next())
            .map(String::as_str)
    }

    /// The sessions that have the volume or one of its snapshots open.
    pub fn sessions(&self) -> impl Iterator<Item = &SessionId> {
        let readers = self.snapshots.iter().flat_map(|snapshot| &snapshot.readers);
        let readers = readers.chain(self.holds().iter().filter_map(Hold::reader));
        self.lock.iter().map(|lock| &lock.session).chain(self.sharers.keys()).chain(readers)
    }

    /// The snapshots that these volumes were cloned from.
    pub fn parents_of<'a>(
        clones: impl IntoIterator<Item = &'a Self>,
    ) -> BTreeSet<(VolumeId, SnapshotId)> {
        clones.into_iter().filter_map(|it| it.parent).map(|it| (it.volume, it.snapshot)).collect()
    }

    /// Whether only peers can write it now.
    pub fn is_fed_only(&self) -> bool {
        matches!(self.feed, Some(Feed::Preparing | Feed::Standby | Feed::Replaying(_)))
    }

    /// Whether writing the volume requires a client of at least level 7.
    pub fn needs_new_client(&self) -> bool {
        self.feed.is_some() || self.has_copied_pages
    }

    /// Whether new data is compressed. This requires the new format, which excludes clients that could not read it.
    pub fn compresses(&self) -> bool {
        self.is_compressed && self.format == VolumeFormat::New && self.key.is_none()
    }

    /// The head, if it has all data: the volume has no writer and no log to recover.
    pub fn closed_head(&self) -> Option<&Head> {
        self.head.as_ref().filter(|_| self.lock.is_none() && self.windows.is_empty())
    }

    pub fn content_version(&self) -> ContentVersion {
        let Compaction { forwardings, running, lost_after, .. } = &self.compaction;
        ContentVersion {
            epoch: self.epoch,
            inode_index: self.inode_index,
            last_snapshot_id: self.last_snapshot_id,
            snapshots: self.snapshots.len() as u64,
            forwardings: forwardings.len() as u64,
            is_settled: running.is_none() && lost_after.is_none(),
            log_from: self.history.as_ref().and_then(|it| it.log_from),
        }
    }

    /// Notes that any block of the volume may be unneeded, so that the next sweep covers them all.
    pub(crate) fn mark_unclean(&mut self) {
        self.is_clean = false;
        self.unswept.clear();
    }

    /// How many copies its blocks should have: its own number, or that of the ring.
    pub fn copies(&self, ring: &Ring) -> u32 {
        self.block_spec.copies().unwrap_or(ring.replication)
    }
}

/// The key of an encrypted volume, which is encrypted itself. Only its users know the secret that
/// decrypts it: Argon2id (RFC 9106) makes a key for AES-256-GCM-SIV (RFC 8452) of the secret and a salt.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ProtectedKey {
    #[cbor(n(0), with = "minicbor::bytes")]
    pub salt: [u8; 16],
    /// What Argon2id costs: memory in KiB, and passes over it.
    #[n(1)]
    pub memory_kib: u32,
    #[n(2)]
    pub passes: u32,
    /// The encrypted key of 32 bytes and the tag of 16.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub encrypted: [u8; 48],
}

impl ProtectedKey {
    /// Erases the salt and the encrypted key, so that passphrases cannot be tried against them.
    pub fn conceal(&mut self) {
        self.salt = [0; 16];
        self.encrypted = [0; 48];
    }
}

/// Permission to write data blocks `first..first + count` of one generation. They can only be on
/// the peers that it determines.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Window {
    #[n(0)]
    pub epoch: Epoch,
    /// The generation: INode index of the blocks.
    #[n(1)]
    pub inode: INodeIndex,
    #[n(2)]
    pub ring: RingVersion,
    #[n(3)]
    pub excluded: BTreeSet<PeerId>,
    #[n(4)]
    pub first: BlockIndex,
    #[n(5)]
    pub count: u64,
    /// If the log before this window was cut off, the block and the length at which it was sealed.
    /// Later blocks of older windows contain nothing.
    #[n(6)]
    pub after: Option<LogPosition>,
    /// `None`: the [original one](Volume::original_layout).
    #[n(7)]
    pub layout: Option<Layout>,
}

impl Window {
    /// What determines the peers of its blocks.
    pub fn placement(&self) -> Placement {
        Placement {
            ring: self.ring.0,
            excluded: self.excluded.iter().copied().collect(),
            layout: self.layout.clone(),
        }
    }
}

/// The right to write a volume.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Lock {
    #[n(0)]
    pub session: SessionId,
    #[n(1)]
    pub epoch: Epoch,
    /// Host and process of the holder; only informative.
    #[n(2)]
    pub owner: String,
    /// Whether another client waits for the lock. A holder that shares the volume then hands it over.
    #[n(3)]
    #[cbor(default)]
    pub is_wanted: bool,
    /// Whether the holder's requests get no answer. `None` until its first report.
    #[n(4)]
    pub is_stalled: Option<bool>,
}

/// Changes whenever blocks of a closed volume may have become unneeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ContentVersion {
    #[n(0)]
    epoch: Epoch,
    #[n(1)]
    inode_index: INodeIndex,
    #[n(2)]
    last_snapshot_id: SnapshotId,
    #[n(3)]
    snapshots: u64,
    #[n(4)]
    forwardings: u64,
    #[n(5)]
    is_settled: bool,
    #[n(6)]
    log_from: Option<SnapshotId>,
}
