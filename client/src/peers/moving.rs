//! Waits until the blocks of peers have moved to others. The peers move them by themselves after the ring has changed.

use std::time::Duration;

use tokio::time::sleep;
use torus_distributor::REBALANCE_WORKER;
use torus_metadata::{Queries, RingVersion};

pub use crate::assessment::departures::check;
use crate::cluster::{Cluster, now};
pub use crate::metadata::ids;
use crate::metadata::{Daemon, Metadata, names};
use crate::observer::Observer;
use crate::peers::probe::{Statuses, statuses};
use crate::status::problems::workers::await_worker;
use crate::volumes::opening::recover_left;
use crate::{Code, Failure};

/// How long a peer may be silent while its blocks move.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time without any progress after which the user is told where to look.
const STUCK: Duration = Duration::from_secs(60);
/// Within this time the writers of volumes use a new ring. Those of older versions do not while they are idle.
const WRITERS: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

/// Waits until the peers have no blocks any more, according to the ring of this version.
pub(super) async fn wait_until_empty(
    cluster: &Cluster,
    metadata: &Metadata,
    leaving: &[Daemon],
    ring: RingVersion,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let emptied = follow_move(cluster, metadata, leaving, ring, observer);
    await_worker(REBALANCE_WORKER, cluster, observer, emptied).await
}

async fn follow_move(
    cluster: &Cluster,
    metadata: &Metadata,
    leaving: &[Daemon],
    ring: RingVersion,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let mut metadata = metadata.clone();
    metadata.peers.retain(|peer| ids(leaving).contains(&peer.id));
    if metadata.peers.is_empty() {
        return Ok(());
    }
    let stop = observer.stop()?;
    observer.step(format!("moving blocks of disk {}", names(leaving.to_vec())));
    let (mut total, mut last, mut answered, mut moved) = (0, u64::MAX, now(), now());
    loop {
        let members = cluster.ring().await?.members;
        if members.iter().any(|it| metadata.peers.iter().any(|peer| peer.id == it.peer)) {
            return Err(added_again());
        }
        let is_settled = settle_volumes(cluster, ring).await?;
        if let Some(left) = blocks_left(&statuses(&metadata).await, ring) {
            answered = now();
            if left != last {
                (last, moved) = (left, now());
            }
            if left == 0 && (is_settled || moved.elapsed() > WRITERS) {
                return Ok(());
            }
            let bytes = left.saturating_mul(metadata.global.block_size.into());
            total = bytes.max(total);
            observer.advance(total - bytes, total);
        } else if answered.elapsed() > SILENCE_TIMEOUT {
            return Err(Failure::new(
                Code::Unavailable,
                format!("disk {} stopped answering", names(leaving.to_vec())),
            )
            .with_hint("start it and repeat the command"));
        }
        if moved.elapsed() > STUCK {
            moved = now();
            observer.warn("no block has moved for a minute; 'torusctl status' shows what is wrong");
        }
        if stop.run_until_cancelled(sleep(PAUSE)).await.is_none() {
            return Err(Failure::new(
                Code::Interrupted,
                "interrupted; the blocks keep moving, and the same command waits for them \
             again",
            ));
        }
    }
}

pub(super) fn added_again() -> Failure {
    Failure::new(Code::Conflict, "a disk was added again while its blocks were moved to others")
}

/// Blocks that the peers still have; `None` while one of them does not answer.
fn blocks_left(statuses: &Statuses, ring: RingVersion) -> Option<u64> {
    let mut left = 0;
    for status in statuses.values() {
        let status = status.as_ref().ok()?;
        // A peer that does not know the new ring yet may still take blocks.
        left += status.used_blocks.max(u64::from(status.ring < ring.0));
    }
    Some(left)
}

/// Returns whether all volumes are written according to this ring. Recovers those whose last user died:
/// until then, the end of their log stays where it is.
pub(super) async fn settle_volumes(cluster: &Cluster, ring: RingVersion) -> Result<bool, Failure> {
    let mut volumes: Vec<_> =
        cluster.query(Queries::volumes).await?.volumes.into_values().collect();
    volumes.retain(|volume| volume.windows.iter().any(|window| window.ring < ring));
    if let Some(deleted) = volumes.iter().find(|volume| volume.trashed.is_some()) {
        return Err(Failure::new(
            Code::WrongState,
            format!(
                "the deleted volume {0} was not closed properly, so its blocks cannot move: run 'torusctl volume \
             undelete {0}', or destroy it with 'torusctl volume purge {0}', then repeat this command",
                deleted.name
            ),
        ));
    }
    let is_settled = volumes.is_empty();
    volumes.retain(|volume| volume.lock.is_none());
    if volumes.is_empty() {
        return Ok(is_settled);
    }
    recover_left(cluster, &volumes).await?;
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{peer, up};

    #[test]
    fn a_peer_that_uses_an_older_ring_is_not_empty() {
        let mut statuses = up(&[3]);
        let status = statuses.get_mut(&peer(3).id).unwrap().as_mut().unwrap();
        (status.used_blocks, status.ring) = (0, 4);
        assert_eq!(blocks_left(&statuses, RingVersion(5)), Some(1));
        assert_eq!(blocks_left(&statuses, RingVersion(4)), Some(0));
    }
}
