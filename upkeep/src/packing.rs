//! Decides when the short blocks of the store are packed into shared slots.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use torus_base::{Run, Worker, WorkerError, poll_while};
use torus_distributor::{StoreService, StoreWork};
use torus_metadata_core::{FeatureLevel, MetadataService, Queries};

/// Before this level, a daemon can still go back to a version that does not know shared slots.
const LEVEL: FeatureLevel = FeatureLevel(7);
/// How often the short blocks are counted.
const INTERVAL: Duration = Duration::from_secs(2);
/// This many blocks are packed at once, with one sync.
const BATCH: usize = 128;
/// The threshold in a nearly full store. It is lower, because deleted pieces free no space until the rest are packed.
const BATCH_WHEN_FULL: usize = 4;
/// How long a smaller batch is delayed: the writer of a busy volume deletes its short blocks soon.
const DELAY_MAX: Duration = Duration::from_secs(600);

pub(crate) struct Packer {
    store_service: Arc<StoreService>,
    work: StoreWork,
    metadata: Arc<dyn MetadataService>,
    is_allowed: bool,
}

impl Packer {
    pub(crate) fn new(
        store_service: Arc<StoreService>,
        work: StoreWork,
        metadata: Arc<dyn MetadataService>,
    ) -> Self {
        Self { store_service, work, metadata, is_allowed: false }
    }
}

impl Worker for Packer {
    fn name(&self) -> &'static str {
        "packing"
    }

    async fn wait(&mut self) {
        let began = Instant::now();
        sleep(INTERVAL).await;
        let enough =
            || if self.store_service.usage().is_nearly_full() { BATCH_WHEN_FULL } else { BATCH };
        poll_while(INTERVAL, || {
            self.store_service.store().short_blocks() < enough() && began.elapsed() < DELAY_MAX
        })
        .await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        if !self.store_service.is_usable() {
            return Err(WorkerError::postponed("the store does not work; see 'torusctl status'"));
        }
        self.is_allowed = self.is_allowed || self.metadata.level().await? >= LEVEL;
        if !self.is_allowed {
            return Err(WorkerError::until_upgraded());
        }
        let store_service = Arc::clone(&self.store_service);
        let batches = store_service.store().short_blocks().div_ceil(BATCH);
        let pack = move || (0..batches).try_for_each(|_| store_service.pack(BATCH));
        Ok(match self.work {
            StoreWork::OnThreads => spawn_blocking(pack).await?,
            StoreWork::InPlace => pack(),
        }?)
    }
}
