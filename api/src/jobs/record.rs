//! A job as the metadata keeps it, and as callers see it.

use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};
use torus_client::clock::now_ms;
use torus_client::{Code, Failure};
use torus_dial::Caller;
use torus_metadata::Table;
use uuid::Uuid;

use crate::reply::{Error, Reply};

/// Without a heartbeat for this long, a job without a task counts as lost. A wrong clock changes only what is reported.
const LOST_AFTER_MS: u64 = 120_000;

#[derive(Clone, Default, Encode, Decode)]
pub(crate) struct Record {
    #[n(0)]
    pub(crate) operation: String,
    /// Of the parameters and the body.
    #[n(1)]
    pub(super) fingerprint: String,
    #[n(2)]
    pub(crate) started_ms: u64,
    #[n(3)]
    pub(super) updated_ms: u64,
    #[n(4)]
    pub(super) progress: Option<String>,
    #[n(5)]
    pub(super) reply: Option<Reply>,
    /// Version 0.2.0 records neither this nor what follows.
    #[n(6)]
    pub(crate) user: Option<String>,
    /// The address of the caller.
    #[n(7)]
    pub(crate) host: Option<String>,
    /// The method and the path.
    #[n(8)]
    pub(super) request: Option<String>,
    /// The JSON of a [`Task`](crate::task::Task), while it runs.
    #[n(9)]
    pub(crate) task: Option<String>,
    /// How often another daemon has taken over. It tells the former one to stop.
    #[n(10)]
    #[cbor(default)]
    pub(crate) turn: u32,
    #[n(11)]
    #[cbor(default)]
    pub(super) is_cancelled: bool,
}

impl torus_backup::Value for Record {
    const TABLE: Table = Table::Requests;
}

/// A change that is in progress, or has ended.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Job {
    pub(crate) id: Uuid,
    /// Like `operator/ann`.
    user: Option<String>,
    /// The method and the path.
    request: Option<String>,
    /// Its state is then `failed`.
    cancelled: bool,
    operation: String,
    state: JobState,
    pub(crate) started_ms: u64,
    /// What it was last doing.
    progress: Option<String>,
    /// What the operation returns, once it has succeeded.
    result: Option<Map<String, Value>>,
    error: Option<Error>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, serde::Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum JobState {
    Running,
    Succeeded,
    Failed,
}

impl Record {
    pub(crate) fn new(
        operation: &str,
        fingerprint: Uuid,
        caller: &Caller,
        request: String,
    ) -> Self {
        let started_ms = now_ms();
        Self {
            operation: operation.to_owned(),
            fingerprint: fingerprint.to_string(),
            started_ms,
            updated_ms: started_ms,
            user: Some(caller.to_string()),
            host: Some(caller.address.to_string()),
            request: Some(request),
            ..Self::default()
        }
    }

    /// `None` while it runs.
    pub(crate) fn reply(&self) -> Option<Reply> {
        let lost = || {
            Failure::new(Code::Interrupted, "the daemon of this job has stopped or is cut off")
                .with_hint(
                    "check whether the change has taken effect, and if not, repeat it with a new \
                     key",
                )
                .into()
        };
        let is_lost = self.task.is_none() && self.updated_ms + LOST_AFTER_MS < now_ms();
        self.reply.clone().or_else(|| is_lost.then(lost))
    }

    pub(crate) fn state(&self) -> JobState {
        match self.reply() {
            None => JobState::Running,
            Some(Reply { status: ..400, .. }) => JobState::Succeeded,
            Some(_) => JobState::Failed,
        }
    }

    pub(super) fn is_run_in(&self, turn: u32) -> bool {
        self.turn == turn && self.reply.is_none()
    }

    pub(crate) fn job(self, id: Uuid) -> Result<Job, Failure> {
        let (state, result, error) = match self.reply() {
            None => (JobState::Running, None, None),
            Some(Reply { status: ..400, json, .. }) => {
                (JobState::Succeeded, serde_json::from_str(&json)?, None)
            }
            Some(Reply { json, .. }) => (JobState::Failed, None, serde_json::from_str(&json)?),
        };
        let Self {
            user, request, is_cancelled: cancelled, operation, started_ms, progress, ..
        } = self;
        Ok(Job {
            id,
            user,
            request,
            cancelled,
            operation,
            state,
            started_ms,
            progress,
            result,
            error,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_level_9_is_read() {
        let record: Record =
            minicbor::decode(b"\x86\x62op\x61f\x01\x02\x64half\x82\x18\xc8\x62{}").unwrap();
        assert_eq!((&*record.fingerprint, record.updated_ms), ("f", 2));
        let job = serde_json::to_string(&record.job(Uuid::nil()).unwrap()).unwrap();
        assert!(job.ends_with(r#""op","state":"succeeded","started_ms":1,"progress":"half","result":{},"error":null}"#), "{job}");
    }

    #[test]
    fn a_job_without_heartbeats_has_failed_unless_another_daemon_can_finish_it() {
        assert!(Record { updated_ms: now_ms(), ..Record::default() }.reply().is_none());
        assert!(Record::default().reply().unwrap().json.contains("interrupted"));
        assert!(Record { task: Some("{}".to_owned()), ..Record::default() }.reply().is_none());
    }
}
