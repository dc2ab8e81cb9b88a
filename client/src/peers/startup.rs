//! Waits for peers that were started just now.

use std::time::Duration;

use torus_base::poll;
use torus_metadata::Peer;

use super::probe::statuses;
use crate::Failure;
use crate::cluster::{Cluster, now};
use crate::metadata::Metadata;

/// Time for daemons to join, to register and to answer.
pub const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for registered peers to answer, if others do.
const SILENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for further peers to appear while there are too few.
const GRACE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);

/// The registered peers that store blocks.
pub struct Gathered {
    pub metadata: Metadata,
    /// Those that answer, and those that do not.
    pub up: Vec<Peer>,
    pub silent: Vec<Peer>,
}

/// Waits for the peers that are starting, and a little longer while there are fewer than `wanted`.
pub async fn gather(cluster: &Cluster, wanted: u32) -> Result<Gathered, Failure> {
    let begin = now();
    poll(PAUSE, async || {
        let metadata = Metadata::read(cluster).await?;
        let statuses = statuses(&metadata).await;
        let answers = |peer: &Peer| matches!(statuses.get(&peer.id), Some(Ok(_)));
        let storing = metadata.peers.iter().filter(|peer| peer.stores_blocks()).cloned();
        let (up, silent): (Vec<Peer>, Vec<Peer>) = storing.partition(answers);
        let is_starting = metadata.daemons().iter().any(|daemon| daemon.uuid.is_none());
        let limit = match up.len() {
            0 => START_TIMEOUT,
            _ if is_starting => START_TIMEOUT,
            _ if !silent.is_empty() => SILENT_TIMEOUT,
            up if up < wanted as usize => GRACE,
            _ => Duration::ZERO,
        };
        if begin.elapsed() >= limit {
            return Ok(Some(Gathered { metadata, up, silent }));
        }
        Ok(None)
    })
    .await
}
