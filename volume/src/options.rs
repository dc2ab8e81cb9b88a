//! Options for opening and serving a volume.

use std::fmt::Debug;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use torus_blockstore::Epoch;
use torus_metadata_core::{Meter, ProtectedKey, Volume, WriterRequest};

use crate::{HolderId, JournalDirectory, PageCache, VolumeKey};

/// Prepares the users of a volume for a snapshot that another client has requested. Their writes continue meanwhile.
pub trait SnapshotHook: Debug + Send + Sync {
    /// Whether snapshots of this volume may need preparation.
    fn applies_to(&self, volume: &Volume) -> bool;

    /// Returns `None` if the request needs no preparation. The future gives `None` if the hook has rejected the request.
    fn prepare(
        self: Arc<Self>,
        volume: &Volume,
        request: &WriterRequest,
    ) -> Option<BoxFuture<'static, Option<Prepared>>>;
}

/// The writer drops this when the request has ended.
pub type Prepared = Box<dyn Send + Sync>;

/// Options for opening and serving a volume.
#[derive(Clone, Debug)]
pub struct Options {
    /// Host and process that open it, shown to users.
    pub owner: String,
    /// How long the lock stays after its client dies.
    pub session_ttl: Duration,
    /// How long opening waits for peers that are needed to read the log.
    pub attach_timeout: Duration,
    /// Blocks per window: one metadata commit for that many blocks.
    pub window_blocks: u64,
    /// Bytes of log between two checkpoints. Up to four times as much if checkpoints are large;
    /// recovery never reads more than that.
    pub checkpoint_bytes: u64,
    /// The cache of recently written or read pages. Volumes can share it.
    pub cache: PageCache,
    /// Cache of map leaves, in bytes. If changed leaves use it up, writes wait until a checkpoint is
    /// stored.
    pub map_bytes: usize,
    /// Cache of map leaves per GiB of the volume, in bytes. Applies if the result exceeds `map_bytes`.
    pub map_bytes_per_gib: usize,
    pub aging: Aging,
    /// Returns the time in milliseconds since 1970. Checkpoints store it for display, and a history for its writes.
    pub wall_clock: fn() -> u64,
    /// Returns the second that a text stands for in a name like `db@14:03:07`.
    pub parse_time: fn(&str) -> Option<u64>,
    /// Decrypts the key of the encrypted volume with this name.
    pub unlock: fn(String, ProtectedKey) -> BoxFuture<'static, io::Result<VolumeKey>>,
    pub snapshot_hook: Option<Arc<dyn SnapshotHook>>,
    /// Accepted data that peers have not acknowledged, in bytes. Writes wait when it is exceeded.
    pub buffer_bytes: usize,
    /// Where acknowledged writes survive the process until peers have them. The next process with this
    /// directory replays them, and takes the volume over at once.
    pub journal: Option<JournalDirectory>,
    /// Identifies the user of the volume. A process that continues for a former one has the same ID.
    pub holder: HolderId,
    /// Open the volume only if nobody else than this holder has opened it since it was last open here. Otherwise,
    /// what the holder has cached is outdated.
    pub must_continue: bool,
    /// Set if no client has asked for the volume. It is then opened only if this host can continue, and no other host
    /// has writes to replay. Otherwise the journal stays as it is, for an opener whose client can be told of a loss.
    pub must_be_whole: bool,
    /// Whether other clients take turns with the volume, so that its users cache nothing. They can continue after
    /// another client only if they handed the volume over. If it was taken from them, it may belong to their successor.
    pub is_shared: bool,
    /// The epoch in which this process has closed the shared volume for another client. It can then continue, whoever has
    /// used its journal since.
    pub handed_over: Option<Epoch>,
    /// Open the volume only to maintain it, without a journal: its users see no change. So its last writer can
    /// continue afterwards with the writes in its journal, and take the volume back at any time.
    pub keeps_writer: bool,
    /// Whether the home of a following volume moves to this host. Tools that open it for a short time leave it alone.
    pub attracts_home: bool,
    /// The counters that are reported with each renewal of the session.
    pub meter: Option<Arc<Meter>>,
}

/// Thresholds for the maintenance of a volume. Simulations choose values that make tiny volumes behave like large ones.
#[derive(Clone, Copy, Debug)]
pub struct Aging {
    /// From this size of its stored map on, the volume gets the new format, whose checkpoints cost only what has changed.
    pub patched_from_bytes: u64,
    /// Patches are merged when they map this many bytes for each byte of leaves that must then be stored.
    pub data_per_leaf_byte: u64,
    /// The fewest blocks that a compaction must free. A forwarding takes two itself, and its last target is not full.
    pub compacted_blocks_min: u64,
    /// The most runs that one step of an adoption changes in the map, and the pause after it.
    pub adopted_runs_max: usize,
    pub adoption_pause: Duration,
    /// How long clients must be idle before ranges that they have read sequentially are defragmented.
    pub quiet_time: Duration,
    /// A range is defragmented if it is spread over this many times the blocks that it needs.
    pub scatter: usize,
    /// A history gets a point after this much log, which limits the time of a replay.
    pub point_bytes: u64,
}

impl Default for Aging {
    fn default() -> Self {
        Self {
            patched_from_bytes: 4 << 20,
            data_per_leaf_byte: 8,
            compacted_blocks_min: 8,
            adopted_runs_max: 1024,
            adoption_pause: Duration::ZERO,
            quiet_time: Duration::from_secs(30),
            scatter: 3,
            point_bytes: 1 << 30,
        }
    }
}

impl Options {
    /// These options with `map_bytes` scaled for a volume of this size.
    pub(crate) fn for_size(self, bytes: u64) -> Self {
        // The cache is capped, because thin volumes can have any size.
        const MAP_BYTES_MAX: usize = 1 << 30;
        let wanted = self.map_bytes_per_gib.saturating_mul((bytes >> 30) as usize);
        Self { map_bytes: self.map_bytes.max(wanted.min(MAP_BYTES_MAX)), ..self }
    }

    /// The defaults, for `owner`.
    pub fn new(owner: String, wall_clock: fn() -> u64) -> Self {
        Self {
            owner,
            session_ttl: Duration::from_secs(5),
            attach_timeout: Duration::from_secs(30),
            window_blocks: 128,
            checkpoint_bytes: 256 << 20,
            cache: PageCache::default(),
            map_bytes: 256 << 20,
            map_bytes_per_gib: 0,
            aging: Aging::default(),
            wall_clock,
            parse_time: |_| None,
            unlock: |_, _| ready(Err(io::Error::other("this program has no keys"))).boxed(),
            snapshot_hook: None,
            buffer_bytes: 16 << 20,
            journal: None,
            holder: HolderId::random(),
            must_continue: false,
            must_be_whole: false,
            is_shared: false,
            handed_over: None,
            keeps_writer: false,
            attracts_home: false,
            meter: None,
        }
    }
}
