//! The tokens of the API, and the sessions, links and passwords of the console.

use torus_dial::Name;

use super::{Change, State};
use crate::model::{
    AccessId, AuthorityId, CredentialsId, End, Login, LoginId, LoginKind, ProtectedKey, Refusal,
};

/// Of one set of credentials. A further one replaces the one that has been idle longest.
const LOGINS_MAX: usize = 1000;

impl State {
    pub(super) fn add_login(
        &mut self,
        id: LoginId,
        login: Login,
        authority: AuthorityId,
    ) -> Result<Change, Refusal> {
        if !self.has_valid_credentials(login.credentials.0) {
            return Err(Refusal::NoSuchCredentials);
        }
        // Several daemons may adopt the same one, also after it has ended.
        if self.term(AccessId::Login(id)).is_some() {
            return Change::nothing();
        }
        let own = self.logins_of(login.credentials);
        let activity = |id: &LoginId| {
            let (term, login) = (self.term(AccessId::Login(*id))?, self.find_login(*id)?);
            let would_return = login.is_adopted && !term.is_over;
            Some((would_return, term.end.is_none(), term.used_ms.unwrap_or(login.created_ms)))
        };
        if own.len() >= LOGINS_MAX
            && let Some(idle) = own.into_iter().min_by_key(activity)
        {
            self.forget(&[AccessId::Login(idle)].into());
        }
        self.begin_term(
            AccessId::Login(id),
            login.expires_ms.saturating_sub(login.created_ms),
            Some(authority),
        );
        self.ledger_mut().map(|ledger| ledger.logins.insert(id, login));
        Change::nothing()
    }

    pub(super) fn revoke_login(&mut self, id: LoginId) -> Result<Change, Refusal> {
        if !self.ledger.as_ref().is_some_and(|it| it.is_valid(AccessId::Login(id))) {
            return Err(Refusal::LOGIN);
        }
        self.end_terms(&[AccessId::Login(id)], End::Revoked);
        Change::nothing()
    }

    /// People log in by name, so a name has one password.
    pub(super) fn set_password(
        &mut self,
        id: CredentialsId,
        password: Option<ProtectedKey>,
    ) -> Result<Change, Refusal> {
        let known = self.find_credentials(id.0).filter(|_| self.has_valid_credentials(id.0));
        let former =
            self.password_of(&known.ok_or(Refusal::NoSuchCredentials)?.user.name).map(|(id, _)| id);
        let is_session =
            |id: &LoginId| self.find_login(*id).is_some_and(|it| it.kind == LoginKind::Session);
        let logins = former.into_iter().chain([id]).flat_map(|id| self.logins_of(id));
        let sessions: Vec<_> = logins.filter(is_session).map(AccessId::Login).collect();
        self.end_terms(&sessions, End::Revoked);
        if let Some(ledger) = self.ledger_mut() {
            ledger.passwords.retain(|id, _| Some(*id) != former);
            ledger.passwords.extend(password.map(|password| (id, password)));
        }
        Change::nothing()
    }

    pub(crate) fn password_of(&self, name: &Name) -> Option<(CredentialsId, &ProtectedKey)> {
        let is_named = |id: &CredentialsId| {
            self.find_credentials(id.0).is_some_and(|it| it.user.name == *name)
        };
        self.ledger
            .as_ref()?
            .passwords
            .iter()
            .find(|(id, _)| is_named(id))
            .map(|(id, key)| (*id, key))
    }

    pub(crate) fn find_login(&self, id: LoginId) -> Option<&Login> {
        self.ledger.as_ref()?.logins.get(&id)
    }

    fn logins_of(&self, credentials: CredentialsId) -> Vec<LoginId> {
        let all = self.ledger.iter().flat_map(|ledger| &ledger.logins);
        all.filter(|(_, it)| it.credentials == credentials).map(|(id, _)| *id).collect()
    }
}
