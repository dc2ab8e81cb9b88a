//! Takes the steps of [`healing`](crate::model::healing), and counts the time of the trash and the age of data, while this member is the leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use torus_raft::RaftNode;

use super::core::Core;
use crate::now_ms;
use crate::service::MetadataService;
use crate::state::LeaderTimers;

/// How often the leader looks for absent and returned peers, in its own memory.
const TICK: Duration = Duration::from_millis(500);

pub(super) async fn run(core: Arc<Core>, node: Arc<RaftNode>) {
    let mut leadership = node.leadership();
    while leadership.wait_for(|now| now.is_self).await.is_ok() {
        let mut timers = LeaderTimers::default();
        while leadership.borrow().is_self {
            let began = Instant::now();
            tokio::time::sleep(TICK).await;
            // While this process was suspended, it could not hear the peers.
            timers.absence += began.elapsed().min(2 * TICK);
            timers.ledger += began.elapsed().min(2 * TICK);
            timers.trash += TICK;
            timers.cooling += TICK;
            timers.history += TICK;
            let command = timers.next_command(&core.replica.read().state, now_ms());
            let Some(command) = command else { continue };
            // The next tick decides again.
            if let Err(error) = core.client().execute(command).await {
                tracing::debug!(%error, "cannot record the time that has passed");
            }
        }
    }
}
