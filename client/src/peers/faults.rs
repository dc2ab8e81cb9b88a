//! Clears the faults that the cluster remembers of a disk.

use torus_metadata::Command;

use crate::Failure;
use crate::cluster::Cluster;
use crate::metadata::{Daemon, Metadata};
use crate::peer_name::PeerName;

/// Returns the peers with this name that had any.
pub async fn clear(cluster: &Cluster, name: &PeerName) -> Result<Vec<Daemon>, Failure> {
    let metadata = Metadata::without_volumes(cluster).await?;
    let named = metadata.find_to_change(std::slice::from_ref(name))?;
    let mut cleared = Vec::new();
    for peer in metadata.peers.iter().filter(|peer| peer.faults.is_some()) {
        if named.contains(&peer.into()) {
            cluster.execute(Command::ClearFaults(peer.id)).await?;
            cleared.push(peer.into());
        }
    }
    Ok(cleared)
}
