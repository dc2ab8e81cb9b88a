//! Compares the clock of this host with those of the voters, and logs when it is wrong.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use torus_client::clock::{contradiction, now_ms, utc};
use torus_metadata::{AdminClient, MetadataService, Queries};

const INTERVAL: Duration = Duration::from_secs(30);

/// Runs for ever. `own` is the address of this daemon.
pub(crate) async fn compare(metadata: Arc<dyn MetadataService>, own: String) {
    let mut was_wrong = false;
    loop {
        // Without a leader there is no answer, and the next attempt may have one.
        if let Ok(group) = metadata.group().await {
            let voters =
                group.members.iter().filter(|member| member.votes && member.address != own);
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
                None if was_wrong => {
                    tracing::info!("the clock of this host agrees with the others")
                }
                _ => {}
            }
            was_wrong = contradiction.is_some();
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
