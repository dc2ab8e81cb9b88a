//! Skips most heartbeats to learners.
//!
//! openraft confirms each linearizable read with a heartbeat to every member (`RaftCore::handle_get_linearizer`). All
//! members read, so an idle group would cost the square of its size. A learner neither counts for a quorum nor starts an
//! election, and gets entries and the commit index over another link.

use std::time::Duration;

use tokio::time::Instant;

use super::connection::Connection;
use super::link::Link;

const INTERVAL: Duration = Duration::from_secs(1);

impl Link {
    /// Whether this link is for heartbeats, and the next one can be left out.
    pub(super) fn skips_heartbeat(&mut self) -> bool {
        let Some(last) = &mut self.last_heartbeat else { return false };
        if last.elapsed() < INTERVAL && self.network.learners().contains(&self.target) {
            // A restarted learner has closed the connection, and needs a heartbeat to learn of the leader.
            self.connection = self.connection.take().and_then(Connection::unless_closed);
            if self.connection.is_some() {
                return true;
            }
        }
        *last = Instant::now();
        false
    }
}
