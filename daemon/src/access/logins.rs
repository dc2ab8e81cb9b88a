//! Issues, checks and ends the tokens of the API, and the sessions and links of the console.
//!
//! People log in to see why a cluster has no majority. So a login that cannot be recorded is issued without an ID, as
//! those of earlier releases were, and gets its record when it is used.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use torus_client::clock::{now_ms, utc};
use torus_client::credentials::VALID;
use torus_client::credentials::request::Answer;
use torus_client::users::console::VALID_MS as LINK_MS;
use torus_dial::{Caller, User};
use torus_metadata::{
    AccessId, AuditEntry, AuthorityId, Command, CredentialsId, Error, IssuedCredentials, Login,
    LoginId, LoginKind, Queries,
};
use uuid::Uuid;

use super::Access;
use crate::login::Claim;

pub(super) const SESSION_MS: u64 = 12 * 3_600_000;
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

/// A login that is valid.
pub(crate) struct LoggedIn {
    pub(crate) id: LoginId,
    pub(crate) user: Arc<(Uuid, User)>,
    pub(crate) is_token: bool,
}

impl Access {
    /// Returns the secret. `caller` is for the audit trail, unless that has the creation of the credentials.
    pub(super) async fn log_in(
        &self,
        caller: Option<&Caller>,
        credentials: Uuid,
        kind: LoginKind,
        valid_ms: u64,
    ) -> String {
        let (signer, created_ms) = (self.authorities.all().swap_remove(0), now_ms());
        let (id, expires_ms) = (LoginId(Uuid::new_v4()), created_ms.saturating_add(valid_ms));
        let login = Login {
            credentials: CredentialsId(credentials),
            kind,
            created_ms,
            expires_ms,
            is_adopted: false,
        };
        let recording =
            self.metadata.execute(Command::AddLogin(id, login, AuthorityId(signer.fingerprint())));
        let may_record = self.has_ledger() && self.observer.has_majority() != Some(false);
        let is_recorded =
            may_record && matches!(timeout(RECORD_TIMEOUT, recording).await, Ok(Ok(_)));
        let is_token = kind == LoginKind::Token;
        let claim =
            Claim { credentials, end_ms: expires_ms, is_token, id: is_recorded.then_some(id) };
        let secret = claim.sign(&signer);
        let (kind, id) = (kind.name(), claim.record().0);
        if let Some(caller) = caller {
            let change = format!("log in with {kind} {id}, valid until {}", utc(expires_ms));
            self.users.outbox().add(AuditEntry::by(caller, created_ms, change));
        }
        secret
    }

    /// `None` unless an authority has signed the secret, and both its record and its credentials are valid.
    pub(crate) async fn check_login(&self, secret: &str) -> Option<LoggedIn> {
        let parse = |authority: Arc<_>| Some((Claim::parse(&authority, secret)?, authority));
        let (claim, authority) = self.authorities.all().into_iter().find_map(parse)?;
        let (id, credentials) = (claim.record(), claim.credentials);
        let record = AccessId::Login(id);
        let is_unknown = || claim.id.is_some() && self.users.term(record).is_none();
        if is_unknown() && self.catch_up().await && is_unknown() {
            return None;
        }
        let (user, now_ms) = (self.users.owner(credentials)?, now_ms());
        claim.announce_end(&user, now_ms);
        match self.users.term(record) {
            _ if !claim.is_valid(now_ms) => return None,
            Some(term) if term.end.is_some() => return None,
            None if claim.id.is_none() && self.has_ledger() => {
                self.adopt(record, claim.adoption(AuthorityId(authority.fingerprint()), now_ms));
            }
            _ => [record, AccessId::credentials(credentials)]
                .into_iter()
                .for_each(|it| self.note_use(it)),
        }
        Some(LoggedIn { id, user: Arc::new((credentials, user)), is_token: claim.is_token })
    }

    /// Ends a login for all daemons. Before level 11, there is no way to.
    pub(crate) async fn log_out(&self, id: LoginId) -> Result<(), Error> {
        if !self.has_ledger() {
            return Ok(());
        }
        let adoption = self.pending_adoption(AccessId::Login(id));
        for command in adoption.into_iter().chain([Command::RevokeLogin(id)]) {
            match self.own.execute(command).await {
                Ok(_) | Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.catch_up().await;
        Ok(())
    }

    /// `is_local`: the caller is on this host.
    pub(super) async fn issue_link(
        &self,
        caller: &Caller,
        credentials: Uuid,
        is_local: bool,
    ) -> Answer {
        let Some(console) = self.links.console() else {
            let why =
                "the console is closed by --no-http, or is not on loopback and lacks --http-tls";
            return Answer::Later(why.to_owned());
        };
        let secret = self.log_in(Some(caller), credentials, LoginKind::Link, LINK_MS).await;
        Answer::Granted(
            serde_json::json!(self.links.issue(console, credentials, secret, is_local, now_ms()))
                .to_string(),
        )
    }

    /// Returns the code of a link for a user whom a provider of single sign-on has vouched for. The user gets credentials
    /// without a certificate, keeps the first name, and loses any credentials with another role.
    pub(crate) async fn admit_vouched(
        &self,
        mut user: User,
        address: IpAddr,
    ) -> Result<String, Error> {
        let subject = |user: &User| {
            Some(user.name.to_string().strip_prefix("sso-")?.rsplit_once('-')?.1.to_owned())
        };
        let mut id = None;
        for known in self.metadata.credentials().await? {
            if subject(&known.user) != subject(&user) {
                continue;
            }
            user.name = known.user.name.clone();
            if known.user == user && self.users.are_valid(known.id) {
                id = Some(known.id);
            } else if !known.is_revoked {
                self.metadata.execute(Command::RevokeCredentials(known.id)).await?;
            }
        }
        let (is_new, id) = (id.is_none(), id.unwrap_or_else(Uuid::new_v4));
        let caller = Caller { user: Some(Arc::new((id, user.clone()))), address };
        if is_new {
            let (created_ms, authority) = (now_ms(), None);
            let expires_ms = created_ms + VALID.as_secs() * 1000;
            let change = format!("create credentials {id} of {user} by single sign-on");
            let new = IssuedCredentials {
                id,
                user,
                created_ms,
                expires_ms,
                is_revoked: false,
                authority,
            };
            self.metadata.execute(Command::AddCredentials(new)).await?;
            self.users.outbox().add(AuditEntry::by(&caller, created_ms, change));
        }
        let secret = self.log_in(Some(&caller), id, LoginKind::Link, LINK_MS).await;
        Ok(self.links.add(id, secret, now_ms()))
    }

    /// Exchanges the code of a link for the secret of a session.
    pub(crate) async fn redeem_link(
        self: &Arc<Self>,
        code: &str,
        address: IpAddr,
    ) -> Option<String> {
        let LoggedIn { id, user, .. } =
            self.check_login(&self.links.redeem(code, now_ms())?).await?;
        // This daemon has forgotten the link, so only the list waits for that.
        let this = Arc::clone(self);
        tokio::spawn(async move { this.log_out(id).await });
        let (credentials, caller) = (user.0, Caller { user: Some(user), address });
        Some(self.log_in(Some(&caller), credentials, LoginKind::Session, SESSION_MS).await)
    }
}
