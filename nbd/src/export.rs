//! The traits that a user of this crate implements to provide exports.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::{Errno, ExportError, OpenError};

/// The longest payload of a request, in bytes. libnbd sends that much; clients that do not ask for
/// the limit send at most half of it.
pub(crate) const MAX_PAYLOAD: u32 = 64 << 20;

/// The metadata context that every export has: which ranges are allocated.
pub const ALLOCATION: &str = "base:allocation";

/// The description of an export that clients get before they use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportInfo {
    /// Size in bytes.
    pub size: u64,
    /// The server rejects all writes.
    pub read_only: bool,
    /// Offsets and lengths are multiples of this: a power of two, 1 to 65,536.
    pub min_block: u32,
    /// Requests with this size and alignment are fast: a power of two, at least 512.
    pub preferred_block: u32,
    /// The longest payload of one request. Larger values than 64 MiB count as 64 MiB.
    pub max_block: u32,
    /// A flush on one connection makes the writes of all connections durable.
    pub multi_conn: bool,
    /// One line of text for users. May be empty.
    pub description: String,
    /// The metadata contexts that it has besides `base:allocation`.
    pub contexts: Vec<String>,
}

impl ExportInfo {
    /// Creates the description of a writable export with the protocol's default block sizes.
    pub fn new(size: u64) -> Self {
        Self {
            size,
            read_only: false,
            min_block: 1,
            preferred_block: 4096,
            max_block: MAX_PAYLOAD,
            multi_conn: false,
            description: String::new(),
            contexts: Vec::new(),
        }
    }
}

/// A piece of the result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadPiece {
    /// Data, which is sent without copying.
    Data(Bytes),
    /// A number of zero bytes. They are not sent to clients with structured replies.
    Hole(u32),
}

impl ReadPiece {
    /// Size in bytes.
    pub fn size(&self) -> u64 {
        match self {
            Self::Data(data) => data.len() as u64,
            Self::Hole(length) => u64::from(*length),
        }
    }
}

/// A range with a uniform status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Length in bytes. Not 0.
    pub length: u64,
    /// Flags, which depend on the metadata context.
    pub status: u32,
}

impl Extent {
    /// In `base:allocation`: no storage is allocated here.
    pub const HOLE: u32 = 1 << 0;
    /// In `base:allocation`: the bytes read as zeroes.
    pub const ZERO: u32 = 1 << 1;
    /// In `qemu:dirty-bitmap:NAME`: the range has changed since the moment that the name stands for.
    pub const DIRTY: u32 = 1 << 0;
}

/// An open export, used by one connection.
///
/// The server validates all requests, so every range is aligned and lies within
/// [`ExportInfo::size`]. Calls run concurrently. The futures are first polled in the order in which
/// the requests arrived. An export that orders writes before its first `.await` therefore preserves
/// the client's order.
#[async_trait]
pub trait Export: Send + Sync + 'static {
    /// The description for clients. It must not change while the export is open.
    fn info(&self) -> ExportInfo;

    /// Reads exactly `length` bytes, as consecutive pieces.
    async fn read(&self, offset: u64, length: u32) -> Result<Vec<ReadPiece>, ExportError>;

    /// Writes `data`. With `fua` it must be durable before this completes.
    ///
    /// `data` is a part of a larger receive buffer. Copy it to keep it for a long time.
    async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), ExportError>;

    /// Makes all writes durable that completed before this call.
    async fn flush(&self) -> Result<(), ExportError>;

    /// Discards the content of the range.
    async fn trim(&self, offset: u64, length: u64, fua: bool) -> Result<(), ExportError>;

    /// Zeroes the range. With `no_hole` its space must stay allocated.
    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        fua: bool,
        no_hole: bool,
    ) -> Result<(), ExportError>;

    /// Returns the status of the range in a metadata context with which the export was opened: at
    /// least one extent, consecutive from `offset`. The last one may end before or after the end of
    /// the range.
    async fn block_status(
        &self,
        context: &str,
        offset: u64,
        length: u64,
    ) -> Result<Vec<Extent>, ExportError> {
        let _ = (context, offset);
        Ok(vec![Extent { length, status: 0 }])
    }

    /// Whether [`write_zeroes`](Self::write_zeroes) is faster for this range than writing zeroes.
    /// If not, requests with the flag `FAST_ZERO` fail.
    fn zeroes_fast(&self, offset: u64, length: u64, no_hole: bool) -> bool {
        let _ = (offset, length, no_hole);
        false
    }

    /// Reads the range into the export's cache, if there is one.
    async fn cache(&self, offset: u64, length: u64) -> Result<(), ExportError> {
        let _ = (offset, length);
        Ok(())
    }

    /// Whether other servers write to the same disk. Then the requests of a client that has closed its connection are
    /// dropped: its successor may have written elsewhere meanwhile, and they would replace that.
    fn is_shared(&self) -> bool {
        false
    }

    /// Called before the first request of a client on a Unix socket, with the inode of the server's end.
    fn connected_locally(&self, inode: u64) {
        let _ = inode;
    }

    /// Called before the first request of a client on a Unix socket, if its process is in this PID namespace.
    fn connected_from(&self, process: u32) {
        let _ = process;
    }

    /// Called before [`close`](Self::close) if the client has asked to disconnect. Otherwise it may connect again and go on.
    fn disconnected(&self) {}

    /// Completes when the client should connect again, to get a new [description](Self::info). Its connection then ends as
    /// in a shutdown.
    async fn outdated(&self) {
        std::future::pending().await
    }

    /// Called before [`close`](Self::close) if the connection is [parked](crate::ServerOptions::parking). Returns the token for
    /// [`Exports::resume`]. With `None`, the connection is closed.
    fn park(&self) -> Option<Vec<u8>> {
        None
    }

    /// Called after the client has disconnected. No other call is running or follows.
    async fn close(&self);
}

/// What [`Exports`] keep during one handshake.
pub type Memo = Option<Box<dyn std::any::Any + Send>>;

/// The exports of a server.
#[async_trait]
pub trait Exports: Send + Sync + 'static {
    /// The names that are visible to clients.
    async fn list(&self) -> Result<Vec<String>, ExportError>;

    /// Describes an export without opening or locking it.
    async fn info(&self, name: &str) -> Result<ExportInfo, OpenError>;

    /// Like [`info`](Self::info), with what earlier calls of the same handshake have kept. A client may ask for thousands.
    async fn info_with(&self, name: &str, memo: &mut Memo) -> Result<ExportInfo, OpenError> {
        let _ = memo;
        self.info(name).await
    }

    /// Opens an export for one connection, whose client has selected these metadata contexts.
    async fn open(&self, name: &str, contexts: &[String]) -> Result<Arc<dyn Export>, OpenError>;

    /// Opens the export of a connection that was [parked](Export::park) with this token. It must have the description that the
    /// client knows. [`OpenError::Unknown`] closes the connection; after other errors, the call is repeated.
    async fn resume(
        &self,
        name: &str,
        contexts: &[String],
        token: &[u8],
    ) -> Result<Arc<dyn Export>, OpenError> {
        let _ = token;
        self.open(name, contexts).await
    }
}

impl From<ExportError> for OpenError {
    fn from(error: ExportError) -> Self {
        match error.errno() {
            Errno::ShuttingDown => Self::ShuttingDown,
            _ => Self::Failed(Box::new(error)),
        }
    }
}
