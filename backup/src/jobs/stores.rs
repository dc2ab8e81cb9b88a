//! Every peer checks that it can open every store, and records the result in the store's settings. Without that, a peer that
//! lacks a mount would leave the jobs to the others, and nobody would know until those are gone.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use torus_base::{Panic, Run, Worker, WorkerError, catch_panic};
use torus_blockstore::PeerId;
use torus_metadata_core::{Presence, Revision};

use super::looks::{IDLE_TICK, Known, REST};
use crate::ids::random;
use crate::{Agent, Error, Row, StoreSettings, Tables};

/// The time between two checks of a folder, and of any store that has failed.
const OFTEN: Duration = Duration::from_secs(10);
/// The same for a server, which may charge for requests or limit connections.
const RARELY: Duration = Duration::from_secs(300);
/// A folder that takes longer hangs. The requests to a server may queue behind those of jobs, and have time limits of their own.
const FOLDER_TIMEOUT: Duration = Duration::from_secs(20);
/// Characters of an error. Each peer may have one in the same record.
const LINE_MAX: usize = 400;

/// The name of a store, with where it is.
type Address = (String, crate::records::Address);

fn address_of(store: &Row<StoreSettings>) -> Address {
    (store.key.clone(), store.value.address())
}

/// The worker that starts the checks. They run as tasks, so a store that hangs holds up no other.
pub(super) struct StoreChecker<'a> {
    agent: &'a Rc<Agent>,
    local: &'a Tables,
    /// Ends when the records may have changed since the last run began.
    changed: LocalBoxFuture<'a, ()>,
    stores: Known<StoreSettings>,
    checks: JoinSet<(Address, Revision, Result<(), Panic>)>,
    /// `None` while a check runs: each call to a hung mount blocks a thread.
    checked: BTreeMap<Address, Option<Checked>>,
}

/// The last check of a store.
struct Checked {
    at: Instant,
    /// The record that it was for.
    revision: Revision,
    result: Result<(), Panic>,
}

impl<'a> StoreChecker<'a> {
    pub(super) fn new(agent: &'a Rc<Agent>, local: &'a Tables) -> Self {
        let (stores, checks, checked) = Default::default();
        Self { agent, local, changed: agent.host.changed(), stores, checks, checked }
    }

    fn start_checks(&mut self, own: PeerId, is_requested: bool) {
        for store in self.stores.1.values() {
            let is_due = |last: &Checked| match store.value.checks.get(&own) {
                _ if is_requested => true,
                None if last.revision != store.revision => true,
                Some(None) if !store.value.is_folder() => last.at.elapsed() >= RARELY,
                _ => last.at.elapsed() >= OFTEN,
            };
            let last = self.checked.get(&address_of(store));
            if last.is_none_or(|last| last.as_ref().is_some_and(is_due)) {
                self.checked.insert(address_of(store), None);
                let (agent, store) = (Rc::clone(self.agent), store.clone());
                self.checks.spawn_local(async move {
                    let result = catch_panic(check(&agent, own, &store)).await;
                    (address_of(&store), store.revision, result)
                });
            }
        }
    }

    /// Notes the checks that have ended, or end within `time_limit`.
    async fn collect(&mut self, time_limit: Duration) {
        let end = Instant::now() + time_limit;
        while let Ok(Some(Ok((address, revision, result)))) =
            timeout_at(end, self.checks.join_next()).await
        {
            self.checked.insert(address, Some(Checked { at: Instant::now(), revision, result }));
        }
    }
}

impl Worker for StoreChecker<'_> {
    fn name(&self) -> &'static str {
        "store-checks"
    }

    async fn wait(&mut self) {
        // With or without a change, it is time to look.
        let _ = timeout(REST, &mut self.changed).await;
        sleep(IDLE_TICK / 2).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        self.changed = self.agent.host.changed();
        self.collect(Duration::ZERO).await;
        let Some((own, _)) = self.agent.host.peer() else { return Ok(()) };
        self.local.refresh(&mut self.stores).await?;
        self.start_checks(own, run.is_requested());
        if run.is_requested() {
            self.collect(FOLDER_TIMEOUT).await;
            if !self.checks.is_empty() {
                return Err(WorkerError::postponed(
                    "a store does not answer; see 'torusctl status'",
                ));
            }
            // The local copy may lack their results.
            self.agent.tables.refresh(&mut self.stores).await?;
        }
        let last = |store| self.checked.get(&address_of(store))?.as_ref();
        self.stores.1.values().filter_map(last).try_for_each(|it| it.result.clone())?;
        let failure = self.stores.1.values().find_map(|it| it.value.checks.get(&own)?.as_ref());
        failure.map_or(Ok(()), |line| Err(WorkerError::postponed(line)))
    }
}

async fn check(agent: &Agent, own: PeerId, store: &Row<StoreSettings>) {
    let open = async || {
        if let Err(error) = agent.store(&store.key).await?.mend_label().await {
            tracing::warn!(
                store = store.key,
                error = error.line(),
                "cannot write a lost copy of the store's label"
            );
        }
        Ok::<_, Error>(())
    };
    let mut attempts = pin!(async {
        if open().await.is_ok() {
            return Ok(());
        }
        // All peers try at the same moment, which can be too many for a server.
        sleep(Duration::from_millis(random() % 2000)).await;
        open().await
    });
    let time_limit = if store.value.is_folder() { FOLDER_TIMEOUT } else { 2 * RARELY };
    let result = match timeout(time_limit, &mut attempts).await {
        Ok(result) => result,
        Err(_) => {
            record(
                agent,
                own,
                store,
                Some(format!("{} does not answer; check its server or its mount", store.value.url)),
            )
            .await;
            attempts.await
        }
    };
    if !matches!(result, Err(Error::Metadata(_) | Error::NoSuchStore { .. })) {
        record(agent, own, store, result.err().map(|error| error.line())).await;
    }
}

/// Also drops the results of the peers that are gone. If it fails, the next check records its own result.
async fn record(agent: &Agent, own: PeerId, store: &Row<StoreSettings>, failure: Option<String>) {
    let failure =
        failure.map(|line| agent.at_this_peer(&line).chars().take(LINE_MAX).collect::<String>());
    let peers = agent.host.view().read().peers.clone().unwrap_or_default();
    let is_present =
        |id: &PeerId| peers.get(id).is_some_and(|it| matches!(it.presence, Presence::Present(_)));
    let change = |now: &mut StoreSettings| {
        if now.address() == store.value.address() {
            now.checks.retain(|peer, _| is_present(peer));
            now.checks.insert(own, failure.clone());
        }
    };
    if let Err(error) = agent.tables.update(&store.key, change).await {
        tracing::debug!(
            store = store.key,
            error = error.line(),
            "cannot record the check of a store"
        );
    }
}
