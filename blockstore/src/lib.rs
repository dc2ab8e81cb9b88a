//! Block storage on one node: block references, block stores, and the layers that protect blocks.
//!
//! [`Mfile`] stores blocks in a preallocated file, [`Temp`] in memory. Both implement
//! [`BlockStore`]. Data that `sync` has acknowledged survives a power loss. A sealed block always
//! returns the bytes that were sealed, unless the disk corrupts them.

mod append;
mod code;
mod custodian;
mod damage;
mod data_file;
mod delegation;
mod disk;
mod encoding;
mod error;
mod fence;
pub mod field;
mod identity;
mod ids;
mod layer;
mod layout;
mod mfile;
mod payload;
mod pool;
mod scrub;
mod size;
pub mod slow;
mod small_file;
mod spare;
mod spec;
mod stamp;
mod store;
mod superblock;
mod temp;

pub use append::Append;
pub use code::{CodeError, ErasureCode, Piece};
pub use custodian::Custodian;
pub use data_file::DataFile;
pub use delegation::{DELEGATION_TIMEOUT, Delegate, Delegated, Gather, GatherPart, outline};
pub use disk::{DirLock, DirectFile, Disk, DiskFile, Extent, Inode, Mapping, OsDisk, ReadRing};
#[cfg(any(test, feature = "sim"))]
pub use disk::{Fault, SilentWriteFault, SimCounts, SimDisk};
pub use encoding::uuid_bytes;
pub use error::Error;
pub use fence::{Admission, FenceTable};
pub use identity::PeerIdentity;
pub use ids::{
    BlockIndex, BlockKind, BlockRef, DecodeError, Epoch, INodeIndex, INodeRef, PeerId, VolumeId,
};
pub use layer::{BlockSet, LiveBlock};
pub use layout::{ClassError, DiskClass, Layout, Split};
pub use mfile::{Mfile, MfileOptions};
pub use payload::{Payload, joined_crc, with_pages};
pub use pool::{
    BlockPool, Complaint, Placement, PoolError, PoolFuture, Protection, ReplicationError, Space,
    Spread,
};
pub use size::Size;
pub use spec::{BlockLayer, BlockLayerKind, BlockSpec, SpecError};
pub use store::{BlockState, BlockStore, ByteRange, Geometry, LARGE_TRANSFER, ScrubPosition, Seal};
pub use temp::Temp;
