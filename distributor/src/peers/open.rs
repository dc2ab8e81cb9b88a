//! The requests of a connection that have no reply yet, and when they time out. Pure.
//!
//! Only the oldest one is timed, from the moment when it became the oldest. So a long queue on a full link fails
//! nothing as long as it moves.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// How long a connection may make no progress.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest extension of the timeout while other replies fill the link. They may come from a hung disk's cache.
const EXTENSION_MAX: Duration = Duration::from_secs(20);

/// Requests by their IDs, which must grow. It is public for the simulation.
#[doc(hidden)]
#[derive(Debug)]
pub struct OpenRequests<T> {
    /// The requests, each with the time when it was sent.
    requests: BTreeMap<u64, (Instant, T)>,
    /// When the oldest request last made progress or was answered.
    progress: Option<Instant>,
    /// For how long replies have filled the link since then.
    extension: Duration,
}

impl<T> Default for OpenRequests<T> {
    fn default() -> Self {
        Self { requests: BTreeMap::new(), progress: None, extension: Duration::ZERO }
    }
}

impl<T> OpenRequests<T> {
    pub fn count(&self) -> usize {
        self.requests.len()
    }

    pub fn sent(&mut self, id: u64, request: T, now: Instant) {
        self.requests.insert(id, (now, request));
    }

    /// Records that more of a request, or of its reply, has been transferred.
    pub fn advanced(&mut self, id: u64, now: Instant) {
        if self.requests.keys().next() == Some(&id) {
            self.progress = Some(now);
            self.extension = Duration::ZERO;
        }
    }

    /// Extends the timeout by the `time` that a reply has filled the link: the oldest request's may be behind it.
    pub fn was_receiving(&mut self, time: Duration) {
        self.extension = EXTENSION_MAX.min(self.extension + time);
    }

    /// Removes and returns an answered request. `None` if it has already timed out.
    pub fn answered(&mut self, id: u64, now: Instant) -> Option<T> {
        self.advanced(id, now);
        self.requests.remove(&id).map(|(_, request)| request)
    }

    /// When the next request times out, unless it is answered.
    pub fn deadline(&self) -> Option<Instant> {
        let (sent, _) = self.requests.values().next()?;
        Some(self.progress.map_or(*sent, |it| it.max(*sent)) + REQUEST_TIMEOUT + self.extension)
    }

    /// Removes a request that has timed out.
    pub fn pop_expired(&mut self, now: Instant) -> Option<T> {
        self.deadline().filter(|deadline| *deadline <= now)?;
        self.requests.pop_first().map(|(_, (_, request))| request)
    }

    pub fn take_all(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::take(&mut self.requests).into_values().map(|(_, request)| request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Four requests are sent at once, and some are answered at these seconds. Returns when the others time out.
    fn timeouts(answers: &[(u64, u64)]) -> Vec<(u64, u64)> {
        let (mut open, start, mut found) = (OpenRequests::default(), Instant::now(), Vec::new());
        (1..=4).for_each(|id| open.sent(id, id, start));
        for second in 0..30 {
            let now = start + Duration::from_secs(second);
            for (id, _) in answers.iter().filter(|(_, at)| *at == second) {
                assert_eq!(open.answered(*id, now), Some(*id));
            }
            found.extend(std::iter::from_fn(|| open.pop_expired(now)).map(|id| (id, second)));
        }
        found
    }

    #[test]
    fn a_queue_times_out_only_when_it_stops() {
        assert_eq!(timeouts(&[(1, 4), (2, 8), (3, 12), (4, 16)]), []);
        assert_eq!(timeouts(&[(1, 4), (2, 8)]), [(3, 13), (4, 13)]);
    }

    #[test]
    fn the_time_in_which_replies_fill_the_link_does_not_count() {
        let (mut open, start) = (OpenRequests::default(), Instant::now());
        open.sent(1, (), start);
        for (filled, timeout) in [(3, 8), (60, 25)] {
            open.was_receiving(Duration::from_secs(filled));
            assert_eq!(open.deadline(), Some(start + Duration::from_secs(timeout)));
        }
    }

    #[test]
    fn later_answers_do_not_excuse_a_request() {
        assert_eq!(timeouts(&[(2, 2), (3, 3), (4, 4)]), [(1, 5)]);
    }
}
