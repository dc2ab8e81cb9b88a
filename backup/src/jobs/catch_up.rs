//! Lets a peer catch up that has gone back in time. Writers leave the windows that it may have forgotten by themselves.
//! Volumes whose writer has died are recovered here, unless that needs their key.

use std::time::Duration;

use tokio::time::sleep;
use torus_base::Backoff;
use torus_metadata::{Known, Volume};
use torus_volume::{Options, open};

use crate::Agent;
use crate::error::Result;

const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
/// A client that wants the volume waits longer than this for its lock.
const PATIENCE: Duration = Duration::from_secs(3);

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
                    volume,
                    error = error.line(),
                    "cannot catch up with a volume now; retrying later"
                );
            }
        }
    }
}

/// The names of the volumes that this peer must recover.
fn left_behind(agent: &Agent, known: &Known) -> Vec<String> {
    let own = agent.host.peer().and_then(|(own, _)| known.peers.as_ref()?.get(&own));
    let Some(own) = own.filter(|own| own.went_back.is_some()) else { return Vec::new() };
    let is_left = |it: &&Volume| it.lock.is_none() && it.trashed.is_none() && it.key.is_none();
    let volumes = known.all.iter().flat_map(|all| all.volumes.values());
    volumes.filter(is_left).filter(|it| own.is_behind_with(it)).map(|it| it.name.clone()).collect()
}

async fn recover(agent: &Agent, name: &str) -> Result<()> {
    let services = agent.services();
    let options = Options { keeps_writer: true, attach_timeout: PATIENCE, ..agent.options.clone() };
    Ok(open((*services).clone(), name, options).await?.close().await?)
}
