//! Errors of exports.

use std::error::Error;
use std::fmt;

/// An error number of the protocol (section "Error values"). Servers may send no other numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Errno {
    /// The export is read-only, or the caller may not do this.
    NotPermitted,
    /// The data cannot be read or made durable.
    Io,
    /// The server has too little memory for the request. The protocol asks servers to avoid this
    /// error.
    NoMemory,
    /// The request is invalid: range, alignment, flags, or an unknown command.
    Invalid,
    /// There is no space for the write, or it extends past the end.
    NoSpace,
    /// The read is too long. The client may retry with a smaller length.
    Overflow,
    /// Zeroing this range would not be faster than a write.
    NotSupported,
    /// The server is shutting down. The client should disconnect.
    ShuttingDown,
}

impl Errno {
    /// The number on the wire.
    pub const fn code(self) -> u32 {
        match self {
            Self::NotPermitted => 1,
            Self::Io => 5,
            Self::NoMemory => 12,
            Self::Invalid => 22,
            Self::NoSpace => 28,
            Self::Overflow => 75,
            Self::NotSupported => 95,
            Self::ShuttingDown => 108,
        }
    }
}

impl fmt::Display for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotPermitted => "operation not permitted",
            Self::Io => "input/output error",
            Self::NoMemory => "out of memory",
            Self::Invalid => "invalid request",
            Self::NoSpace => "no space left",
            Self::Overflow => "request too large",
            Self::NotSupported => "operation not supported",
            Self::ShuttingDown => "server is shutting down",
        })
    }
}

/// A failed request. The client gets the error number, and the server logs the cause.
#[derive(Debug, thiserror::Error)]
#[error("{errno}")]
pub struct ExportError {
    errno: Errno,
    source: Option<Box<dyn Error + Send + Sync>>,
}

impl ExportError {
    /// Creates an error with a cause for the log. Clients see only the number.
    pub fn new(errno: Errno, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { errno, source: Some(source.into()) }
    }

    /// The error number that the client gets.
    pub fn errno(&self) -> Errno {
        self.errno
    }
}

impl From<Errno> for ExportError {
    fn from(errno: Errno) -> Self {
        Self { errno, source: None }
    }
}

/// The reason why an export cannot be opened or described.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// There is no export with this name, or it is not visible to the client.
    #[error("no such export")]
    Unknown,
    /// Another client has the export open. Retry after it has disconnected.
    #[error("in use by {by}")]
    InUse { by: String },
    /// The server is shutting down. Another one may serve the export.
    #[error("server is shutting down")]
    ShuttingDown,
    /// The export cannot be opened now. It may exist. Clients do not get the cause.
    #[error("the export cannot be opened now; the log of the server says why")]
    Failed(#[source] Box<dyn Error + Send + Sync>),
}
