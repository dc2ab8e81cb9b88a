//! Cancels backups, restores and imports.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_blockstore::VolumeId;
use torus_metadata_core::{Feed, VolumeEdit};

use crate::catalog::not_freed;
use crate::error::Result;
use crate::task::REPORT_INTERVAL;
use crate::world::now_ms;
use crate::{Agent, Error, Job, Plan, Row, Series, Work};

/// How long an order waits until the space of cancelled backups is free.
const FREEING: Duration = Duration::from_secs(30);

impl Agent {
    /// Cancels the backups of a volume, or else its fill. Returns warnings.
    pub(super) async fn cancel(&self, volume: VolumeId, force: bool) -> Result<Vec<String>> {
        let mut jobs = self.tables.all::<Job>().await?;
        jobs.retain(|it| it.value.volumes.contains(&volume));
        let backups: Vec<_> =
            jobs.extract_if(.., |it| matches!(it.value.work, Work::Backup { .. })).collect();
        if backups.is_empty() {
            return self.cancel_fill(volume, &jobs, force).await.map(|()| Vec::new());
        }
        let mut edits = Vec::new();
        for job in &backups {
            edits.push(job.delete());
            if let Some(mut plan) = self.tables.get::<Plan>(&job.key).await? {
                plan.value.last_ms = now_ms();
                edits.push(plan.save());
            }
        }
        self.tables.commit(edits).await?;
        let freed = async {
            for job in &backups {
                self.free_cancelled(&job.value).await?;
            }
            Ok(())
        };
        Ok(match timeout(FREEING, freed).await {
            Ok(Ok(())) => Vec::new(),
            Ok(Err(error)) => vec![not_freed(&Error::line(&error))],
            Err(_) => vec![not_freed("the store is slow")],
        })
    }

    /// Deletes what a backup has sent. It may be what has filled the store.
    async fn free_cancelled(&self, job: &Job) -> Result<()> {
        let (Work::Backup { begun: Some(_), .. }, Some(name)) = (&job.work, &job.store) else {
            return Ok(());
        };
        if job.parts.iter().any(|part| part.worker.is_some()) {
            // Its peers stop sending within this time. They may have sent more than they have reported.
            sleep(2 * REPORT_INTERVAL).await;
        } else if job.bytes() == 0 && job.failure.is_none() {
            return Ok(());
        }
        let store = self.store(name).await?;
        for volume in &job.volumes {
            if let Some(series) = self.tables.get::<Series>(&Series::key(name, *volume)).await? {
                let folder = store.folder(&series.value.folder);
                folder.collect(&self.own_jobs(folder.name, Some(&series.key)).await?).await?;
            }
        }
        Ok(())
    }

    async fn cancel_fill(&self, volume: VolumeId, jobs: &[Row<Job>], force: bool) -> Result<()> {
        let job = jobs
            .iter()
            .find(|it| matches!(it.value.work, Work::Fill { .. }))
            .ok_or(Error::NoJob)?;
        match self.volume(volume).await?.feed {
            // The job sees this, and ends.
            Some(Feed::Filling { .. }) if force => {
                let edit = if self.has_owners().await? {
                    VolumeEdit::Abandon
                } else {
                    VolumeEdit::Release
                };
                self.tables.commit_with(vec![job.save()], vec![(volume, edit)]).await.map(drop)
            }
            Some(Feed::Filling { .. }) => Err(Error::WouldLose),
            Some(Feed::Preparing) => Err(Error::Invalid {
                what: "the request",
                why: "the volume has no data yet; delete it",
            }),
            _ => Err(Error::NoJob),
        }
    }
}
