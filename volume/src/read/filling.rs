//! Reads of a volume that is [being filled](crate::transfer) ask for the pages that are still to come.

use std::time::Duration;

use tokio::time::sleep;
use torus_blockstore::BlockRef;
use torus_metadata_core::{Command, Feed, Volume};

use crate::Error;
use crate::cluster::Cluster;
use crate::retry::RETRY_DELAY;
use crate::snapshot_position::is_before;

/// A reader that waits for a block asks for it again after this many attempts.
const WAITS_PER_REQUEST: u32 = 32;

/// Whether a block may be missing because the volume is being filled.
pub(super) fn is_to_come(cluster: &Cluster, block: BlockRef) -> bool {
    let is_reserved = |volume: &Volume| {
        let Some(Feed::Filling { snapshot, .. }) = volume.feed else { return false };
        volume.snapshots.iter().any(|it| it.id == snapshot && is_before(block, &it.head))
    };
    cluster.view.read().volume(block.volume, is_reserved) == Some(true)
}

/// Asks the peer that fills the volume for a page, and pauses. The reader has paused `waits` times before.
pub(super) async fn wait_for_page(cluster: &Cluster, page: u64, waits: u32) -> Result<(), Error> {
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
