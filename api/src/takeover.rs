//! Finishes the jobs whose daemons have stopped. It goes by the revisions of their heartbeats, and compares no clocks.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_backup::{JobRunner, Row, Tables};
use torus_base::{Run, Worker, WorkerError, chain};
use torus_client::{Code, Failure};
use torus_dial::Caller;
use torus_metadata::Revision;
use uuid::Uuid;

use crate::backend::{Backend, Secure};
use crate::jobs::{HEARTBEAT, Record, parse_key};
use crate::operations;
use crate::reply::Reply;

/// Three heartbeats are missing then.
const SILENCE_MAX: Duration = Duration::from_secs(7);

pub(crate) struct Takeover {
    backend: Arc<Backend>,
    local: Tables,
    /// By their credentials and IDs.
    jobs: JobRunner<Record, (Uuid, Uuid)>,
    /// The last heartbeat of each job with a task, and when it was first seen.
    heartbeats: BTreeMap<(String, Revision), Instant>,
}

impl Takeover {
    pub(crate) fn new(backend: &Arc<Backend>, secure: &Secure) -> Self {
        let (backend, local) = (Arc::clone(backend), Tables(Arc::clone(&secure.local)));
        Self { backend, local, jobs: JobRunner::default(), heartbeats: BTreeMap::new() }
    }

    /// Of the daemons that try, one succeeds.
    async fn take(&mut self, mut row: Row<Record>) -> Result<(), Failure> {
        // It may be of a later version.
        let operation =
            operations::named(&row.value.operation).filter(|it| it.continuation.is_some());
        let Some((operation, (user, id))) =
            operation.zip(parse_key(&row.key).filter(|job| self.jobs.may_claim(job)))
        else {
            return Ok(());
        };
        let jobs = self.backend.jobs(user);
        let tables = jobs.tables.clone();
        let caller = self.caller(user, &row.value);
        let backend = Arc::clone(&self.backend);
        let work = async move |row: Row<Record>| {
            tracing::info!(job = %id, operation = operation.route.id, "taking over a job");
            let Record { turn, task, .. } = row.value;
            let (Some(caller), Some(continuation), Some(task)) =
                (caller, &operation.continuation, task)
            else {
                let why =
                    "the daemon of this job has stopped, and its credentials are no longer valid";
                let failure = Failure::new(Code::Forbidden, why)
                    .with_hint("check whether the change has taken effect");
                let failed = async { failure.into() };
                return jobs.run((id, turn), &Default::default(), failed).await.is_some();
            };
            let call = backend.call(caller);
            call.progress.note_task(task.clone());
            let work = async {
                let reply = (continuation.finish)(&call, &task).await.unwrap_or_else(Reply::from);
                operations::in_own_words(reply, operation)
            };
            jobs.run((id, turn), &call.progress, work).await.is_some()
        };
        row.value.turn += 1;
        match self.jobs.claim(&tables, row, ((user, id), ()), work).await.map_err(Failure::from) {
            Err(failure) if failure.code() == Code::Conflict => Ok(()),
            claimed => claimed,
        }
    }

    fn caller(&self, credentials: Uuid, record: &Record) -> Option<Caller> {
        let user = self.backend.secure.as_ref()?.credentials.owner(credentials)?;
        let address = record.host.as_ref().and_then(|it| it.parse().ok());
        let address = address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        Some(Caller { user: Some(Arc::new((credentials, user))), address })
    }
}

impl Worker for Takeover {
    fn name(&self) -> &'static str {
        "api-jobs"
    }

    async fn wait(&mut self) {
        sleep(HEARTBEAT).await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        while self.jobs.take_ended().is_some() {}
        // A daemon may wait for its cluster, or for a majority, for a long time.
        self.jobs.refresh(&self.local).await.map_err(|it| WorkerError::Postponed(chain(&it)))?;
        let (former, now) = (std::mem::take(&mut self.heartbeats), Instant::now());
        let mut abandoned = Vec::new();
        for row in self.jobs.rows().values().filter(|row| row.value.task.is_some()) {
            let heartbeat = (row.key.clone(), row.revision);
            let since = former.get(&heartbeat).copied().unwrap_or(now);
            abandoned.extend((now - since > SILENCE_MAX).then(|| row.clone()));
            self.heartbeats.insert(heartbeat, since);
        }
        for row in abandoned {
            self.take(row).await.map_err(|failure| WorkerError::Postponed(failure.line()))?;
        }
        Ok(())
    }
}
