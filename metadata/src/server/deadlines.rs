//! When sessions expire. Only the leader tracks this.
//!
//! Pure: the caller passes the current time. A session never expires before its timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::model::{Session, SessionId};

/// The sessions and when they expire.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    sessions: BTreeMap<SessionId, Deadline>,
}

#[derive(Debug)]
struct Deadline {
    ttl: Duration,
    at: Instant,
    /// Its expiry was proposed, so it cannot be extended until the proposal is decided.
    ending: bool,
}

impl Deadlines {
    /// Adds the sessions that are new in `present`, with their full timeout and `extra` from `now`
    /// on, and removes those that have ended. Takes no time if there are neither, as before most keep-alives.
    pub(crate) fn update(
        &mut self,
        present: &BTreeMap<SessionId, Session>,
        now: Instant,
        extra: Duration,
    ) {
        // A new session has a higher ID than all before it.
        let has_new = present.keys().next_back() != self.sessions.keys().next_back();
        if !has_new && present.len() == self.sessions.len() {
            return;
        }
        let mut old = std::mem::take(&mut self.sessions);
        for session in present.values() {
            let deadline = old.remove(&session.id).unwrap_or_else(|| {
                let ttl = Duration::from_millis(session.ttl_ms.into());
                Deadline { ttl, at: now + ttl + extra, ending: false }
            });
            self.sessions.insert(session.id, deadline);
        }
    }

    /// Extends sessions and returns those that have ended. `None` if one is about to expire, which
    /// is not decided yet: try again.
    pub(crate) fn keep_alive(
        &mut self,
        sessions: &[SessionId],
        now: Instant,
    ) -> Option<Vec<SessionId>> {
        let mut ended = Vec::new();
        let mut is_decided = true;
        for session in sessions {
            match self.sessions.get_mut(session) {
                None => ended.push(*session),
                Some(deadline) if deadline.ending => is_decided = false,
                Some(deadline) => deadline.at = deadline.at.max(now + deadline.ttl),
            }
        }
        is_decided.then_some(ended)
    }

    /// Returns up to `limit` expired sessions and marks them as ending.
    pub(crate) fn take_expired(&mut self, now: Instant, limit: usize) -> Vec<SessionId> {
        let over = self.sessions.iter_mut().filter(|(_, d)| d.at <= now && !d.ending);
        let marked = over.take(limit).map(|(id, deadline)| {
            deadline.ending = true;
            *id
        });
        marked.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each with its ID and timeout.
    fn sessions(all: &[(u64, u32)]) -> BTreeMap<SessionId, Session> {
        let session = |&(id, ttl_ms)| Session {
            id: SessionId(id),
            owner: "host".to_owned(),
            ttl_ms,
            origin: None,
        };
        all.iter().map(session).map(|session| (session.id, session)).collect()
    }

    #[test]
    fn every_change_of_the_sessions_is_seen() {
        let (mut deadlines, now) = (Deadlines::default(), Instant::now());
        let all = [1, 2, 3, 4].map(SessionId);
        for open in [&[1, 2][..], &[1, 2], &[2, 3], &[3], &[4], &[]] {
            let present: Vec<_> = open.iter().map(|id| (*id, 1000)).collect();
            deadlines.update(&sessions(&present), now, Duration::ZERO);
            let ended = all.into_iter().filter(|id| !open.contains(&id.0)).collect();
            assert_eq!(deadlines.keep_alive(&all, now), Some(ended));
        }
    }

    #[test]
    fn a_session_does_not_expire_before_its_timeout() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut deadlines = Deadlines::default();
        let present = sessions(&[(1, 1000), (2, 2000)]);
        deadlines.update(&present, start, Duration::from_millis(500));
        assert_eq!(deadlines.take_expired(at(1499), 9), []);
        assert_eq!(deadlines.keep_alive(&[SessionId(1)], at(1400)), Some(vec![]));
        assert_eq!(deadlines.take_expired(at(2399), 9), []);
        assert_eq!(deadlines.take_expired(at(2500), 9), [SessionId(1), SessionId(2)]);
        assert_eq!(deadlines.take_expired(at(2500), 9), []);
        assert_eq!(deadlines.keep_alive(&[SessionId(1)], at(2600)), None);
        deadlines.update(&sessions(&[]), at(2600), Duration::ZERO);
        assert_eq!(deadlines.keep_alive(&[SessionId(1)], at(2600)), Some(vec![SessionId(1)]));
    }

    #[test]
    fn an_early_keep_alive_does_not_shorten_the_timeout() {
        let start = Instant::now();
        let mut deadlines = Deadlines::default();
        deadlines.update(&sessions(&[(1, 1000)]), start, Duration::from_secs(5));
        assert_eq!(deadlines.keep_alive(&[SessionId(1)], start), Some(vec![]));
        assert_eq!(deadlines.take_expired(start + Duration::from_secs(5), 9), []);
    }
}
