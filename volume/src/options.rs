//! Options for opening and serving a volume.

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use torus_blockstore::Epoch;
use torus_metadata::{Meter, ProtectedKey};

use crate::{HolderId, JournalDirectory, PageCache, VolumeKey};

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
    /// Has the pages that were written or read lately. Volumes can share it.
    pub cache: PageCache,
    /// Cache of map leaves, in bytes. If changed leaves use it up, writes wait until a checkpoint is
    /// stored.
    pub map_bytes: usize,
    /// Returns the time in milliseconds since 1970. Checkpoints store it for display.
    pub wall_clock: fn() -> u64,
    /// Decrypts the key of the encrypted volume with this name.
    pub unlock: fn(String, ProtectedKey) -> BoxFuture<'static, io::Result<VolumeKey>>,
    /// Accepted data that peers have not acknowledged, in bytes. Writes wait when it is exceeded.
    pub buffer_bytes: usize,
    /// Where acknowledged writes survive the process until peers have them. The next process with this
    /// directory replays them, and takes the volume over at once.
    pub journal: Option<JournalDirectory>,
    /// Who uses the volume. A process that continues for a former one has the same.
    pub holder: HolderId,
    /// Open the volume only if nobody else than this holder has opened it since it was last open here. Otherwise,
    /// what the holder has cached is outdated.
    pub must_continue: bool,
    /// Other clients use the volume in turns, so its users cache nothing. They can continue after another client if they
    /// have closed the volume for it. One that was taken from them may belong to their successor.
    pub is_shared: bool,
    /// The epoch in which this process has closed the shared volume for another client. It can then continue, whoever has
    /// used its journal since.
    pub handed_over: Option<Epoch>,
    /// Open the volume only to maintain it, without a journal: its users see no change. So its last writer can
    /// continue afterwards with the writes in its journal, and take the volume back at any time.
    pub keeps_writer: bool,
    /// Is reported with each renewal of the session.
    pub meter: Option<Arc<Meter>>,
}

impl Options {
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
            wall_clock,
            unlock: |_, _| ready(Err(io::Error::other("this program has no keys"))).boxed(),
            buffer_bytes: 16 << 20,
            journal: None,
            holder: HolderId::random(),
            must_continue: false,
            is_shared: false,
            handed_over: None,
            keeps_writer: false,
            meter: None,
        }
    }
}
