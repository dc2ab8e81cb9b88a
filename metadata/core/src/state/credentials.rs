//! Credentials of users.

use torus_dial::{Name, Role, User};
use uuid::Uuid;

use super::{Change, State};
use crate::model::{AccessId, Answer, AuthorityId, CredentialsId, End, IssuedCredentials, Refusal};

/// How long the revocation of credentials without a record is remembered: as long as credentials last by default.
const UNKNOWN_MS: u64 = 10 * 365 * 24 * 3_600_000;

impl State {
    pub(super) fn add_credentials(&mut self, new: IssuedCredentials) -> Result<Change, Refusal> {
        if self.credentials.contains(&new) {
            return Change::nothing();
        }
        self.check_new_credentials(&new)?;
        let is_first = self.awaits_first_admin() && new.user.role == Role::Admin;
        match self.ledger_mut() {
            Some(ledger) if is_first => ledger.complete_in = Some(1),
            Some(_) => {}
            None => self.credentials.retain(|known| known.expires_ms > new.created_ms),
        }
        self.push_credentials(new);
        Change::done(Vec::new())
    }

    pub(super) fn adopt_credentials(
        &mut self,
        found: IssuedCredentials,
    ) -> Result<Change, Refusal> {
        if self.find_credentials(found.id).is_some() || !self.takes_unknown() {
            return Change::nothing();
        }
        // The first daemon may have been stopped before it could register them.
        if self.awaits_first_admin() {
            return self.add_credentials(found);
        }
        self.check_new_credentials(&found)?;
        let id = AccessId::credentials(found.id);
        self.push_credentials(found);
        self.term_mut(id).into_iter().for_each(|term| term.is_adopted = true);
        Change::done(Vec::new())
    }

    fn awaits_first_admin(&self) -> bool {
        self.credentials.is_empty() && self.generation == 1
    }

    fn check_new_credentials(&self, new: &IssuedCredentials) -> Result<(), Refusal> {
        let is_taken =
            self.find_credentials(new.id).is_some() || CredentialsId(new.id).is_of_key_holder();
        if is_taken || new.expires_ms <= new.created_ms {
            Err(Refusal::CREDENTIALS)
        } else {
            Ok(())
        }
    }

    fn push_credentials(&mut self, new: IssuedCredentials) {
        self.begin_term(
            AccessId::credentials(new.id),
            new.expires_ms - new.created_ms,
            new.authority,
        );
        self.credentials.push(new);
        self.index_credentials();
    }

    /// Revokes credentials. They are remembered until they would have expired.
    pub(super) fn revoke_credentials(&mut self, id: Uuid) -> Result<Change, Refusal> {
        let may_be_newer_than_backup =
            self.ledger.is_some() && self.generation > 1 && self.takes_unknown();
        match self.find_credentials(id) {
            Some(known) if !known.is_revoked => {}
            None if may_be_newer_than_backup && !CredentialsId(id).is_of_key_holder() => {
                let user = User::new(Name::from_text("unknown"), Role::Client([].into()));
                let (created_ms, expires_ms) = (0, UNKNOWN_MS);
                self.push_credentials(IssuedCredentials {
                    id,
                    user,
                    created_ms,
                    expires_ms,
                    is_revoked: true,
                    authority: None,
                });
            }
            _ => return Err(Refusal::NoSuchCredentials),
        }
        self.end_terms(&[AccessId::credentials(id)], End::Revoked);
        Change::done(Vec::new())
    }

    pub(super) fn renew_credentials(
        &mut self,
        id: Uuid,
        now_ms: u64,
        authority: AuthorityId,
    ) -> Result<Change, Refusal> {
        // After a restore, the date of a record may be that of a certificate that was renewed long ago.
        let is_in_time = |it: &IssuedCredentials| self.ledger.is_some() || it.expires_ms > now_ms;
        let known =
            self.find_credentials(id).filter(|it| is_in_time(it) && self.has_valid_credentials(id));
        let valid_ms = known
            .map(|it| it.expires_ms.saturating_sub(it.created_ms))
            .ok_or(Refusal::NoSuchCredentials)?;
        let mut is_fixed = false;
        if let Some(term) = self.term_mut(AccessId::credentials(id)) {
            (term.authority, is_fixed) = (Some(authority), term.is_fixed);
            if !is_fixed {
                (term.left_ms, term.is_new) = (valid_ms, true);
            }
        }
        if let Some(known) = self.credentials_mut(id) {
            known.authority = Some(authority);
            if !is_fixed {
                (known.created_ms, known.expires_ms) = (now_ms, now_ms.saturating_add(valid_ms));
            }
        }
        Change::done(Vec::new())
    }

    pub(super) fn fix_end(&mut self, id: CredentialsId) -> Result<Change, Refusal> {
        if !self.has_valid_credentials(id.0) {
            return Err(Refusal::NoSuchCredentials);
        }
        self.term_mut(AccessId::Credentials(id)).into_iter().for_each(|term| term.is_fixed = true);
        Change::nothing()
    }

    pub(super) fn list_credentials(&self) -> Answer {
        let all = self.ledger.iter().flat_map(|ledger| ledger.unconfirmed(self.generation));
        let unconfirmed = all.filter(|id| matches!(id, AccessId::Credentials(_))).count();
        Answer::Credentials {
            credentials: self.credentials.clone(),
            revision: self.revision,
            unconfirmed,
        }
    }

    /// Whether they have a record that has not ended.
    pub(crate) fn has_valid_credentials(&self, id: Uuid) -> bool {
        self.find_credentials(id).is_some_and(|it| !it.is_revoked)
            && !self.has_ended(AccessId::credentials(id))
    }

    pub(super) fn credentials_mut(&mut self, id: Uuid) -> Option<&mut IssuedCredentials> {
        self.credentials.get_mut(*self.credentials_by_id.get(&id)?)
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
    fn before_the_ledger_revoked_credentials_are_remembered_until_they_expire() {
        let mut state = State { level: FeatureLevel(10), ..State::default() };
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
