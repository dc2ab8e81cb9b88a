//! Runs the jobs of a table on this daemon: those of backups, and those of the HTTP API.
//!
//! A daemon claims a job by changing its record, which fails if another one was first. The table's owner decides which jobs
//! are free, as each stores its claims in its own way. A former holder may still run for a while, so each step of a job is
//! harmless when it comes late, or commits only under its own claim.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;
use torus_base::{Backoff, catch_panic};
use torus_metadata_core::Revision;

use crate::error::Result;
use crate::{Row, Tables, Value};

/// The longest pause of a daemon after a job has failed on it. Readers may wait for it.
const PAUSE_MAX: Duration = Duration::from_secs(10);
const PAUSES: Backoff = Backoff::new(Duration::from_millis(800), PAUSE_MAX);

/// `K` identifies a job, and `C` is what the owner wants to remember of a running one.
pub struct JobRunner<T, K, C = ()> {
    known: (Revision, BTreeMap<String, Row<T>>),
    /// Each returns its job, and whether it has ended well.
    tasks: JoinSet<(K, bool)>,
    running: BTreeMap<K, C>,
    /// When the pause of each job ends that has failed here, and its next pauses.
    failed: BTreeMap<K, (Instant, Backoff)>,
}

impl<T, K, C> Default for JobRunner<T, K, C> {
    fn default() -> Self {
        Self {
            known: Default::default(),
            tasks: JoinSet::new(),
            running: BTreeMap::new(),
            failed: BTreeMap::new(),
        }
    }
}

impl<T: Value, K: Clone + Ord + 'static, C> JobRunner<T, K, C> {
    /// Reads the table again if it has changed.
    pub async fn refresh(&mut self, local: &Tables) -> Result<()> {
        self.failed.retain(|_, (end, _)| end.elapsed() < 20 * PAUSE_MAX);
        local.refresh(&mut self.known).await
    }

    pub fn rows(&self) -> &BTreeMap<String, Row<T>> {
        &self.known.1
    }

    pub fn running(&self) -> impl Iterator<Item = &C> {
        self.running.values()
    }

    /// Whether this daemon could claim the job: it neither runs it, nor pauses after a failure.
    pub fn may_claim(&self, job: &K) -> bool {
        !self.running.contains_key(job)
            && self.failed.get(job).is_none_or(|(end, _)| *end <= Instant::now())
    }

    /// Saves a row that has this daemon's claim, and starts `work`, which returns whether it has ended well. Fails with a
    /// conflict if the record has changed since it was read.
    pub async fn claim<F: Future<Output = bool> + 'static>(
        &mut self,
        tables: &Tables,
        mut row: Row<T>,
        (job, class): (K, C),
        work: impl FnOnce(Row<T>) -> F,
    ) -> Result<()> {
        assert!(self.may_claim(&job), "a daemon claims job {} twice", row.key);
        row.revision = tables.commit(vec![row.save()]).await?;
        self.running.insert(job.clone(), class);
        let work = catch_panic(work(row));
        self.tasks.spawn_local(async move { (job, work.await.unwrap_or(false)) });
        Ok(())
    }

    /// Waits until a job ends. `None` if none is running.
    pub async fn next_ended(&mut self) -> Option<C> {
        let ended = self.tasks.join_next().await?.ok()?;
        self.note_end(ended)
    }

    /// A job that has ended, if there is one.
    pub fn take_ended(&mut self) -> Option<C> {
        let ended = self.tasks.try_join_next()?.ok()?;
        self.note_end(ended)
    }

    fn note_end(&mut self, (job, is_ok): (K, bool)) -> Option<C> {
        let mut pauses = self.failed.remove(&job).map_or(PAUSES, |(_, pauses)| pauses);
        if !is_ok {
            self.failed.insert(job.clone(), (Instant::now() + pauses.pause(), pauses));
        }
        self.running.remove(&job)
    }
}
