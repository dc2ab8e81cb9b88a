//! A part of a job while this peer does it.

use std::cell::{Cell, OnceCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_base::RateLimit;
use torus_blockstore::VolumeId;
use torus_metadata_core::{Feed, RecordEdit, Refusal, Volume, VolumeEdit};
use torus_upkeep::VolumeHost;
use torus_volume::{Services, StoredReader};

use crate::agent::find_snapshot;
use crate::error::Result;
use crate::tables::retry_on_conflict;
use crate::{Agent, Error, Job, Part, Row, Series, Work};

/// How often a task reports its progress, and learns whether it must stop.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A request to the peers that takes this long is a problem. They get over the loss of one in less time.
const STALL: Duration = Duration::from_secs(30);

pub(crate) struct Task {
    pub(crate) agent: Rc<Agent>,
    /// The job as it was when the part was taken.
    pub(crate) job: Row<Job>,
    pub(crate) part: usize,
    /// This peer's share of the rate of the store.
    pub(crate) rate: Rc<RateLimit>,
    /// How far this attempt has come.
    bytes: Cell<u64>,
    /// Whether a request has waited too long since the last report.
    has_stalled: Cell<bool>,
    services: OnceCell<Rc<Services>>,
}

impl Task {
    pub(crate) fn new(agent: Rc<Agent>, job: Row<Job>, part: usize, rate: Rc<RateLimit>) -> Self {
        let Part { bytes, kept_bytes, .. } = job.value.parts[part];
        Self {
            bytes: Cell::new(kept_bytes.unwrap_or(bytes)),
            agent,
            job,
            part,
            rate,
            has_stalled: Cell::new(false),
            services: OnceCell::new(),
        }
    }

    /// Returns when the part is no longer that of this peer. Only progress beyond the earlier attempts ends a failure:
    /// otherwise one that always comes at the same place would never seem to last.
    pub(crate) async fn report(&self) {
        let mut furthest = self.job.value.parts[self.part].bytes;
        loop {
            sleep(REPORT_INTERVAL).await;
            let has_progress = self.bytes.get() > furthest;
            furthest = furthest.max(self.bytes.get());
            let updated = match self.has_stalled.take() && !has_progress {
                true => self.note_failure(&Error::Stalled).await,
                false => self.update(|job| _ = job.failure.take_if(|_| has_progress)).await,
            };
            if let Err(Error::NotNow) = updated {
                return;
            }
        }
    }

    /// Awaits a short request to the peers. It has no time limit, but the job counts as failing while it takes long.
    pub(crate) async fn watch<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        loop {
            match timeout(STALL, &mut request).await {
                Ok(done) => return done,
                Err(_) => self.has_stalled.set(true),
            }
        }
    }

    pub(crate) async fn give_back(&self, error: Error) -> Result<()> {
        let (agent, job) = (&self.agent, &self.job.value);
        let mut is_hopeless = matches!(
            error,
            Error::SnapshotGone { .. }
                | Error::SeriesGone
                | Error::LostForGood { .. }
                | Error::NoSuchStore { .. }
        ) || matches!(error.refusal(), Some(Refusal::NoSuchVolumeId { .. }));
        if !matches!(error, Error::NotNow) && !error.is_conflict() {
            self.note_failure(&error).await?;
        }
        // A standby takes no snapshots.
        is_hopeless |= matches!(error, Error::Snapshot(_))
            && agent.volumes(&job.volumes).await?.iter().any(|it| it.feed == Some(Feed::Standby));
        if !is_hopeless || !matches!(job.work, Work::Snapshots | Work::Backup { .. }) {
            return self.update(|job| job.parts[self.part].worker = None).await;
        }
        for volume in &job.volumes {
            let problem = format!("the last one was abandoned: {}", error.line());
            agent
                .tables
                .update(&Series::key(self.store(), *volume), |it: &mut Series| {
                    it.problem = Some(problem.clone())
                })
                .await?;
        }
        self.end(Vec::new(), Vec::new()).await
    }

    /// Makes a failure a problem of the cluster. Only the first of several is an event.
    pub(crate) async fn note_failure(&self, error: &Error) -> Result<()> {
        let count = self.own().await?.value.failure.map_or(1, |(count, _)| count.saturating_add(1));
        let line = self.agent.line_of(error);
        self.update(|job| job.failure = Some((count, line.clone()))).await?;
        if count == 1 {
            self.event("failed", &format!("failed: {line}")).await;
        }
        Ok(())
    }

    pub(crate) async fn event(&self, outcome: &str, predicate: &str) {
        let job = &self.job.value;
        let subject = format!("{} of {}", job.kind(), self.agent.names(&job.volumes).await);
        self.agent
            .event(
                &format!("{}-{outcome}", job.kind()),
                subject.clone(),
                format!("the {subject} {predicate}"),
            )
            .await;
    }

    /// The name of the job's store; empty without one.
    pub(crate) fn store(&self) -> &str {
        self.job.value.store.as_deref().unwrap_or("")
    }

    pub(crate) fn services(&self) -> &Services {
        self.services.get_or_init(|| self.agent.services())
    }

    pub(crate) async fn reader(&self, volume: &Volume, snapshot: &str) -> Result<StoredReader> {
        let snapshot = find_snapshot(volume, snapshot)?;
        Ok(self
            .watch(StoredReader::open(self.services(), volume, snapshot, &self.agent.options))
            .await?)
    }

    /// Adds to the data that it has copied.
    pub(crate) fn count(&self, bytes: u64) {
        self.bytes.set(self.bytes.get() + bytes);
    }

    /// Records that the next attempt begins with this segment, and copies again what is counted from now on.
    pub(crate) async fn resume_from(&self, segment: u64) -> Result<()> {
        self.update(|job| {
            let part = &mut job.parts[self.part];
            (part.segment, part.kept_bytes) = (segment, Some(self.bytes.get()));
        })
        .await
    }

    /// The job now. Fails unless this peer still has the part.
    pub(crate) async fn own(&self) -> Result<Row<Job>> {
        let holder = |job: &Job| (job.id, job.parts.get(self.part).and_then(|part| part.worker));
        let now = self.agent.tables.get(&self.job.key).await?;
        now.filter(|now| holder(&now.value) == holder(&self.job.value)).ok_or(Error::NotNow)
    }

    pub(crate) async fn update(&self, change: impl Fn(&mut Job)) -> Result<()> {
        retry_on_conflict(async || {
            let mut row = self.own().await?;
            let before = row.value.clone();
            let part = &mut row.value.parts[self.part];
            part.bytes = part.bytes.max(self.bytes.get());
            change(&mut row.value);
            if row.value == before {
                Ok(())
            } else {
                self.agent.tables.commit(vec![row.save()]).await.map(drop)
            }
        })
        .await
    }

    /// Marks the part as done, together with another change of the job.
    pub(crate) async fn end_part(&self, change: impl Fn(&mut Job)) -> Result<()> {
        self.update(|job| {
            let part = &mut job.parts[self.part];
            (part.is_done, part.worker, job.failure) = (true, None, None);
            change(job);
        })
        .await
    }

    /// Deletes the job, together with other edits.
    pub(crate) async fn end(
        &self,
        records: Vec<RecordEdit>,
        volumes: Vec<(VolumeId, VolumeEdit)>,
    ) -> Result<()> {
        retry_on_conflict(async || {
            let records = [&records[..], &[self.own().await?.delete()]].concat();
            self.agent.tables.commit_with(records, volumes.clone()).await.map(drop)
        })
        .await
    }
}
