//! Applies the default schedules, makes jobs of the schedules that are due, and takes scheduled snapshots.
//!
//! A plan has at most one job. So what was missed is made up for once.

use std::collections::BTreeMap;

use torus_metadata_core::{RecordEdit, Snapshot, SnapshotOwner, Volume};

use crate::error::Result;
use crate::schedule::stamp;
use crate::tables::insert;
use crate::task::Task;
use crate::world::now_ms;
use crate::{Agent, Job, Plan, PlanKind, Row, Series, Tables, Work, defaults};

/// Records in one transaction.
const BATCH: usize = 64;

impl Plan {
    /// Whether schedules apply to a volume now.
    pub fn applies_to(volume: &Volume) -> bool {
        volume.trashed.is_none() && volume.retired.is_none() && !volume.is_fed_only()
    }
}

impl Row<Plan> {
    /// Saves a plan that has lost volumes, or deletes it with the last one.
    pub(crate) fn shrunk(&self) -> RecordEdit {
        if self.value.volumes.is_empty() { self.delete() } else { self.save() }
    }
}

impl Agent {
    /// Commits a batch of the edits that the defaults need. Returns whether there were any.
    pub(crate) async fn apply_defaults(&self, mut edits: Vec<RecordEdit>) -> Result<bool> {
        if edits.is_empty() {
            return Ok(false);
        }
        edits.truncate(BATCH);
        let mut jobs = Vec::new();
        for ended in edits.iter().filter(|it| it.value.is_none()) {
            jobs.extend(self.end_failing_job(&ended.key).await?);
        }
        self.tables.commit([edits, jobs].concat()).await.map(|_| true)
    }

    /// The edit that ends the job of a plan if it is failing, as it may do so because of a volume that has left the plan.
    pub(crate) async fn end_failing_job(&self, key: &str) -> Result<Option<RecordEdit>> {
        let job = self.tables.get::<Job>(key).await?;
        Ok(job.filter(|it| it.value.failure.is_some()).map(|it| it.delete()))
    }
}

/// What the defaults change, as far as this peer knows the volumes.
pub(super) fn of_defaults(agent: &Agent, plans: &BTreeMap<String, Row<Plan>>) -> Vec<RecordEdit> {
    let known = agent.host.view().read();
    known.all.as_ref().map_or_else(Vec::new, |all| defaults::edits(plans, &all.volumes, now_ms()))
}

pub(super) async fn begin_due(
    agent: &Agent,
    plans: &BTreeMap<String, Row<Plan>>,
    jobs: &BTreeMap<String, Row<Job>>,
) -> Result<()> {
    let now = now_ms();
    let is_due = |row: &&Row<Plan>| !jobs.contains_key(&row.key) && row.value.is_due(now);
    let begin = |row: &Row<Plan>| {
        let Plan { mut volumes, store, .. } = row.value.clone();
        volumes.retain(|id| agent.host.view().read().volume(*id, Plan::applies_to) == Some(true));
        let work = if store.is_some() {
            Work::Backup { is_full: false, begun: None }
        } else {
            Work::Snapshots
        };
        // The plan is saved too, so this fails if it has run since it was read.
        (!volumes.is_empty())
            .then(|| [row.save(), insert(&row.key, &Job::new(work, volumes, store.as_deref()))])
    };
    let edits: Vec<_> =
        plans.values().filter(is_due).filter_map(begin).take(BATCH / 2).flatten().collect();
    if !edits.is_empty() {
        agent.tables.commit(edits).await?;
        agent.wake.notify_one();
    }
    Ok(())
}

/// Removes the records of volumes that were deleted for good. Their backups stay.
pub(super) async fn forget_deleted(agent: &Agent, local: &Tables, known: &mut u64) -> Result<()> {
    let view = agent.host.view();
    let deleted = view.read().all.as_ref().map_or(*known, |all| all.deleted());
    if deleted == *known {
        return Ok(());
    }
    let is_deleted = |id| view.read().all.as_ref().is_some_and(|all| all.is_deleted(id));
    let series = local.all::<Series>().await?;
    let mut edits: Vec<_> =
        series.iter().filter(|it| is_deleted(it.value.volume)).map(Row::delete).collect();
    for mut plan in local.all::<Plan>().await? {
        let exempts_deleted = matches!(plan.value.kind, PlanKind::Exemption(id) if is_deleted(id));
        if plan.value.volumes.extract_if(.., |id| is_deleted(*id)).count() > 0 || exempts_deleted {
            edits.push(plan.shrunk());
        }
    }
    for batch in edits.chunks(BATCH) {
        agent.tables.commit(batch.to_vec()).await?;
    }
    *known = deleted;
    Ok(())
}

pub(super) async fn take_snapshots(task: &Task) -> Result<()> {
    let (agent, Row { key, value: job, .. }) = (&task.agent, &task.job);
    if let Some(Row { value: plan, .. }) = agent.tables.get::<Plan>(key).await? {
        let ids: Vec<_> =
            job.volumes.iter().copied().filter(|id| plan.volumes.contains(id)).collect();
        // The time of a whole second tells these from snapshots that a user has named so.
        let name = |ms: u64| {
            ms.is_multiple_of(1000).then(|| format!("{}{}", Snapshot::SCHEDULED, stamp(ms)))
        };
        let now = now_ms() / 1000 * 1000;
        if let Some(name) = name(now).filter(|_| plan.is_due(now)) {
            if agent
                .volumes(&ids)
                .await?
                .iter()
                .flat_map(|it| &it.snapshots)
                .any(|it| it.name == name)
            {
                return Err(crate::Error::NotNow);
            }
            agent.snapshot(&ids, &name, now, SnapshotOwner::Schedule).await?;
            agent.tables.update(key, |plan: &mut Plan| plan.last_ms = now).await?;
        }
        for volume in agent.volumes(&ids).await?.iter().filter(|it| it.retired.is_none()) {
            let named =
                volume.snapshots.iter().filter(|it| name(it.created_ms).as_ref() == Some(&it.name));
            let made = |it: &&Snapshot| (it.created_ms, it.owner.clone());
            agent.drop_snapshots(volume.id, expired(&plan, named.collect(), made)).await?;
        }
    }
    task.end(Vec::new(), Vec::new()).await
}

/// Snapshots from before level 9 have no owner, and neither has a user's imitation. Those expire too, but never take the
/// place of one that the schedule owns.
fn expired<T: Copy>(
    plan: &Plan,
    named: Vec<T>,
    made: impl Fn(&T) -> (u64, Option<SnapshotOwner>),
) -> Vec<T> {
    let among = |all| plan.expired(all, |it| plan.time_of(made(it).0));
    let owned = named.iter().copied().filter(|it| made(it).1 == Some(SnapshotOwner::Schedule));
    let mut expired = among(owned.collect());
    expired.extend(among(named).into_iter().filter(|it| made(it).1.is_none()));
    expired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_without_an_owner_expire_but_displace_none() {
        let plan = Plan::new(Vec::new(), "daily:2".parse().unwrap(), None);
        // The days of the snapshots, negative for those without an owner.
        let made = |day: &i64| {
            (day.unsigned_abs() * 86_400_000, (*day > 0).then_some(SnapshotOwner::Schedule))
        };
        assert_eq!(expired(&plan, vec![-1, -2, 3], made), [-1], "after an upgrade");
        assert_eq!(expired(&plan, vec![1, 2, -8, -9, 3], made), [1, -8], "imitations");
    }
}
