//! Remembers who still uses credentials of a former authority, so that nobody is locked out when that is refused.
//!
//! The metadata knows which credentials were renewed, but not that a file was copied: each copy has to be renewed.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;
use torus_client::credentials::QUIET;
use torus_client::credentials::request::Answer;

pub(crate) struct Outdated {
    since: Instant,
    /// When each user was seen last.
    seen: Mutex<BTreeMap<String, Instant>>,
}

impl Outdated {
    /// Begins to observe.
    pub(crate) fn new() -> Self {
        Self { since: Instant::now(), seen: Mutex::default() }
    }

    /// A user has connected with such credentials.
    pub(crate) fn note(&self, user: String) {
        let mut seen = self.seen.lock();
        seen.retain(|_, last| last.elapsed() < QUIET);
        seen.insert(user, Instant::now());
    }

    /// Who was seen during the last [`QUIET`].
    pub(crate) fn answer(&self) -> Answer {
        let mut seen = self.seen.lock();
        seen.retain(|_, last| last.elapsed() < QUIET);
        if seen.is_empty() && self.since.elapsed() < QUIET {
            return Answer::Later("programs may not have noticed the new key yet".to_owned());
        }
        Answer::Granted(seen.keys().cloned().collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn users_are_forgotten_when_they_have_new_credentials() {
        let outdated = Outdated::new();
        let look = || match outdated.answer() {
            Answer::Granted(users) => users,
            Answer::Refused(why) | Answer::Later(why) => why,
        };
        assert_eq!(look(), "programs may not have noticed the new key yet");
        outdated.note("ann".to_owned());
        advance(QUIET / 2).await;
        outdated.note("bob".to_owned());
        assert_eq!(look(), "ann, bob");
        advance(QUIET / 2).await;
        assert_eq!(look(), "bob");
        advance(QUIET / 2).await;
        assert_eq!(look(), "");
    }
}
