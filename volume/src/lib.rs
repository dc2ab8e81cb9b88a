//! Block volumes: a log of records on replicated blocks, and a map that says where each page is
//! stored.
//!
//! [`open`] takes a volume's lock, recovers the volume and returns a [`Volume`] handle, whose
//! requests a separate task serves. Flushed data survives as long as one of the peers that stored
//! it does.

#![expect(
    clippy::cast_possible_truncation,
    reason = "block offsets, record sizes and request lengths are bounded at their source"
)]

mod adoption;
#[cfg(feature = "bench")]
pub mod bench;
mod block_bits;
mod cache;
mod checkpoint;
mod cluster;
mod compaction;
mod compression;
mod error;
mod extent;
mod format;
mod forwarding;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod garbage;
mod groups;
mod headers;
mod history;
mod journal;
mod key;
mod log;
mod losses;
mod map;
mod needs;
mod open;
mod options;
mod overlay;
mod places;
mod planted;
mod position;
mod reach;
mod read;
mod record;
mod recovery;
mod request;
mod restore;
mod retry;
mod session;
mod snapshot;
mod snapshot_position;
mod stall;
mod status;
mod sweep;
mod table;
mod transfer;
mod usage;
mod volume;
mod writer;

pub use block_bits::BlockBits;
pub use cache::PageCache;
pub use checkpoint::LoadError;
pub use cluster::Services;
pub use compaction::{Compactor, Fetch, Repair, Surveys, recover_forwardings};
pub use error::{Error, OpenError};
pub use extent::StoredRun;
pub use groups::Groups;
pub use history::{
    REPLAY_WORKER, Timeline, Traffic, locate, open_second, open_snapshot, replay, size_at,
    take_point, traffic,
};
pub use journal::{HolderId, JournalDirectory};
pub use key::{KeyCost, VolumeKey, WrongKey, change_secret, new_key, protect, unprotect};
pub use losses::Losses;
pub use needs::Needs;
pub use open::{open, open_again};
pub use options::{Aging, Options, Prepared, SnapshotHook};
#[cfg(feature = "planted")]
pub use planted::{InjectedBug, plant};
pub use read::Content;
pub use record::{Envelope, PAGE, StoredPage};
pub use recovery::{LogNeeds, awaited_for_end, log_needs};
pub use request::Info;
pub use restore::{restore, rewind, rewind_to_size};
pub use session::share;
pub use snapshot::{Change, changes};
pub use sweep::sweep_closed;
pub use transfer::{BlockLayout, Builder, StoredReader, page_ranges};
pub use usage::{
    SnapshotUsage, VolumeUsage, is_slow_to_count, needed_blocks, recorded_usage, snapshot_usage,
    stored_pages, volume_usage,
};
pub use volume::Volume;
