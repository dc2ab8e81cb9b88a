//! Every change is a job. It is recorded in the metadata before it begins, so any daemon can say how it has ended, and a
//! repeated request finds it and does nothing.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use minicbor::{Decode, Encode};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};
use tokio::time::sleep;
use torus_backup::{Row, Tables, insert};
use torus_base::retry;
use torus_client::clock::now_ms;
use torus_client::{Code, Failure};
use torus_metadata::Table;
use uuid::Uuid;

use crate::reply::{Error, Reply};

const HEARTBEAT: Duration = Duration::from_secs(2);
/// Without a heartbeat for this long, the daemon of a job counts as lost. A wrong clock changes only what is reported.
const LOST_AFTER_MS: u64 = 120_000;
const KEPT_MS: u64 = 24 * 3_600_000;
/// For each user.
const KEPT_MAX: usize = 1000;
/// How often a result is offered to metadata that does not answer.
const SAVE_ATTEMPTS: u32 = 100;

#[derive(Clone, Encode, Decode)]
pub(crate) struct Record {
    #[n(0)]
    operation: String,
    /// Of the parameters and the body.
    #[n(1)]
    fingerprint: String,
    #[n(2)]
    started_ms: u64,
    #[n(3)]
    updated_ms: u64,
    #[n(4)]
    progress: Option<String>,
    #[n(5)]
    reply: Option<Reply>,
}

impl torus_backup::Value for Record {
    const TABLE: Table = Table::Requests;
}

/// A change that is in progress, or has ended.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Job {
    id: Uuid,
    operation: String,
    state: JobState,
    started_ms: u64,
    /// What it was last doing.
    progress: Option<String>,
    /// What the operation returns, once it has succeeded.
    result: Option<Map<String, Value>>,
    error: Option<Error>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum JobState {
    Running,
    Succeeded,
    Failed,
}

impl Record {
    pub(crate) fn new(operation: &str, fingerprint: Uuid) -> Self {
        let (operation, fingerprint, started_ms) =
            (operation.to_owned(), fingerprint.to_string(), now_ms());
        Self {
            operation,
            fingerprint,
            started_ms,
            updated_ms: started_ms,
            progress: None,
            reply: None,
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
        self.reply.clone().or_else(|| (self.updated_ms + LOST_AFTER_MS < now_ms()).then(lost))
    }

    pub(crate) fn job(self, id: Uuid) -> Result<Job, Failure> {
        let (state, result, error) = match self.reply() {
            None => (JobState::Running, None, None),
            Some(Reply { status: ..400, json }) => {
                (JobState::Succeeded, serde_json::from_str(&json)?, None)
            }
            Some(Reply { json, .. }) => (JobState::Failed, None, serde_json::from_str(&json)?),
        };
        let Self { operation, started_ms, progress, .. } = self;
        Ok(Job { id, operation, state, started_ms, progress, result, error })
    }
}

/// The jobs of one user. The key of each is `CREDENTIALS/ID`.
pub(crate) struct Jobs {
    /// With the rights of the daemon.
    pub(crate) tables: Tables,
    pub(crate) user: Uuid,
}

impl Jobs {
    /// Records a job. Returns `false` if an earlier request has done so.
    pub(crate) async fn begin(&self, id: Uuid, new: &Record) -> Result<bool, Failure> {
        match self.tables.commit(vec![insert(&self.key(id), new)]).await.map_err(Failure::from) {
            Err(failure) if failure.code() == Code::Conflict => {}
            inserted => return inserted.map(|_| true),
        }
        let earlier = self.find(id).await?;
        if (&earlier.operation, &earlier.fingerprint) != (&new.operation, &new.fingerprint) {
            return Err(Failure::usage("this Idempotency-Key belongs to another request")
                .with_hint("use a new one for each change"));
        }
        Ok(false)
    }

    pub(crate) async fn run(
        &self,
        id: Uuid,
        progress: &Mutex<Option<String>>,
        work: impl Future<Output = Reply>,
    ) -> Reply {
        let key = self.key(id);
        let save = async |reply: Option<&Reply>| {
            let change = |it: &mut Record| {
                (it.updated_ms, it.progress, it.reply) =
                    (now_ms(), progress.lock().clone(), reply.cloned())
            };
            self.tables.update(&key, change).await
        };
        let heartbeats = async {
            loop {
                sleep(HEARTBEAT).await;
                // The next one may succeed.
                drop(save(None).await);
            }
        };
        let reply = tokio::select! {
            reply = work => reply,
            never = heartbeats => never,
        };
        let mut attempts = 1..SAVE_ATTEMPTS;
        if let Err(error) =
            retry(HEARTBEAT, || save(Some(&reply)), |_| attempts.next().is_some()).await
        {
            tracing::warn!(%error, job = %id, status = reply.status, "cannot record the result of a job");
        }
        reply
    }

    pub(crate) async fn find(&self, id: Uuid) -> Result<Record, Failure> {
        let missing = || {
            Failure::new(Code::NotFound, format!("these credentials have no job {id}"))
                .with_hint("jobs are kept for a day")
        };
        Ok(self.tables.get(&self.key(id)).await?.ok_or_else(missing)?.value)
    }

    /// Forgets the old jobs of all users.
    pub(crate) async fn prune(&self) -> Result<(), Failure> {
        let edits: Vec<_> =
            expired(self.tables.all().await?, now_ms()).iter().map(Row::delete).collect();
        for edits in edits.chunks(KEPT_MAX) {
            self.tables.commit(edits.to_vec()).await?;
        }
        Ok(())
    }

    fn key(&self, id: Uuid) -> String {
        format!("{}/{id}", self.user)
    }
}

fn expired(mut rows: Vec<Row<Record>>, now_ms: u64) -> Vec<Row<Record>> {
    let mut counts = BTreeMap::new();
    rows.sort_by_key(|row| Reverse(row.revision));
    rows.retain(|row| {
        let count = counts.entry(row.key.split('/').next().map(str::to_owned)).or_insert(0);
        *count += 1;
        *count > KEPT_MAX || row.value.updated_ms + KEPT_MS < now_ms
    });
    rows
}

#[cfg(test)]
mod tests {
    use torus_metadata::Revision;

    use super::*;

    #[test]
    fn a_busy_user_displaces_only_its_own_jobs() {
        let row = |user, number| Row {
            key: format!("{user}/{number}"),
            revision: Revision(number),
            value: Record::new("any", Uuid::nil()),
        };
        let rows: Vec<_> =
            (1..=1001).map(|number| row("busy", number)).chain([row("quiet", 0)]).collect();
        assert_eq!(
            expired(rows.clone(), now_ms()).iter().map(|it| &it.key).collect::<Vec<_>>(),
            ["busy/1"]
        );
        assert_eq!(expired(rows, now_ms() + 2 * KEPT_MS).len(), 1002);
    }

    #[test]
    fn the_record_of_level_9_is_read() {
        let record: Record =
            minicbor::decode(b"\x86\x62op\x61f\x01\x02\x64half\x82\x18\xc8\x62{}").unwrap();
        assert_eq!((&*record.fingerprint, record.updated_ms), ("f", 2));
        let job = serde_json::to_string(&record.job(Uuid::nil()).unwrap()).unwrap();
        assert!(job.ends_with(r#""op","state":"succeeded","started_ms":1,"progress":"half","result":{},"error":null}"#), "{job}");
    }

    #[test]
    fn a_job_without_heartbeats_has_failed() {
        let record = Record::new("any", Uuid::nil());
        assert!(record.reply().is_none());
        assert!(Record { updated_ms: 0, ..record }.reply().unwrap().json.contains("interrupted"));
    }
}
