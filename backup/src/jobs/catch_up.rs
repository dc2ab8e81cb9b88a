//! Lets a peer catch up that has gone back in time. Writers leave the windows that it may have forgotten by themselves.
//! Volumes whose writer has died are recovered here, unless that needs their key, or no other peer has their log.

use std::time::Duration;

use tokio::time::sleep;
use torus_base::{Backoff, Run, Worker, WorkerError};
use torus_blockstore::PeerId;
use torus_metadata_core::{Known, Peer, Presence, Volume};
use torus_upkeep::{VolumeHost, subject};
use torus_volume::{Options, log_needs, open};

use crate::Agent;

/// How often a peer looks for work.
const INTERVAL: Duration = Duration::from_secs(2);
const RETRY: Backoff = Backoff::new(INTERVAL, Duration::from_secs(60));

pub(super) struct CatchUp<'a>(pub(super) &'a Agent);

impl Worker for CatchUp<'_> {
    fn name(&self) -> &'static str {
        "catch-up"
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        let left = left_behind(self.0, &self.0.host.view().read());
        for volume in left {
            run.attempt(subject(&volume.name, volume.id), RETRY, recover(self.0, &volume)).await;
        }
        Ok(())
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

async fn recover(agent: &Agent, volume: &Volume) -> Result<(), WorkerError> {
    let services = agent.services();
    let needs = log_needs(&services, volume)
        .await
        .map_err(|source| torus_volume::Error::Peers { source })?;
    let peers = agent.host.view().read().peers.clone().unwrap_or_default();
    let is_good =
        |it: &Peer| matches!(it.presence, Presence::Present(_)) && !it.is_behind_with(volume);
    let has_good = |end: &Vec<PeerId>| end.iter().filter_map(|id| peers.get(id)).any(is_good);
    // A recovery that has to wait would keep clients from the lock, and from the error that says what is missing.
    if !needs.peers.iter().all(has_good) {
        return Err(WorkerError::postponed("no other disk with the end of its log is up"));
    }
    let options = Options { keeps_writer: true, ..agent.options.clone() };
    open((*services).clone(), &volume.name, options).await?.close().await?;
    Ok(())
}
