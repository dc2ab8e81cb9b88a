//! Exports and imports pages in their stored form. This needs no key, so peers can do it.
//!
//! A [`StoredReader`] reads a snapshot. A [`Builder`] writes a volume that has no writer. It can make the map before it
//! has the data. Then the volume can be used at once, and its readers ask for the blocks that are still to come.

mod builder;
mod layout;
mod packer;
mod reader;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use torus_blockstore::{BlockRef, Epoch};

pub use self::builder::Builder;
pub use self::layout::{BlockLayout, page_ranges};
pub(crate) use self::packer::Packer;
pub use self::reader::StoredReader;
use crate::Error;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::forwarding::unmarked;
use crate::record::{Header, PAGE, StoredPage};

/// The time limit for storing a block. A writer would wait for ever, but a job reports the failure and is retried.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);

impl StoredRun {
    /// Splits `data`, the content of this run, into pages.
    pub(crate) fn stored_pages(self, header: &Header, mut data: Bytes) -> Option<Vec<StoredPage>> {
        let page = |(run, index): (Self, _)| StoredPage {
            number: run.page,
            data: data.split_to(PAGE as usize),
            envelope: header.envelope(index),
        };
        Some(self.pages().zip(self.index_in(header)?..).map(page).collect())
    }
}

/// Stores a block durably.
async fn store(cluster: &Cluster, block: BlockRef, data: Bytes) -> Result<(), Error> {
    // A compaction with the epoch of a writer may use the reserve.
    let may_use_reserve = unmarked(block).is_some() && cluster.identity.epoch > Epoch(0);
    if cluster.pool.space_for(block).free == 0 && !may_use_reserve {
        return Err(Error::NoSpace);
    }
    let stored = timeout(STORE_TIMEOUT, cluster.store_new(block, data)).await;
    stored.map_err(|_| Error::NotStored { block })?.map(drop)
}
