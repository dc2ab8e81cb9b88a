//! Holds back the vote of a node that has just started.
//!
//! Its disk may have been restored from an older copy. A leader would notice that, but this node may have been the leader.
//! With its vote, a candidate could win that lacks what this node has forgotten. So a candidate that is ahead of it has to
//! try the other voters first. If those are too few, nobody can tell a restored disk from a late one, and the node votes.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::options::Timing;

/// Time for the lease of the former leader, and for a few elections.
const ELECTIONS: u32 = 5;

/// When the caution ends.
pub(crate) struct Caution(Mutex<Instant>);

impl Caution {
    pub(crate) fn new(timing: Timing) -> Self {
        Self(Mutex::new(Instant::now() + Duration::from_millis(timing.election_max_ms) * ELECTIONS))
    }

    /// A leader has found the log as it expected.
    pub(super) fn end(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Whether a candidate has to do without this node for now, by the last indexes of their logs.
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
        let [led, alone] = [(); 2].map(|()| Caution::new(Timing::default()));
        let refuses = |caution: &Caution| [7, 8].map(|last| caution.refuses(Some(last), Some(7)));
        led.end();
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!((refuses(&led), refuses(&alone)), ([false, false], [false, true]));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(refuses(&alone), [false, false]);
    }
}
