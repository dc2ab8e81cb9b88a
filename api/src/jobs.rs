//! Every change is a job. It is recorded in the metadata before it begins, so any daemon can say how it has ended, and a
//! repeated request finds it and does nothing.

mod record;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use torus_backup::{Row, Tables, insert};
use torus_base::retry;
use torus_client::clock::now_ms;
use torus_client::{Code, Failure};
use torus_metadata::RecordEdit;
use uuid::Uuid;

pub(crate) use self::record::{Job, JobState, Record};
use crate::reply::Reply;

pub(crate) const HEARTBEAT: Duration = Duration::from_secs(2);
const KEPT_MS: u64 = 24 * 3_600_000;
/// For each user.
const KEPT_MAX: usize = 1000;
/// How often a result is offered to metadata that does not answer.
const SAVE_ATTEMPTS: u32 = 100;

/// What a job has to tell its record.
#[derive(Default)]
pub(crate) struct Progress {
    step: Mutex<Option<String>>,
    task: Mutex<Option<String>>,
    /// The next heartbeat is due now.
    urgent: Notify,
    is_given_up: AtomicBool,
}

impl Progress {
    pub(crate) fn note(&self, step: String) {
        *self.step.lock() = Some(step);
    }

    pub(crate) fn note_task(&self, json: String) {
        *self.task.lock() = Some(json);
        self.urgent.notify_one();
    }

    /// Ends the heartbeats once the record has the task, so that a takeover follows.
    pub(crate) async fn give_up<T>(&self) -> T {
        self.is_given_up.store(true, Ordering::Relaxed);
        pending().await
    }
}

/// The jobs of one user. The key of each is `CREDENTIALS/ID`.
#[derive(Clone)]
pub(crate) struct Jobs {
    /// With the rights of the daemon.
    pub(crate) tables: Tables,
    pub(crate) user: Uuid,
}

/// The credentials and the ID of the job with this key. `None` for a [claim](Jobs::claim).
pub(crate) fn parse_key(key: &str) -> Option<(Uuid, Uuid)> {
    let (user, id) = key.split_once('/')?;
    user.parse().ok().zip(id.parse().ok())
}

impl Jobs {
    /// Records a job. Returns `false` if an earlier request has done so.
    pub(crate) async fn begin(&self, id: Uuid, new: &Record) -> Result<bool, Failure> {
        if self.is_first(insert(&self.key(id), new)).await? {
            return Ok(true);
        }
        let earlier = self.find(id).await?;
        if (&earlier.operation, &earlier.fingerprint) != (&new.operation, &new.fingerprint) {
            return Err(Failure::usage("this Idempotency-Key belongs to another request")
                .with_hint("use a new one for each change"));
        }
        Ok(false)
    }

    /// Makes an edit, unless another one of its record has come first.
    async fn is_first(&self, edit: RecordEdit) -> Result<bool, Failure> {
        match self.tables.commit(vec![edit]).await.map_err(Failure::from) {
            Err(failure) if failure.code() == Code::Conflict => Ok(false),
            committed => committed.map(|_| true),
        }
    }

    /// Reserves a version of a thing until the job has ended or reached its task. Returns `false` if another job has it.
    pub(crate) async fn claim(&self, id: Uuid, version: Uuid) -> Result<bool, Failure> {
        // Older daemons take every row of the table for a job.
        let claim = Record { fingerprint: self.key(id), updated_ms: now_ms(), ..Record::default() };
        let key = format!("claims/{version}");
        let Some(former) = self.tables.get::<Record>(&key).await? else {
            return self.is_first(insert(&key, &claim)).await;
        };
        let holder = self.tables.get::<Record>(&former.value.fingerprint).await?;
        let is_held =
            holder.is_some_and(|it| it.value.reply().is_none() && it.value.task.is_none());
        Ok(!is_held && self.is_first(Row { value: claim, ..former }.save()).await?)
    }

    /// Records the progress and the result of `work`. Drops it if the job is cancelled, or taken over after this `turn`.
    pub(crate) async fn run(
        &self,
        (id, turn): (Uuid, u32),
        progress: &Progress,
        work: impl Future<Output = Reply>,
    ) -> Option<Reply> {
        let key = self.key(id);
        let save = async |reply: Option<&Reply>| {
            let change = |it: &mut Record| {
                if it.is_run_in(turn) {
                    (it.updated_ms, it.progress) = (now_ms(), progress.step.lock().clone());
                    it.task = progress.task.lock().clone().filter(|_| reply.is_none());
                    it.reply = reply.map(Reply::without_secret);
                }
            };
            self.tables.update(&key, change).await
        };
        let heartbeats = async {
            loop {
                drop(timeout(HEARTBEAT, progress.urgent.notified()).await);
                let is_last = progress.is_given_up.load(Ordering::Relaxed);
                // After a failure, the next one may succeed.
                if save(None).await.is_ok() && is_last {
                    return None;
                }
                match self.find(id).await {
                    Ok(now) if !now.is_run_in(turn) => return now.reply,
                    _ => {}
                }
            }
        };
        let reply = tokio::select! {
            reply = work => reply,
            reply = heartbeats => return reply,
        };
        let mut attempts = 1..SAVE_ATTEMPTS;
        if let Err(error) =
            retry(HEARTBEAT, || save(Some(&reply)), |_| attempts.next().is_some()).await
        {
            tracing::warn!(%error, job = %id, status = reply.status, "cannot record the result of a job");
        }
        Some(reply)
    }

    /// For a job whose task was cancelled. Its daemon may have taken that for a failure already.
    pub(crate) async fn mark_cancelled(&self, id: Uuid) -> Result<(), Failure> {
        let reply = Reply::from(Failure::new(Code::Interrupted, "the job was cancelled"));
        let change = |it: &mut Record| {
            if it.state() != JobState::Succeeded {
                (it.reply, it.task, it.is_cancelled) = (Some(reply.clone()), None, true);
                it.updated_ms = now_ms();
            }
        };
        self.tables.update(&self.key(id), change).await?;
        match self.find(id).await?.state() {
            JobState::Succeeded => Err(Failure::new(Code::WrongState, "this job has just ended")
                .with_hint("check its result: the cancellation may have undone it")),
            _ => Ok(()),
        }
    }

    pub(crate) async fn find(&self, id: Uuid) -> Result<Record, Failure> {
        let missing = || {
            Failure::new(Code::NotFound, format!("these credentials have no job {id}"))
                .with_hint("jobs are kept for a day")
        };
        Ok(self.tables.get(&self.key(id)).await?.ok_or_else(missing)?.value)
    }

    /// Those of all users, each with its credentials and its ID.
    pub(crate) async fn of_all(&self) -> Result<Vec<((Uuid, Uuid), Record)>, Failure> {
        let rows = self.tables.all::<Record>().await?.into_iter();
        Ok(rows.filter_map(|row| Some((parse_key(&row.key)?, row.value))).collect())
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
        row.value.task.is_none() && (*count > KEPT_MAX || row.value.updated_ms + KEPT_MS < now_ms)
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
            value: Record { updated_ms: now_ms(), ..Record::default() },
        };
        let rows: Vec<_> =
            (1..=1001).map(|number| row("busy", number)).chain([row("quiet", 0)]).collect();
        assert_eq!(
            expired(rows.clone(), now_ms()).iter().map(|it| &it.key).collect::<Vec<_>>(),
            ["busy/1"]
        );
        assert_eq!(expired(rows, now_ms() + 2 * KEPT_MS).len(), 1002);
    }
}
