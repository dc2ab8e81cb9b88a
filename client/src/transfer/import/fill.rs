//! Writes an import to an open volume.

use tokio_util::sync::CancellationToken;
use torus_volume::Volume;

use crate::Failure;
use crate::stream::Moment;
use crate::volumes::opening::{abandon, interrupted};

/// Runs `work`, takes the snapshot if one is wanted, and closes the volume.
pub(super) async fn fill<T>(
    volume: &Volume,
    snapshot: Option<&Moment>,
    stop: &CancellationToken,
    work: impl AsyncFnOnce(&Volume) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let working = async {
        let done = work(volume).await?;
        volume.flush().await?;
        Ok::<_, Failure>(done)
    };
    let filling = async {
        let done = stop.run_until_cancelled(working).await.ok_or_else(interrupted)??;
        // This cannot be interrupted any more.
        if let Some(moment) = snapshot {
            volume.snapshot(&moment.name, moment.created_ms).await?;
        }
        Ok(done)
    };
    let result = filling.await;
    match result {
        // All data is durable already; closing only spares the next user the recovery.
        Ok(_) => drop(volume.close().await),
        Err(_) => abandon(volume).await,
    }
    result
}
