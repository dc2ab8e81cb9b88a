//! Holds back the vote of a node that has just started.
//!
//! Its disk may have been restored from an older copy. A leader would notice, but this node may have been the leader.
//! Its vote could elect a candidate that lacks what it has forgotten. So a candidate with a longer log must try the
//! other voters first. If those are too few, a restored disk cannot be told from a lagging one, and the node votes.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::options::Timing;

/// The delay in election timeouts: enough for the former leader's lease and a few elections.
const ELECTIONS: u32 = 5;

/// The time until which the node withholds its vote.
pub(crate) struct VoteDelay(Mutex<Instant>);

impl VoteDelay {
    pub(crate) fn new(timing: Timing) -> Self {
        Self(Mutex::new(Instant::now() + Duration::from_millis(timing.election_max_ms) * ELECTIONS))
    }

    /// Ends the delay, because a leader has found the log as it expected.
    pub(super) fn end(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Whether the node withholds its vote from a candidate for now. The arguments are the last indexes of their logs.
    pub(super) fn refuses(&self, candidate: Option<u64>, own: Option<u64>) -> bool {
        // A node without a log has just joined.
        own.is_some() && candidate > own && Instant::now() < *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_candidate_that_is_ahead_waits_for_a_leader_or_some_seconds() {
        let [led, alone] = [(); 2].map(|()| VoteDelay::new(Timing::default()));
        let refuses =
            |vote_delay: &VoteDelay| [7, 8].map(|last| vote_delay.refuses(Some(last), Some(7)));
        led.end();
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!((refuses(&led), refuses(&alone)), ([false, false], [false, true]));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(refuses(&alone), [false, false]);
    }
}
