//! What can be asked of an open volume or snapshot.

use tokio::sync::oneshot;
use torus_metadata_core::{SnapshotId, WriterRequestId};

use crate::Error;
use crate::checkpoint::LeafPlace;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::map::Map;
use crate::overlay::WriteData;
use crate::read::{Located, pages_of};
use crate::record::PAGE;

/// Where the result of a request goes. If it is dropped instead, the request fails with the error that
/// has stopped the volume.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// A request to the volume. Ranges have been checked against its size.
pub(crate) enum Request {
    Read {
        page: u64,
        count: u32,
        reply: Reply<Located>,
    },
    Write {
        offset: u64,
        data: WriteData,
        fua: bool,
        reply: Reply<()>,
    },
    /// Zeroes whole pages.
    Zero {
        page: u64,
        count: u32,
        fua: bool,
        reply: Reply<()>,
    },
    Flush {
        reply: Reply<()>,
    },
    /// Which pages are mapped, as runs with their page counts.
    Mapped {
        page: u64,
        count: u32,
        reply: Reply<Vec<(u32, bool)>>,
    },
    /// Where pages are stored, as runs with their page counts.
    Places {
        page: u64,
        count: u32,
        reply: Reply<Vec<(u32, Option<StoredRun>)>>,
    },
    /// Where the leaves of the map are stored that cover these pages; `None` for changed ones.
    Leaves {
        page: u64,
        count: u32,
        reply: Reply<Vec<Option<LeafPlace>>>,
    },
    /// The first page from this one on that may have data.
    SkipHoles {
        page: u64,
        reply: Reply<Option<u64>>,
    },
    /// Whether the peers confirm that nobody has opened the volume since. `false` if some do not answer.
    CheckFences {
        reply: Reply<bool>,
    },
    /// The [`Cluster`] handle, which is needed to find pages that a compaction has moved.
    Cluster {
        reply: Reply<Box<Cluster>>,
    },
    Info {
        reply: Reply<Info>,
    },
    /// Takes a snapshot of all writes accepted so far.
    Snapshot(NewSnapshot),
    Resize {
        size: u64,
        discard: bool,
        requester: Requester<()>,
    },
    /// Waits until the space that can be freed now is freed. Returns whether nothing is left.
    Reclaim {
        reply: Reply<bool>,
    },
    /// Copies the data that is still in the parent's blocks.
    Flatten {
        requester: Requester<()>,
    },
    /// Stores a checkpoint of all writes accepted so far.
    Checkpoint {
        reply: Reply<()>,
    },
    Close {
        reply: Reply<()>,
    },
}

/// A snapshot to take.
pub(crate) struct NewSnapshot {
    pub(crate) name: String,
    pub(crate) created_ms: u64,
    pub(crate) requester: Requester<SnapshotId>,
    /// Whether it belongs to a group. Then writes are paused until its content is fixed.
    pub(crate) is_of_group: bool,
}

/// Who gets the result.
pub(crate) enum Requester<T> {
    /// A caller in this process.
    Handle(Reply<T>),
    /// A client that waits for the answer in the metadata.
    Metadata(WriterRequestId),
}

impl Request {
    /// The pages that it reads or changes: first page and count.
    pub(crate) fn pages(&self) -> (u64, u32) {
        match self {
            Self::Write { offset, data, .. } => pages_of(*offset, data.bytes.len() as u32),
            Self::Read { page, count, .. }
            | Self::Zero { page, count, .. }
            | Self::Mapped { page, count, .. }
            | Self::Places { page, count, .. }
            | Self::Leaves { page, count, .. } => (*page, *count),
            _ => (0, 0),
        }
    }

    /// Fails a request for pages.
    pub(crate) fn refuse(self, error: Error) {
        // The requester may be gone.
        match self {
            Self::Read { reply, .. } => _ = reply.send(Err(error)),
            Self::Mapped { reply, .. } => _ = reply.send(Err(error)),
            Self::Places { reply, .. } => _ = reply.send(Err(error)),
            Self::Leaves { reply, .. } => _ = reply.send(Err(error)),
            Self::Write { reply, .. } | Self::Zero { reply, .. } => _ = reply.send(Err(error)),
            _ => {}
        }
    }
}

impl<T> Requester<T> {
    /// The request in the metadata that the commit of the result answers.
    pub(crate) fn in_metadata(&self) -> Option<WriterRequestId> {
        match self {
            Self::Metadata(request) => Some(*request),
            Self::Handle(_) => None,
        }
    }
}

/// Statistics of an open volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Info {
    /// Mapped bytes.
    pub mapped: u64,
    /// Blocks that the map refers to.
    pub blocks: u64,
    /// Bytes of log since the last checkpoint.
    pub log: u64,
    /// Size of the volume's own blocks in bytes, including garbage.
    pub stored: u64,
    /// Memory use of the map in bytes.
    pub map_memory: u64,
}

impl Info {
    /// Collects the statistics; `log` is the size of the log since the last checkpoint.
    pub(crate) fn of(map: &Map, log: u64) -> Self {
        let totals = map.table.totals();
        Self {
            mapped: map.mapped_pages() * u64::from(PAGE),
            blocks: totals.own_blocks + totals.foreign_blocks,
            log,
            stored: totals.own_bytes,
            map_memory: map.memory() as u64,
        }
    }
}
