//! What comes before and after the deletion of a volume or a snapshot.

use std::slice;
use std::time::Duration;

use torus_metadata::{Queries, Volume};
use torus_volume::OpenError;

use super::{abandon, maintain, recover_left};
use crate::Failure;
use crate::cluster::Cluster;

/// How long to wait until space is reclaimed.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);

/// Closes the log of a dead client before its volume goes to the trash, as an open log cannot move to other peers. If it
/// stays open, the command that moves blocks says so.
pub async fn close_log(cluster: &Cluster, volume: &Volume) {
    if !volume.windows.is_empty() && volume.key.is_none() {
        let _ = recover_left(cluster, slice::from_ref(volume)).await;
    }
}

/// Reclaims the space that a volume no longer needs: by its writer if it has one, otherwise here.
/// Returns a sentence for the user.
pub async fn reclaim(cluster: &Cluster, name: &str) -> Result<&'static str, Failure> {
    const SOON: &str = "Its space is freed within a minute.";
    const LATER: &str = "Its space is freed when the volume is next opened.";
    let Some(volume) = cluster.query(|meta| meta.volume_by_name(name)).await? else {
        return Ok("Its deleted volume is in the trash now.");
    };
    if volume.is_clean {
        return Ok("It took no space of its own.");
    }
    if volume.lock.is_some() {
        return Ok(SOON);
    }
    let connection = cluster.connect_for_blocks().await?;
    let volume = match maintain(&connection, name).await {
        Ok(volume) => volume,
        Err(OpenError::InUse { .. }) => return Ok(SOON),
        // The snapshot is deleted; only the space has to wait for peers that do not answer.
        Err(_) => return Ok(LATER),
    };
    let reclaimed = tokio::time::timeout(RECLAIM_TIMEOUT, volume.reclaim()).await;
    abandon(&volume).await;
    Ok(if matches!(reclaimed, Ok(Ok(true))) { "Its space was freed." } else { LATER })
}
