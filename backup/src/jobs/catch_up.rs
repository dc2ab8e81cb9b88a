//! Lets a peer catch up that has gone back in time. Writers leave the windows that it may have forgotten by themselves.
//! Volumes whose writer has died are recovered here, unless that needs their key, or no other peer has their log.

use std::time::Duration;

use tokio::time::sleep;
use torus_base::Backoff;
use torus_blockstore::PeerId;
use torus_metadata::{Known, Peer, Presence, Volume};
use torus_volume::{Options, log_needs, open};

use crate::Agent;
use crate::error::Result;

const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));

/// Runs for ever.
pub(super) async fn run(agent: &Agent) {
    let mut backoff = RETRY;
    loop {
        sleep(backoff.pause()).await;
        let left = left_behind(agent, &agent.host.view().read());
        if left.is_empty() {
            backoff.reset();
        }
        for volume in left {
            if let Err(error) = recover(agent, &volume).await {
                tracing::info!(
                    volume = volume.name,
                    error = error.line(),
                    "cannot catch up with a volume now; retrying later"
                );
            }
        }
    }
}

/// The volumes that this peer must recover.
fn left_behind(agent: &Agent, known: &Known) -> Vec<Volume> {
    let own = agent.host.peer().and_then(|(own, _)| known.peers.as_ref()?.get(&own));
    let Some(own) = own.filter(|own| own.went_back.is_some()) else { return Vec::new() };
    let is_left = |it: &&Volume| it.lock.is_none() && it.trashed.is_none() && it.key.is_none();
    let volumes = known.all.iter().flat_map(|all| all.volumes.values());
    volumes.filter(is_left).filter(|it| own.is_behind_with(it)).cloned().collect()
}

async fn recover(agent: &Agent, volume: &Volume) -> Result<()> {
    let services = agent.services();
    let needs = log_needs(&services, volume)
        .await
        .map_err(|source| torus_volume::Error::Peers { source })?;
    let peers = agent.host.view().read().peers.clone().unwrap_or_default();
    let is_good =
        |it: &Peer| matches!(it.presence, Presence::Present(_)) && !it.is_behind_with(volume);
    let has_good = |end: &Vec<PeerId>| end.iter().filter_map(|id| peers.get(id)).any(is_good);
    // A recovery that has to wait would keep clients from the lock, and from the error that says what is missing.
    if needs.peers.iter().all(has_good) {
        let options = Options { keeps_writer: true, ..agent.options.clone() };
        open((*services).clone(), &volume.name, options).await?.close().await?;
    }
    Ok(())
}
