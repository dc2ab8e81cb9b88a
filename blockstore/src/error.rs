//! Errors of the local block store.

use std::io;
use std::path::{Path, PathBuf};

use crate::{BlockRef, PeerId, Size};

const DELETED: &str = "it was deleted while the daemon was running";
const MISSING: &str = "it is missing";

/// Errors of the local block store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Every slot is in use. Retry after deleting a block or growing the store.
    #[error("the store is full: all {capacity} slots are in use")]
    Full { capacity: u64 },
    /// The store does not hold the block; another replica may.
    #[error("{block} is not in this store")]
    NoSuchBlock { block: BlockRef },
    /// The operating system refused an operation.
    #[error("cannot {action} {}", .path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },

    /// The append does not start at the end of the block: an earlier one was lost, or this one was
    /// repeated.
    #[error("cannot append to {block} at offset {offset}: its length is {length}")]
    Offset { block: BlockRef, length: u32, offset: u32 },
    /// The block would exceed the block size.
    #[error("{block} would grow to {end} bytes, but the block size is {block_size}")]
    TooLong { block: BlockRef, end: u64, block_size: u32 },
    /// The read or seal extends past the end of the block.
    #[error("{block} has {length} bytes, but {end} were requested")]
    TooShort { block: BlockRef, length: u32, end: u64 },
    /// A piece was written as a block or the other way round, or it has the wrong size.
    #[error("{block} cannot be stored in this form")]
    WrongForm { block: BlockRef },
    /// The block is sealed and cannot be appended to.
    #[error("{block} is sealed")]
    Sealed { block: BlockRef },
    /// The block was open when the store last stopped. Seal or replace it.
    #[error("{block} was open when the store stopped, and is not settled yet")]
    Unsettled { block: BlockRef },
    /// The block is sealed with another length or checksum. Only `put` can replace it.
    #[error("{block} is already sealed with {length} bytes and checksum {crc:#010x}")]
    SealConflict { block: BlockRef, length: u32, crc: u32 },
    /// The content of the block does not match its checksum. Read another replica.
    #[error("checksum of {block} is {found:#010x}, expected {expected:#010x}")]
    Checksum { block: BlockRef, expected: u32, found: u32 },

    /// An earlier sync failed. Data written before it may be lost, so the store acknowledges
    /// nothing until it is opened again.
    #[error("{} rejects writes because a sync failed; restart the daemon", .path.display())]
    Poisoned { path: PathBuf },

    /// Another process has locked the data directory.
    #[error("{} is in use{}", .dir.display(), by_process(.pid))]
    InUse { dir: PathBuf, pid: Option<u32> },
    /// A file or directory that Torus did not create. It was not changed.
    #[error("{} does not belong to a Torus store; choose another data directory", .path.display())]
    Foreign { path: PathBuf },
    /// A file of the store is corrupt or missing. Nothing was changed.
    #[error("{} is damaged: {what}", .path.display())]
    Damaged { path: PathBuf, what: &'static str },
    /// One of the files that name the peer, its cluster or its store is damaged, or another program wrote
    /// it. Each of them can be restored from the others.
    #[error(
        "{} is damaged, or not from Torus; if this is the data directory of a peer with blocks, move this \
         file out of it, and torusd restores it", .path.display()
    )]
    Unusable { path: PathBuf },
    /// A file of another release. It was not changed.
    #[error("{} has format version {found}, this release supports {known}", .path.display())]
    Version { path: PathBuf, found: u32, known: u32 },
    /// The store belongs to another peer. It was copied from another data directory.
    #[error("{} belongs to peer {found}, the data directory to peer {expected}", .path.display())]
    OtherPeer { path: PathBuf, found: PeerId, expected: PeerId },
    /// The blocks belong to another cluster, whose volumes may have the same IDs.
    #[error(
        "the blocks in {} belong to cluster {found}, not to {expected}; check which disk is mounted there, or \
         use another data directory",
        .dir.display()
    )]
    OtherCluster { dir: PathBuf, found: uuid::Uuid, expected: uuid::Uuid },
    /// The store has another block size, which cannot be changed.
    #[error("{} has a block size of {found} bytes, not {requested}", .dir.display())]
    BlockSize { dir: PathBuf, found: u32, requested: u32 },
    /// The block size is not supported.
    #[error("block size {requested} is not a power of two from 512 to 1073741824")]
    InvalidBlockSize { requested: u32 },
    /// The store would not hold a single block.
    #[error("a store of {} cannot hold a block of {}", Size(*.requested), Size((*.block_size).into()))]
    TooSmall { requested: u64, block_size: u32 },
    /// The requested size is smaller than the space in use.
    #[error("{} uses {} and cannot shrink to {}", .dir.display(), Size(*.used), Size(*.requested))]
    UsedExceeds { dir: PathBuf, used: u64, requested: u64 },
    /// Stores cannot shrink. Drain the peer and start it with an empty data directory.
    #[error("{} has a size of {} and cannot shrink to {}", .dir.display(), Size(*.size), Size(*.requested))]
    Shrink { dir: PathBuf, size: u64, requested: u64 },
    /// The file system has too little free space for the store.
    #[error("{} needs {}, but the file system has only {} free", .dir.display(), Size(*.needed), Size(*.free))]
    NoSpace { dir: PathBuf, needed: u64, free: u64 },
}

impl Error {
    /// The error for a file that was deleted while it was in use.
    pub(crate) fn deleted(path: PathBuf) -> Self {
        Self::Damaged { path, what: DELETED }
    }

    /// The error for a file that a store cannot be opened without.
    pub(crate) fn missing(path: PathBuf) -> Self {
        Self::Damaged { path, what: MISSING }
    }

    /// The file whose loss is the cause, if it is.
    pub fn lost_file(&self) -> Option<&Path> {
        match self {
            Self::Damaged { path, what: DELETED | MISSING } => Some(path),
            _ => None,
        }
    }

    /// What to do about a store that has failed with this error.
    pub fn remedy(&self) -> &'static str {
        match self.lost_file() {
            Some(_) => "put the file back and restart the daemon, or see 'torusctl status'",
            None => "check the disk, then restart the daemon",
        }
    }

    /// Other threads get only [`Poisoned`](Self::Poisoned), and may report that first.
    pub(crate) fn log_failed_sync(&self) {
        tracing::error!(error = self as &(dyn std::error::Error + 'static), "a sync has failed");
    }

    /// Whether the file system had no room for an operation.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull)
    }

    /// Whether the disk failed to write or to sync. The store must be opened again before it is used.
    pub fn is_failed_write(&self) -> bool {
        match self {
            Self::Poisoned { .. } | Self::Io { action: "sync", .. } => true,
            // A full file system works again when there is room.
            Self::Io { action: "write", .. } => !self.is_out_of_space(),
            _ => false,
        }
    }

    /// Whether the error is caused by the disk or by damaged content, rather than by how the store is used.
    pub fn is_of_disk(&self) -> bool {
        match self {
            Self::Io { source, .. } => {
                source.kind() != io::ErrorKind::PermissionDenied && !self.is_out_of_space()
            }
            Self::Damaged { .. } => true,
            _ => false,
        }
    }

    /// Creates the error of a failed operation on `path`.
    pub(crate) fn io<'a>(
        action: &'static str,
        path: &'a Path,
    ) -> impl FnOnce(io::Error) -> Self + use<'a> {
        move |source| Self::Io { action, path: path.to_owned(), source }
    }
}

fn by_process(pid: &Option<u32>) -> String {
    match pid {
        Some(pid) => format!(" by process {pid}"),
        None => " by another process".to_owned(),
    }
}
