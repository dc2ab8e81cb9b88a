//! Checks the passwords of the console, and limits the attempts.

use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use torus_client::rate::Rate;
use torus_dial::{Caller, Name};
use torus_metadata::{LoginKind, ProtectedKey};
use torus_volume::{KeyCost, VolumeKey};

use super::Access;
use super::logins::SESSION_MS;
use crate::limiter::Limiter;

const PER_SOURCE: Rate = Rate { interval_ms: 60_000, burst: 10 };
/// Higher, so that one source cannot keep a user out.
const PER_NAME: Rate = Rate { interval_ms: 20_000, burst: 30 };

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    Wrong,
    TooManyAttempts,
}

pub(super) struct Passwords {
    sources: Limiter<IpAddr>,
    names: Limiter<String>,
    /// Each check takes 19 MiB.
    checking: Arc<Semaphore>,
}

impl Default for Passwords {
    fn default() -> Self {
        let checking = Arc::new(Semaphore::new(1));
        Self { sources: Limiter::new(PER_SOURCE), names: Limiter::new(PER_NAME), checking }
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
        if !passwords.sources.admit(source) || !passwords.names.admit(name.to_string()) {
            return Err(reject(Rejection::TooManyAttempts));
        }
        let is_right =
            passwords.is_right(found.as_ref().map(|(.., key)| key.clone()), password).await;
        let (id, user, _) = found.filter(|_| is_right).ok_or_else(|| reject(Rejection::Wrong))?;
        // Only wrong passwords count.
        passwords.sources.refund(source);
        passwords.names.refund(name.to_string());
        let caller = Caller { user: Some(Arc::new((id, user))), address };
        Ok(self.log_in(Some(&caller), id, LoginKind::Session, SESSION_MS).await)
    }
}
