//! Compares the clock of this host with those of the voters, and logs when it is wrong.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;
use torus_base::{Run, Worker, WorkerError, chain};
use torus_client::clock::{contradiction, now_ms, utc};
use torus_metadata::{AdminClient, MetadataService, Queries};

const INTERVAL: Duration = Duration::from_secs(30);
const FIRST_INTERVAL: Duration = Duration::from_secs(1);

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
        let asked = voters.map(|voter| AdminClient::own_status(&voter.address));
        let answers = join_all(asked).await.into_iter().flatten();
        // Old versions do not say it.
        let others = answers.map(|status| status.clock_ms).filter(|clock_ms| *clock_ms > 0);
        let now = now_ms();
        let contradiction = contradiction(now, others.chain([now]).collect());
        match contradiction {
            Some(usual) if !was_wrong => tracing::warn!(
                "the clock of this host says {}, and those of other peers {}: correct the wrong one",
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
