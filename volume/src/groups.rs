//! Brings the volumes of a group to the same point, for a consistent snapshot of all of them.
//!
//! A volume takes no writes from when it is [`Paused`](Step::Paused) until the content of its
//! snapshot is fixed, and it fixes that content only when all volumes are paused. So if a write is
//! missing in one snapshot, it was acknowledged after all volumes had paused, and no other snapshot
//! contains a write that depends on it.
//!
//! Volumes of one process meet here. Those of other processes report their steps through the metadata. A report may be
//! late: its volume stays paused until it has fixed its content, or else it rejects the request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use torus_blockstore::VolumeId;
use torus_metadata_core::{Step, WriterRequestId};

use crate::Error;

/// How long a volume waits for the others.
fn time_limit(step: Step) -> Duration {
    match step {
        // A volume that follows a silent member of the metadata group notices that after 7 s.
        Step::Ready => Duration::from_secs(30),
        Step::Paused => Duration::from_secs(2),
    }
}

/// The volumes that have taken a step.
type Arrived = watch::Sender<BTreeSet<VolumeId>>;

/// The groups that wait for their volumes. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Groups {
    waiting: Arc<Mutex<BTreeMap<(WriterRequestId, Step), Arrived>>>,
}

impl Groups {
    /// Reports that a volume has taken a step. The future ends when all `members` have taken it, or
    /// after a timeout.
    pub(crate) fn arrive(
        &self,
        request: WriterRequestId,
        step: Step,
        volume: VolumeId,
        members: BTreeSet<VolumeId>,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let mut arrived = self.note(request, step, volume);
        async move {
            let all = arrived.wait_for(|arrived| arrived.is_superset(&members));
            let is_complete = matches!(timeout(time_limit(step), all).await, Ok(Ok(_)));
            if is_complete { Ok(()) } else { Err(Error::Scattered) }
        }
    }

    /// Records a step of a volume, for as long as another one waits for it.
    pub(crate) fn note(
        &self,
        request: WriterRequestId,
        step: Step,
        volume: VolumeId,
    ) -> watch::Receiver<BTreeSet<VolumeId>> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, arrived| arrived.receiver_count() > 0);
        let group = waiting.entry((request, step)).or_default();
        group.send_if_modified(|arrived| arrived.insert(volume));
        group.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrive(
        groups: &Groups,
        step: Step,
        volume: u64,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let id = |id| VolumeId::new(id).unwrap();
        groups.arrive(WriterRequestId(7), step, id(volume), BTreeSet::from([id(1), id(2)]))
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_ends_when_all_volumes_have_taken_it() {
        let groups = Groups::default();
        let first = tokio::spawn(arrive(&groups, Step::Ready, 1));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!first.is_finished());
        arrive(&groups, Step::Ready, 2).await.unwrap();
        first.await.unwrap().unwrap();
        let paused = arrive(&groups, Step::Paused, 2).await;
        assert!(matches!(paused, Err(Error::Scattered)), "{paused:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn finished_groups_are_forgotten() {
        let groups = Groups::default();
        assert!(arrive(&groups, Step::Ready, 1).await.is_err());
        drop(arrive(&groups, Step::Paused, 1));
        let waiting = groups.waiting.lock();
        assert_eq!(waiting.keys().map(|(_, step)| *step).collect::<Vec<_>>(), [Step::Paused]);
    }
}
