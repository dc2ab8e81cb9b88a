//! `torusctl volume evict`.

use serde_json::json;
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::volumes::recover_left;
use torus_metadata::Command;

use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, name: &str) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    let (name, owner) = (volume.name.clone(), volume.lock.as_ref().map(|lock| lock.owner.clone()));
    let json = json!({ "name": name, "evicted": owner });
    // A writer that is cut off has no lock, but would take it again.
    if owner.is_none() && volume.windows.is_empty() {
        return Ok(Report::new(format!("No program has volume {name} open.\n"), json));
    }
    cluster.execute(Command::EvictWriter { volume: volume.id, epoch: volume.epoch }).await?;
    let owner = owner.as_deref().unwrap_or("its last client");
    let mut text = format!("Took volume {name} from {owner}.\n");
    // A writer that does not reach the metadata learns it from the peers, which a recovery fences.
    if let Err(failure) = recover_left(cluster, &[volume]).await {
        text += &format!(
            "The peers accept its writes until the volume is opened again: {}.\n",
            failure.line()
        );
    }
    Ok(Report::new(text, json))
}
