//! Compares the clock of this host with those of the voters, sets the time of the cluster, and logs when this one is wrong.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;
use torus_base::{Run, Worker, WorkerError, chain};
use torus_client::clock::{contradiction, now_ms, utc};
use torus_metadata::{AdminClient, MetadataService, Queries, cluster_time};

const INTERVAL: Duration = Duration::from_secs(30);
const FIRST_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Clocks {
    metadata: Arc<dyn MetadataService>,
    /// The address of this daemon.
    own: String,
    /// `None` until the clocks were compared.
    was_wrong: Option<bool>,
}

impl Clocks {
    pub(crate) fn new(metadata: Arc<dyn MetadataService>, own: String) -> Self {
        Self { metadata, own, was_wrong: None }
    }
}

impl Worker for Clocks {
    fn name(&self) -> &'static str {
        "clocks"
    }

    async fn wait(&mut self) {
        sleep(if self.was_wrong.is_some() { INTERVAL } else { FIRST_INTERVAL }).await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        let was_wrong = self.was_wrong == Some(true);
        // A daemon may wait for its cluster for a long time.
        let group =
            self.metadata.group().await.map_err(|error| WorkerError::Postponed(chain(&error)))?;
        let voters = group.members.iter().filter(|it| it.votes && it.address != self.own);
        let asked = voters.map(|voter| behind_ms(&voter.address));
        let mut offsets = Vec::from_iter(join_all(asked).await.into_iter().flatten());
        let now = now_ms();
        let clocks = offsets.iter().map(|it| now.saturating_add_signed(*it));
        let contradiction = contradiction(now, clocks.chain([now]).collect());
        // All daemons take the middle one of the same clocks, so their clients agree.
        let voters = Vec::from_iter(group.members.iter().filter(|it| it.votes));
        offsets.extend(voters.iter().any(|it| it.address == self.own).then_some(0));
        if 2 * offsets.len() <= voters.len() {
            return Err(WorkerError::postponed("too few voters say their time"));
        }
        offsets.sort_unstable();
        cluster_time::lead(offsets[(offsets.len() - 1) / 2]);
        match contradiction {
            Some(usual) if !was_wrong => tracing::warn!(
                "the clock of this host says {}, and those of other hosts {}: correct the wrong one",
                utc(now),
                utc(usual)
            ),
            None if was_wrong => tracing::info!("the clock of this host agrees with the others"),
            _ => {}
        }
        self.was_wrong = Some(contradiction.is_some());
        Ok(())
    }
}

/// How far the clock of this host is certainly behind that of a daemon. `None` if that does not say its time.
async fn behind_ms(address: &str) -> Option<i64> {
    let before = now_ms();
    let other =
        AdminClient::own_status(address).await.ok().map(|it| it.clock_ms).filter(|it| *it > 0)?;
    other.checked_signed_diff(other.clamp(before.min(now_ms()), now_ms().max(before)))
}
