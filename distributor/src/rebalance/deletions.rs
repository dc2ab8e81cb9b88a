//! Drops the blocks and the fences of volumes that were deleted for good. It asks no other peer, and no pass holds it up.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;
use torus_base::{Run, Worker, WorkerError};
use torus_blockstore::BlockRef;
use torus_metadata_core::Known;

use super::context::Context;
use crate::service::listing::last_in;

/// The most blocks that are dropped with one sync.
const BATCH: usize = 4096;
/// Deletions often come in groups.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// The fences of deleted volumes are removed when there are this many, as that rewrites their file.
const FENCES_MAX: usize = 1024;

/// The worker. Blocks that a stale writer stores after its run are left to the passes.
pub(super) struct Deletions {
    context: Context,
    /// Notified when blocks were dropped, as they are still in the count.
    dropped: Arc<Notify>,
    /// How many volumes were deleted when the last complete run began.
    done: Option<u64>,
}

fn deleted(known: &Known) -> Option<u64> {
    known.all.as_ref().map(|all| all.deleted())
}

impl Deletions {
    pub(super) fn new(context: Context, dropped: Arc<Notify>) -> Self {
        Self { context, dropped, done: None }
    }

    /// The next blocks of deleted volumes. It looks at one block of each other volume.
    fn next_batch(&self, mut after: Option<BlockRef>) -> Vec<BlockRef> {
        let (store, mut batch) = (self.context.service.store(), Vec::new());
        while let Some((next, _)) = store.list(after, 1).pop().filter(|_| batch.len() < BATCH) {
            if self.context.is_deleted(next.volume) {
                let names = store.list(after, BATCH - batch.len()).into_iter().map(|it| it.0);
                batch.extend(names.take_while(|name| name.volume == next.volume));
            }
            after = last_in(next.volume);
        }
        batch
    }
}

impl Worker for Deletions {
    fn name(&self) -> &'static str {
        "deletions"
    }

    async fn wait(&mut self) {
        self.context
            .view
            .wait_for(|known| deleted(known).filter(|it| Some(*it) != self.done))
            .await;
        sleep(DEBOUNCE).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        let context = &self.context;
        if run.is_requested() {
            context.view.catch_up().await?;
        }
        let known = deleted(&context.view.read());
        let mut batch = self.next_batch(None);
        while let Some(&last) = batch.last() {
            if run.must_stop() {
                return Ok(());
            }
            context.drop_deleted(batch).await?;
            self.dropped.notify_one();
            batch = self.next_batch(Some(last));
        }
        let mut fenced = context.service.fences.volumes();
        fenced.retain(|volume| context.is_deleted(*volume));
        if fenced.len() >= FENCES_MAX {
            context
                .run_blocking(move |service| service.fences.forget(&fenced))
                .await
                .transpose()?;
        }
        self.done = known;
        Ok(())
    }
}
