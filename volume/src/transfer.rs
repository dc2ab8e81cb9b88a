//! Moves pages out of the cluster and into it, as they are stored. So peers can do it, which have no keys.
//!
//! A [`StoredReader`] reads a snapshot. A [`Builder`] writes a volume that has no writer. It can make the map before it
//! has the data. Then the volume can be used at once, and its readers ask for the blocks that are still to come.

mod builder;
mod compressed;
mod layout;
mod packer;
mod reader;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use torus_blockstore::{BlockRef, Epoch};
use torus_metadata::{Command, Feed, Volume};

pub use self::builder::Builder;
pub use self::layout::{BlockLayout, page_ranges};
pub(crate) use self::packer::Packer;
pub use self::reader::StoredReader;
use crate::Error;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::forwarding::unmarked;
use crate::record::{Envelope, Header, PAGE};
use crate::retry::RETRY_DELAY;
use crate::sweep::is_before;

/// A writer would wait for ever. A job reports the failure, and is tried again.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
/// A reader that waits for a block asks for it again after this many attempts.
const WAITS_PER_REQUEST: u32 = 32;

/// A page as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPage {
    /// Its place in the volume.
    pub number: u64,
    pub data: Bytes,
    /// Only if it is encrypted.
    pub envelope: Option<Envelope>,
}

impl StoredRun {
    /// Its pages, of which `data` has the bytes.
    pub(crate) fn stored_pages(self, header: &Header, mut data: Bytes) -> Option<Vec<StoredPage>> {
        let page = |(run, index): (Self, _)| StoredPage {
            number: run.page,
            data: data.split_to(PAGE as usize),
            envelope: header.envelope(index),
        };
        Some(self.pages().zip(self.index_in(header)?..).map(page).collect())
    }
}

/// Whether a block may be missing because the volume is being filled.
pub(crate) fn is_to_come(cluster: &Cluster, block: BlockRef) -> bool {
    let is_reserved = |volume: &Volume| {
        let Some(Feed::Filling { snapshot, .. }) = volume.feed else { return false };
        volume.snapshots.iter().any(|it| it.id == snapshot && is_before(block, &it.head))
    };
    cluster.view.read().volume(block.volume, is_reserved) == Some(true)
}

/// Asks the peer that fills the volume for a page, and pauses. The reader has paused `waits` times before.
pub(crate) async fn wait_for_page(cluster: &Cluster, page: u64, waits: u32) -> Result<(), Error> {
    let volume = cluster.identity.volume;
    if waits.is_multiple_of(WAITS_PER_REQUEST) {
        cluster.execute(Command::WantPage { volume, page }).await?;
        if waits > WAITS_PER_REQUEST {
            tracing::warn!(%volume, "a read waits for data from outside of the cluster; see 'torusctl backup status'");
        }
    }
    sleep(RETRY_DELAY.min(Duration::from_millis(2 + u64::from(waits)))).await;
    Ok(())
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
