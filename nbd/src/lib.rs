//! An NBD server for anything that implements [`Export`], and an interface to the kernel's NBD
//! client.
//!
//! The crate handles only the protocol. The caller implements [`Exports`], which decides who may
//! open an export and makes writes durable. Clients are not trusted: lengths are checked before
//! memory is allocated, queues are limited in requests and bytes, and invalid data ends the
//! connection, never the process.
//!
//! "Section" in a comment means a section of the protocol specification, `doc/proto.md` in the
//! repository NetworkBlockDevice/nbd. Extended headers are specified in its branch
//! `extension-ext-header`.

mod error;
mod export;
mod wire;

mod handshake;
mod negotiate;

mod check;
mod inbox;
mod migration;
mod outbox;
mod parked;
mod pending;
mod progress;
mod reservation;
mod siblings;
mod transmission;

mod listener;
pub mod memory;
mod scratch;
mod server;
mod tls;

pub mod kernel;
mod netlink;

pub use error::{Errno, ExportError, OpenError};
pub use export::{ALLOCATION, Export, ExportInfo, Exports, Extent, Memo, ReadPiece};
pub use listener::{ListenError, Listener};
pub use migration::Helpers;
pub use parked::Parked;
pub use progress::Progress;
pub use scratch::Scratch;
pub use server::{Server, ServerOptions};
pub use siblings::Siblings;
pub use tls::{Tls, TlsError};
pub use wire::TransmissionFlags;
