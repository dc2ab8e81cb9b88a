//! Checks the passwords of the console, and limits the attempts.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use torus_client::rate::Rate;
use torus_dial::{Caller, Name};
use torus_metadata::{LoginKind, ProtectedKey};
use torus_volume::{KeyCost, VolumeKey};

use super::Access;
use super::logins::SESSION_MS;

const PER_SOURCE: Rate = Rate { interval_ms: 60_000, burst: 10 };
/// Higher, so that one source cannot keep a user out.
const PER_NAME: Rate = Rate { interval_ms: 20_000, burst: 30 };
/// Sources and names that are remembered.
const KEYS_MAX: usize = 10_000;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    Wrong,
    TooManyAttempts,
}

pub(super) struct Passwords {
    started: Instant,
    attempts: Mutex<Attempts>,
    /// Each check takes 19 MiB.
    checking: Arc<Semaphore>,
}

/// When each has a whole burst again. Pure.
#[derive(Default)]
struct Attempts(BTreeMap<Key, u64>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Source(IpAddr),
    Name(String),
}

impl Attempts {
    fn keys(source: IpAddr, name: &Name) -> [(Key, Rate); 2] {
        [(Key::Source(source), PER_SOURCE), (Key::Name(name.to_string()), PER_NAME)]
    }

    fn admit(&mut self, source: IpAddr, name: &Name, now_ms: u64) -> bool {
        self.0.retain(|_, rested_ms| *rested_ms > now_ms);
        self.0.len() < KEYS_MAX
            && Self::keys(source, name)
                .into_iter()
                .all(|(key, rate)| rate.admit(self.0.entry(key).or_default(), now_ms))
    }

    /// Only wrong passwords count.
    fn refund(&mut self, source: IpAddr, name: &Name) {
        for (key, rate) in Self::keys(source, name) {
            self.0.entry(key).and_modify(|it| *it = it.saturating_sub(rate.interval_ms));
        }
    }
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            attempts: Mutex::default(),
            checking: Arc::new(Semaphore::new(1)),
        }
    }
}

impl Passwords {
    /// Takes as long for a user without a password, so the time says nothing about who has one.
    async fn is_right(&self, stored: Option<ProtectedKey>, password: String) -> bool {
        let KeyCost { memory_kib, passes } = KeyCost::default();
        let stored = stored.unwrap_or(ProtectedKey {
            salt: [0; 16],
            memory_kib,
            passes,
            encrypted: [0; 48],
        });
        let permit = Arc::clone(&self.checking).acquire_owned().await;
        let check = move || (VolumeKey::new(&stored, password.as_bytes()).is_ok(), permit).0;
        spawn_blocking(check).await.unwrap_or(false)
    }
}

impl Access {
    /// Returns the secret of a new session. `source` stands for all addresses that the visitor may have.
    pub(crate) async fn log_in_by_password(
        &self,
        name: &str,
        password: String,
        address: IpAddr,
        source: IpAddr,
    ) -> Result<String, Rejection> {
        let (name, passwords) = (Name::from_text(name), &self.passwords);
        let now_ms = u64::try_from(passwords.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let found = self
            .users
            .password_of(&name)
            .and_then(|(id, key)| Some((id, self.users.owner(id)?, key)));
        // People type their password in place of their name, so the trail has only names that exist.
        let attempt =
            found.as_ref().map_or("log in with an unknown name".to_owned(), |(_, user, _)| {
                format!("log in as {user}")
            });
        let reject = |why| {
            self.users.outbox().refuse(&Caller { user: None, address }, Some(&attempt));
            why
        };
        if !passwords.attempts.lock().admit(source, &name, now_ms) {
            return Err(reject(Rejection::TooManyAttempts));
        }
        let is_right =
            passwords.is_right(found.as_ref().map(|(.., key)| key.clone()), password).await;
        let (id, user, _) = found.filter(|_| is_right).ok_or_else(|| reject(Rejection::Wrong))?;
        passwords.attempts.lock().refund(source, &name);
        let caller = Caller { user: Some(Arc::new((id, user))), address };
        Ok(self.log_in(Some(&caller), id, LoginKind::Session, SESSION_MS).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guesses_are_limited_by_source_and_by_name() {
        let (mut attempts, ann) = (Attempts::default(), Name::from_text("ann"));
        let mut guesses = |host: u8, name: &Name, now_ms| {
            (0..100).filter(|_| attempts.admit([10, 0, 0, host].into(), name, now_ms)).count()
        };
        assert_eq!([1, 2, 3, 4].map(|host| guesses(host, &ann, 0)), [10, 10, 10, 0]);
        assert_eq!(guesses(1, &Name::from_text("bob"), 0), 0);
        assert_eq!(guesses(1, &ann, 60_000), 1);
        for _ in 0..100 {
            assert!(attempts.admit([10, 0, 0, 9].into(), &ann, 60_000));
            attempts.refund([10, 0, 0, 9].into(), &ann);
        }
    }
}
