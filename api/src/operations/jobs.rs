//! Lists, shows and cancels jobs.

use std::time::Duration;

use torus_client::cluster::wait_for;
use torus_client::{Code, Failure};
use torus_metadata::FeatureLevel;
use torus_metadata::Privilege::{self, Admin, Viewer, Writer};
use uuid::Uuid;

use crate::call::Call;
use crate::input::{Empty, inputs};
use crate::jobs::{Job, JobState, Jobs, Record};
use crate::operation::{Operation, get, post};
use crate::paging::{filters, lists, passes, timed};
use crate::task::not_cancellable;

/// How long a job may take to begin its task.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/jobs", "list_jobs", "List the jobs, the oldest first; a client sees only its own")
            .calls(list),
        get("/jobs/{job}", "get_job", "Show a job").calls(show),
        post(
            "/jobs/{job}/cancel",
            "cancel_job",
            "Stop a job; only an admin can stop those of others",
        )
        .needs(Writer)
        .calls(cancel),
    ]
}

inputs! {
    struct OfJob {
        job: Uuid,
        /// Whose job it is, like `operator/ann`; by default, the caller's. Two users who send the same key get the same ID.
        user: Option<String>,
    }

    pub(super) struct Cancellation {
        /// Cancel a restore or an import too. The volume then lacks what was not copied.
        #[serde(default)]
        pub(super) force: bool,
    }
}

filters! {
    struct Filter {
        state: Option<JobState>,
        /// Like `create_backup`.
        operation: Option<String>,
        /// Like `operator/ann`.
        user: Option<String>,
    }
}

lists! {
    JobList { jobs: Job }
}

impl OfJob {
    async fn find(&self, call: &Call, for_others: Privilege) -> Result<(Jobs, Record), Failure> {
        call.cluster.require(FeatureLevel::API).await?;
        let Some(name) = &self.user else {
            return Ok((call.jobs.clone(), call.jobs.find(self.job).await?));
        };
        let (mut found, may_all) = (call.jobs.of_all().await?, call.require(for_others));
        found.retain(|((user, id), it)| {
            (*id, it.user.as_ref()) == (self.job, Some(name))
                && (may_all.is_ok() || *user == call.jobs.user)
        });
        match found.pop() {
            Some(((user, _), record)) if found.is_empty() => {
                Ok((Jobs { user, ..call.jobs.clone() }, record))
            }
            Some(_) => {
                Err(Failure::new(Code::Ambiguous, "this user has several jobs with this ID")
                    .with_hint("use the credentials that have begun it, and leave out `user`"))
            }
            None => may_all.and(Err(Failure::new(Code::NotFound, "this user has no such job"))),
        }
    }
}

async fn list(call: &Call, filter: Filter, _: Empty) -> Result<JobList, Failure> {
    call.cluster.require(FeatureLevel::API).await?;
    let (mut found, sees_all) = (call.jobs.of_all().await?, call.require(Viewer).is_ok());
    found.retain(|((user, _), it)| {
        (sees_all || *user == call.jobs.user)
            && filter.state.is_none_or(|state| state == it.state())
            && passes(filter.operation.as_ref(), &it.operation)
            && passes(filter.user.as_ref(), it.user.as_deref().unwrap_or_default())
    });
    found.sort_by_key(|(_, it)| it.started_ms);
    let jobs: Result<Vec<_>, _> = found.into_iter().map(|((_, id), it)| it.job(id)).collect();
    Ok(filter.paging().cut(jobs?, |it| timed(it.started_ms, it.id))?.into())
}

async fn show(call: &Call, path: OfJob, _: Empty) -> Result<Job, Failure> {
    path.find(call, Viewer).await?.1.job(path.job)
}

async fn cancel(call: &Call, path: OfJob, body: Cancellation) -> Result<Empty, Failure> {
    let ((jobs, record), job) = (path.find(call, Admin).await?, path.job);
    let continuation = super::named(&record.operation).and_then(|it| it.continuation.as_ref());
    let continuation = continuation.ok_or_else(not_cancellable)?;
    let task = wait_for(BEGIN_TIMEOUT, async || match jobs.find(job).await? {
        now if now.state() == JobState::Running => Ok(now.task),
        _ => Err(Failure::new(Code::WrongState, "this job has ended")),
    });
    let early =
        || Failure::new(Code::Conflict, "this job is still starting").with_hint("try again");
    (continuation.cancel)(call, &task.await?.ok_or_else(early)?, body.force).await?;
    jobs.mark_cancelled(job).await.map(|()| Empty {})
}
