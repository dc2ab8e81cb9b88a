//! Verifies the backups of each volume as often as their store asks for.
//!
//! This is no job: older programs could not read a new kind of those. A peer that is restarted begins its volume again.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::TryFutureExt;
use tokio::time::sleep;
use torus_base::{Backoff, Run, Worker, WorkerError};

use crate::catalog::Verification;
use crate::error::Result;
use crate::orders::Answer;
use crate::world::now_ms;
use crate::{Agent, Error, Row, Series, StoreSettings, Tables};

/// How often a peer looks for work.
const INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a failure, unless the period is shorter.
const RETRY: Duration = Duration::from_secs(600);

pub(super) struct Verifier<'a> {
    agent: &'a Agent,
    local: &'a Tables,
    /// By the folders of the series.
    interrupted: BTreeMap<String, Verification>,
}

impl<'a> Verifier<'a> {
    pub(super) fn new(agent: &'a Agent, local: &'a Tables) -> Self {
        Self { agent, local, interrupted: BTreeMap::new() }
    }
}

impl Worker for Verifier<'_> {
    fn name(&self) -> &'static str {
        "verification"
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        let due = find_due(self.agent, self.local).await?;
        let mut former = std::mem::take(&mut self.interrupted);
        for (store, Row { key, value: series, .. }) in due {
            let mut verification = former.remove(&series.folder).unwrap_or_default();
            verification.rate.set(store.rate);
            let period = Duration::from_millis(store.verify_every_ms.unwrap_or(0));
            let backoff = Backoff::from(RETRY.min(period));
            let work =
                verify(self.agent, &key, &mut verification).map_err(Error::into_worker_error);
            if run.attempt(self.agent.subject(&series), backoff, work).await.is_none() {
                self.interrupted.insert(series.folder, verification);
            }
        }
        Ok(())
    }
}

async fn find_due(agent: &Agent, local: &Tables) -> Result<Vec<(StoreSettings, Row<Series>)>> {
    let mut due = agent.share_of_series(local, |it| it.verify_every_ms.is_some()).await?;
    due.retain(|(store, series)| {
        store.verify_every_ms.is_some_and(|ms| series.value.is_unchecked_for(ms, now_ms()))
    });
    Ok(due)
}

async fn verify(agent: &Agent, key: &str, verification: &mut Verification) -> Result<()> {
    // The volumes before it may have taken days.
    let Some(series) = agent.tables.get::<Series>(key).await? else { return Ok(()) };
    let store = agent.store(&series.value.store).await?;
    let (folder, mut found) = (store.folder(&series.value.folder), Answer::default());
    found.warnings.extend(agent.check_last(folder, &series).await?);
    let backups = folder.readable_backups().await?;
    // Another cluster may have deleted some.
    let exists = |number: &u64| backups.binary_search_by_key(number, |it| it.number).is_ok();
    let gone: Vec<_> =
        series.value.damaged.keys().copied().filter(|number| !exists(number)).collect();
    agent.verify_series(folder, Some(&series), backups, verification, &mut found).await?;
    found.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    agent.note_gone(folder, &series, &gone).await?;
    agent.tables.update(key, |it: &mut Series| it.checked_ms = now_ms()).await
}
