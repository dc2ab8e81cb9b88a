//! Gives orders to a daemon, and waits for the jobs that they begin.

use std::time::Duration;

use tokio::time::sleep;
use torus_backup::{Answer, BackupRequest, JOBS_WORKER, Job, StoreSettings, Tables};
use torus_base::chain;
use torus_metadata::{FeatureLevel, Feed};

use crate::advice::refused;
use crate::cluster::Cluster;
use crate::observer::Observer;
use crate::size::Bytes;
use crate::status::problems::workers::await_worker;
use crate::{Code, Failure};

const POLL: Duration = Duration::from_millis(50);
/// A command stops waiting for a job that has failed so often in a row.
const FAILURES: u32 = 4;

impl Cluster {
    /// The records. Fails while some peers are too old for them.
    pub async fn tables(&self) -> Result<Tables, Failure> {
        self.check_level(FeatureLevel::BACKUPS).await?.map_err(|refusal| refused(&refusal))?;
        Ok(Tables(self.meta()))
    }

    pub async fn order(&self, order: BackupRequest) -> Result<Answer, Failure> {
        self.tables().await?;
        let (address, _) = self.administer(self.admin.first_status()).await?;
        let answer = self.send_order(&address, order.to_bytes()).await.map_err(|error| {
            Failure::new(Code::Unavailable, chain(&error))
                .with_hint("check whether the command has taken effect, or repeat it")
        })?;
        let mut answer = Answer::from_bytes(&answer)?;
        // A daemon of another version may send no code, or one that this version lacks.
        let code =
            answer.error_code.as_ref().and_then(|code| code.parse().ok()).unwrap_or(Code::Failed);
        answer.error.take().map_or(Ok(answer), |error| Err(Failure::new(code, error)))
    }

    /// The store with this name or URL, or the only one.
    pub async fn store_name(&self, named: Option<&String>) -> Result<String, Failure> {
        let mut stores = self.tables().await?.all::<StoreSettings>().await?;
        if let Some(named) = named {
            stores.retain(|it| it.value.url == named.trim().trim_end_matches('/'));
        }
        match (named, &stores.into_iter().map(|it| it.key).collect::<Vec<_>>()[..]) {
            (_, [name]) | (Some(name), []) => Ok(name.clone()),
            (Some(url), all) => Err(Failure::usage(format!(
                "several stores are at {url}; name one of {}",
                all.join(", ")
            ))),
            (None, []) => Err(Failure::new(Code::NotFound, "there is no backup store")
                .with_hint("'torusctl backup store add URL' adds one")),
            (None, all) => Err(Failure::usage(format!(
                "there are several stores; add --store with one of {}",
                all.join(", ")
            ))),
        }
    }

    /// Waits until a job has ended, or `is_enough`.
    pub async fn await_job(
        &self,
        key: &str,
        observer: &dyn Observer,
        is_enough: impl AsyncFn(&Job) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        await_worker(JOBS_WORKER, self, observer, self.follow_job(key, observer, is_enough)).await
    }

    async fn follow_job(
        &self,
        key: &str,
        observer: &dyn Observer,
        is_enough: impl AsyncFn(&Job) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let tables = self.tables().await?;
        let mut first = None;
        while let Some(job) = tables.get::<Job>(key).await?.map(|row| row.value) {
            // The cause of earlier failures may just have been removed.
            let failures = job.failure.as_ref().map_or(0, |it| it.0);
            let (id, earlier) = first.get_or_insert((job.id, failures));
            *earlier = failures.min(*earlier);
            if job.id != *id || is_enough(&job).await? {
                break;
            }
            if let Some((_, error)) =
                job.failure.as_ref().filter(|_| failures - *earlier >= FAILURES)
            {
                return Err(Failure::failed(format!(
                    "the {} fails: {error}. The cluster keeps trying; see 'torusctl backup status'",
                    job.kind()
                )));
            }
            observer.step_of_peers(format!("{}: {} copied", job.kind(), Bytes(job.bytes())));
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Waits until the volumes of these jobs can be opened, or until they are `filled`.
    pub async fn await_fills(
        &self,
        keys: &[String],
        filled: bool,
        observer: &dyn Observer,
    ) -> Result<(), Failure> {
        let is_usable = async |job: &Job| {
            let volume = self.find_volume(job.volumes[0]).await?;
            let volume = volume
                .ok_or_else(|| Failure::new(Code::Conflict, "the volume was deleted meanwhile"))?;
            Ok(!filled && volume.feed != Some(Feed::Preparing))
        };
        for key in keys {
            self.await_job(key, observer, is_usable).await?;
        }
        Ok(())
    }
}
