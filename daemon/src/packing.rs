//! Decides when the short blocks of the store are packed into shared slots.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use torus_distributor::Keeper;
use torus_metadata::{FeatureLevel, MetadataService, Queries};

/// Before this level, a daemon can still go back to a version that does not know shared slots.
const LEVEL: FeatureLevel = FeatureLevel(7);
const TICK: Duration = Duration::from_secs(2);
/// This many blocks are packed at once, with one sync.
const BATCH: usize = 128;
/// Fewer wait for up to ten minutes: the writer of a busy volume deletes its short blocks soon.
const TICKS: u64 = 300;

pub(crate) async fn run(keeper: Arc<Keeper>, metadata: Arc<dyn MetadataService>) {
    let mut is_allowed = false;
    for tick in 1_u64.. {
        sleep(TICK).await;
        let short = keeper.store().short_blocks();
        if !keeper.is_usable() || (short < BATCH && tick % TICKS > 0) {
            continue;
        }
        is_allowed = is_allowed || metadata.level().await.is_ok_and(|level| level >= LEVEL);
        if is_allowed {
            let keeper = Arc::clone(&keeper);
            let pack = move || (0..short.div_ceil(BATCH)).try_for_each(|_| keeper.pack(BATCH));
            // The keeper reports a failure of the disk.
            drop(spawn_blocking(pack).await);
        }
    }
}
