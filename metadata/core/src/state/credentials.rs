//! Credentials of users.

use uuid::Uuid;

use super::{Change, State};
use crate::model::{AuthorityId, IssuedCredentials, Refusal};

impl State {
    /// Adds credentials, and forgets those that have expired.
    pub(super) fn add_credentials(&mut self, new: IssuedCredentials) -> Result<Change, Refusal> {
        if self.credentials.contains(&new) {
            return Change::nothing();
        }
        if new.expires_ms <= new.created_ms || self.find_credentials(new.id).is_some() {
            return Err(Refusal::CREDENTIALS);
        }
        self.credentials.retain(|known| known.expires_ms > new.created_ms);
        self.credentials.push(new);
        self.index_credentials();
        Change::done(Vec::new())
    }

    /// Revokes credentials. They are remembered until they would have expired.
    pub(super) fn revoke_credentials(&mut self, id: Uuid) -> Result<Change, Refusal> {
        let known = self.credentials.iter_mut().find(|known| known.id == id && !known.is_revoked);
        known.ok_or(Refusal::NoSuchCredentials)?.is_revoked = true;
        Change::done(Vec::new())
    }

    pub(super) fn renew_credentials(
        &mut self,
        id: Uuid,
        now_ms: u64,
        authority: AuthorityId,
    ) -> Result<Change, Refusal> {
        let known = self.credentials.iter_mut().find(|known| known.id == id);
        let is_valid =
            |known: &&mut IssuedCredentials| !known.is_revoked && known.expires_ms > now_ms;
        let known = known.filter(is_valid).ok_or(Refusal::NoSuchCredentials)?;
        let valid_ms = known.expires_ms - known.created_ms;
        known.created_ms = now_ms;
        known.expires_ms = now_ms.saturating_add(valid_ms);
        known.authority = Some(authority);
        Change::done(Vec::new())
    }

    pub(crate) fn find_credentials(&self, id: Uuid) -> Option<&IssuedCredentials> {
        self.credentials.get(*self.credentials_by_id.get(&id)?)
    }

    pub(crate) fn index_credentials(&mut self) {
        self.credentials_by_id = self.credentials.iter().map(|it| it.id).zip(0..).collect();
    }
}

#[cfg(test)]
mod tests {
    use torus_dial::{Name, Role, User};

    use super::*;
    use crate::fixtures;
    use crate::model::{Command, FeatureLevel};

    fn issued(id: u128, created_ms: u64, expires_ms: u64) -> IssuedCredentials {
        let user = User::new(Name::from_text("ann"), Role::Operator);
        IssuedCredentials {
            id: Uuid::from_u128(id),
            user,
            created_ms,
            expires_ms,
            is_revoked: false,
            authority: None,
        }
    }

    #[test]
    fn revoked_credentials_are_remembered_until_they_expire() {
        let mut state = State { level: FeatureLevel::OWN, ..State::default() };
        state.apply(fixtures::init()).0.unwrap();
        let mut apply = |command| state.apply(command).0.map(|_| ()).map_err(|it| it.to_string());
        let revoke = || Command::RevokeCredentials(Uuid::from_u128(1));
        apply(Command::AddCredentials(issued(1, 0, 100))).unwrap();
        apply(Command::AddCredentials(issued(1, 0, 100))).unwrap();
        apply(Command::AddCredentials(issued(1, 0, 200))).unwrap_err();
        apply(Command::AddCredentials(issued(2, 5, 5))).unwrap_err();
        let (id, authority) = (Uuid::from_u128(1), AuthorityId(Uuid::from_u128(9)));
        let renew = |now_ms| Command::RenewCredentials { id, now_ms, authority };
        apply(renew(100)).unwrap_err();
        apply(renew(50)).unwrap();
        apply(revoke()).unwrap();
        apply(revoke()).unwrap_err();
        apply(renew(60)).unwrap_err();
        apply(Command::AddCredentials(issued(2, 149, 200))).unwrap();
        apply(Command::AddCredentials(issued(3, 150, 200))).unwrap();
        let found: Vec<_> =
            state.credentials.iter().map(|it| (it.id.as_u128(), it.is_revoked)).collect();
        assert_eq!(found, [(2, false), (3, false)]);
    }
}
