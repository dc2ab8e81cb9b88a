//! Whether volumes and the metadata would go on without some peers.

use torus_metadata::{Effect, Objection};

use crate::Failure;
use crate::admission::objections;
use crate::cluster::Cluster;
use crate::metadata::{Daemon, Metadata};
use crate::peer_name::PeerName;

/// The result of [`check`].
#[derive(Debug)]
pub struct StopCheck {
    pub peers: Vec<Daemon>,
    /// Why they must not be stopped now, each with what to do. Empty if they can be.
    pub reasons: Vec<String>,
}

/// Asks whether the peers with these names can be stopped. It changes nothing.
pub async fn check(cluster: &Cluster, peers: &[PeerName]) -> Result<StopCheck, Failure> {
    let peers = Metadata::without_volumes(cluster).await?.find_all(peers)?;
    let stopping = peers.iter().filter_map(|daemon| daemon.address.clone()).collect();
    let objections = objections(cluster, Effect { stopping, ..Effect::default() }, None).await?;
    let mut reasons: Vec<_> = objections.iter().map(Objection::to_string).collect();
    // Those that name hidden volumes all have the same text.
    reasons.dedup();
    Ok(StopCheck { peers, reasons })
}

// Its name in earlier releases.
#[doc(hidden)]
pub use self::StopCheck as Verdict;
