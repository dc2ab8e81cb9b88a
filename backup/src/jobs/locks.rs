//! Keeps the backups in a store with Object Lock locked.
//!
//! A lock that the bucket gives to each new object is not enough: a backup of today needs objects of any age. So the peers lock
//! each new backup, and renew the locks of all backups before they come close to their end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::error::Result;
use crate::ids::ObjectId;
use crate::series::Folder;
use crate::world::now_ms;
use crate::{Agent, Error, Lock, Row, Series, StoreSettings, Tables};

/// How often a peer looks for work.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failure, and how many times the failed attempt it lasts in addition.
const RETRY: Duration = Duration::from_secs(20);
const RETRY_FACTOR: u32 = 4;

/// Renewals can take hours, so new backups do not queue behind them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    NewBackups,
    Renewal,
}

/// The objects that a failed attempt has locked, and until when.
type Progress = (u64, BTreeSet<ObjectId>);

/// Runs for ever.
pub(super) async fn run(agent: &Agent, local: &Tables) {
    tokio::join!(run_only(Work::NewBackups, agent, local), run_only(Work::Renewal, agent, local));
}

async fn run_only(work: Work, agent: &Agent, local: &Tables) {
    // When the series that have failed are tried again, by their folders.
    let mut failed = BTreeMap::<String, (Instant, Progress)>::new();
    loop {
        sleep(INTERVAL).await;
        let Ok(mut due) = agent.share_of_series(local, |it| it.lock_for_ms.is_some()).await else {
            continue;
        };
        due.retain(|(store, series)| work_for(store, &series.value) == Some(work));
        let mut former = std::mem::take(&mut failed);
        for (_, Row { key, value: series, .. }) in due {
            let began = Instant::now();
            let (mut next, mut progress) =
                former.remove(&series.folder).unwrap_or((began, Progress::default()));
            if next <= began {
                let Err(error) = lock(agent, &key, &mut progress).await else { continue };
                let failure = agent.line_of(&error);
                tracing::warn!(
                    series = key,
                    error = failure,
                    "cannot lock backups; retrying later"
                );
                // If this fails too, the next attempt records its own failure.
                let _ = agent
                    .tables
                    .update(&key, |it: &mut Series| it.lock_failure = Some(failure.clone()))
                    .await;
                next = Instant::now() + RETRY + RETRY_FACTOR * began.elapsed();
            }
            failed.insert(series.folder, (next, progress));
        }
    }
}

fn work_for(store: &StoreSettings, series: &Series) -> Option<Work> {
    let is_new = series.last.as_ref().map(|it| it.number) > series.lock.map(|it| it.number);
    match series.lock.is_some_and(|it| Some(it.until_ms) < store.lock_end_ms(now_ms())) {
        true => Some(Work::Renewal),
        false => (is_new || series.lock_failure.is_some()).then_some(Work::NewBackups),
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
