//! Keeps the backups in a store with Object Lock locked.
//!
//! A lock that the bucket gives to each new object is not enough: a backup of today needs objects of any age. So the peers lock
//! each new backup, and renew the locks of all backups before they come close to their end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;
use torus_base::{Backoff, Run, Worker, WorkerError};

use crate::error::Result;
use crate::ids::ObjectId;
use crate::series::Folder;
use crate::world::now_ms;
use crate::{Agent, Error, Lock, Row, Series, StoreSettings, Tables};

/// How often a peer looks for work.
const INTERVAL: Duration = Duration::from_secs(5);
const RETRY: Backoff = Backoff::new(Duration::from_secs(20), Duration::from_secs(120));

/// Renewals can take hours, so new backups do not queue behind them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Locks {
    New,
    Renewal,
}

/// The objects that a failed attempt has locked, and until when.
type Progress = (u64, BTreeSet<ObjectId>);

pub(super) struct Locker<'a> {
    agent: &'a Agent,
    local: &'a Tables,
    locks: Locks,
    /// By the folders of the series.
    interrupted: BTreeMap<String, Progress>,
}

impl<'a> Locker<'a> {
    pub(super) fn new(agent: &'a Agent, local: &'a Tables, locks: Locks) -> Self {
        Self { agent, local, locks, interrupted: BTreeMap::new() }
    }
}

impl Worker for Locker<'_> {
    fn name(&self) -> &'static str {
        match self.locks {
            Locks::New => "backup-locks",
            Locks::Renewal => "lock-renewal",
        }
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        let agent = self.agent;
        let mut due = agent.share_of_series(self.local, |it| it.lock_for_ms.is_some()).await?;
        due.retain(|(store, series)| work_for(store, &series.value) == Some(self.locks));
        let mut former = std::mem::take(&mut self.interrupted);
        for (_, Row { key, value: series, .. }) in due {
            let mut progress = former.remove(&series.folder).unwrap_or_default();
            let work = async {
                let Err(error) = lock(agent, &key, &mut progress).await else { return Ok(()) };
                let failure = agent.line_of(&error);
                let record = |it: &mut Series| it.lock_failure = Some(failure.clone());
                // If this fails too, the next attempt records its own failure.
                let _ = agent.tables.update(&key, record).await;
                Err(error.into_worker_error())
            };
            if run.attempt(agent.subject(&series), RETRY, work).await.is_none() {
                self.interrupted.insert(series.folder, progress);
            }
        }
        Ok(())
    }
}

fn work_for(store: &StoreSettings, series: &Series) -> Option<Locks> {
    let is_new = series.last.as_ref().map(|it| it.number) > series.lock.map(|it| it.number);
    match series.lock.is_some_and(|it| Some(it.until_ms) < store.lock_end_ms(now_ms())) {
        true => Some(Locks::Renewal),
        false => (is_new || series.lock_failure.is_some()).then_some(Locks::New),
    }
}

async fn lock(agent: &Agent, key: &str, progress: &mut Progress) -> Result<()> {
    let Some(Row { value: series, .. }) = agent.tables.get::<Series>(key).await? else {
        return Ok(());
    };
    let store = agent.store(&series.store).await?;
    let Some(until_ms) = store.settings.lock_end_ms(now_ms()) else { return Ok(()) };
    if progress.0 != until_ms {
        *progress = (until_ms, BTreeSet::new());
    }
    store.lock_label().await?;
    let number = lock_backups(store.folder(&series.folder), &series, progress).await?;
    if agent.settings(&series.store).await?.value.address() != store.settings.address() {
        return Ok(());
    }
    let record = |it: &mut Series| {
        if it.folder == series.folder {
            (it.lock, it.lock_failure) = (Some(Lock { number, until_ms }), None);
        }
    };
    agent.tables.update(key, record).await
}

/// Returns the number up to which all are locked, except for the damage that a verification has reported.
async fn lock_backups(
    folder: Folder<'_>,
    series: &Series,
    (until_ms, locked): &mut Progress,
) -> Result<u64> {
    let former = series.lock.filter(|it| it.until_ms >= *until_ms).map_or(0, |it| it.number);
    let (numbers, mut result) = (folder.numbers().await?, Ok(former));
    // What the new ones share with any old one, they share with the last.
    if let Some(old) = numbers.range(..=former).last().filter(|it| !series.damaged.contains_key(it))
        && let Ok(Some(old)) = folder.manifest(*old).await
    {
        locked.extend(folder.objects(&[old.root].into()).await.unwrap_or_default());
    }
    for &number in numbers.range(former + 1..) {
        let done = async {
            let missing = || Error::Damaged { name: folder.manifest_name(number) };
            folder
                .lock(&folder.manifest(number).await?.ok_or_else(missing)?, *until_ms, locked)
                .await
        };
        match done.await {
            Err(error) if !error.is_damage() => return Err(error),
            // Otherwise it has expired meanwhile.
            Err(error)
                if !series.damaged.contains_key(&number)
                    && folder.numbers().await?.contains(&number) =>
            {
                result = Err(error)
            }
            _ => result = result.map(|_| number),
        }
    }
    match (result?, &series.last) {
        (number, Some(last)) if number < last.number => {
            Err(Error::Damaged { name: folder.manifest_name(last.number) })
        }
        (number, _) => Ok(number),
    }
}
