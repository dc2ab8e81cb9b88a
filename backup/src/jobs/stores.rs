//! Every peer checks that it can open every store, and records the result in the store's settings. Without that, a peer that
//! lacks a mount would leave the jobs to the others, and nobody would know until those are gone.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use torus_blockstore::PeerId;
use torus_metadata::{Presence, Revision};

use super::{IDLE_TICK, Known, REST};
use crate::ids::random;
use crate::{Agent, Error, Row, StoreSettings, Tables};

/// The time between two checks of a folder, and of any store that has failed.
const OFTEN: Duration = Duration::from_secs(10);
/// The same for a server, which may charge for requests or limit connections.
const RARELY: Duration = Duration::from_secs(300);
/// A folder that takes longer hangs. The requests to a server may queue behind those of jobs, and have time limits of their own.
const PATIENCE: Duration = Duration::from_secs(20);
/// Characters of an error. Each peer may have one in the same record.
const LINE_MAX: usize = 400;

/// The name of a store, with where it is.
type Address = (String, crate::records::Address);

fn address_of(store: &Row<StoreSettings>) -> Address {
    (store.key.clone(), store.value.address())
}

/// Runs for ever.
pub(super) async fn run(agent: &Rc<Agent>, local: &Tables) {
    let (mut stores, mut checks) = (Known::<StoreSettings>::default(), JoinSet::new());
    // When the last check ended, and the record that it was for. `None` while one runs: each call to a hung mount blocks a thread.
    let mut checked = BTreeMap::<Address, Option<(Instant, Revision)>>::new();
    loop {
        let changed = agent.host.changed();
        while let Some(Ok((address, revision))) = checks.try_join_next() {
            checked.insert(address, Some((Instant::now(), revision)));
        }
        if let (Some((own, _)), Ok(())) = (agent.host.peer(), local.refresh(&mut stores).await) {
            for store in stores.1.values() {
                let is_due =
                    |(at, revision): (Instant, Revision)| match store.value.checks.get(&own) {
                        None if revision != store.revision => true,
                        Some(None) if !store.value.is_folder() => at.elapsed() >= RARELY,
                        _ => at.elapsed() >= OFTEN,
                    };
                if checked.get(&address_of(store)).is_none_or(|last| last.is_some_and(is_due)) {
                    checked.insert(address_of(store), None);
                    let (agent, store) = (Rc::clone(agent), store.clone());
                    checks.spawn_local(async move {
                        check(&agent, own, &store).await;
                        (address_of(&store), store.revision)
                    });
                }
            }
        }
        // With or without a change, it is time to look.
        let _ = timeout(REST, changed).await;
        sleep(IDLE_TICK / 2).await;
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
    let patience = if store.value.is_folder() { PATIENCE } else { 2 * RARELY };
    let result = match timeout(patience, &mut attempts).await {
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
