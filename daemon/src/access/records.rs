//! Keeps the ledger of the metadata in step with what this daemon sees: who connects, and which authorities it has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use torus_base::{Run, Worker, WorkerError, chain, poll_while};
use torus_client::clock::now_ms;
use torus_dial::User;
use torus_dial::expiry::Lifetime;
use torus_metadata::{
    AccessId, AuthorityId, Command, CredentialsId, Error, FeatureLevel, IssuedCredentials, Queries,
};
use uuid::Uuid;

use super::Access;

/// Programs wait two seconds for the status of a daemon.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How exact the time of a last use is.
const USE_STEP_MS: u64 = 3_600_000;
const INTERVAL: Duration = Duration::from_millis(500);

/// What the ledger does not have yet.
#[derive(Default)]
pub(super) struct Unrecorded {
    /// The commands that make records of certificates and logins without one.
    adoptions: BTreeMap<AccessId, Command>,
    uses: BTreeSet<AccessId>,
    /// As they were last reported.
    authorities: Vec<AuthorityId>,
    /// For [`Command::SetAuthorities`].
    pub(super) kept: Option<CredentialsId>,
}

impl Access {
    /// Prepares the checks of a user who has connected. Credentials without a record are refused only if this member has
    /// caught up: they may be new, and an admin must get in while there is no majority.
    pub(crate) async fn look_up(
        &self,
        id: Uuid,
        user: &User,
        authority: Option<Uuid>,
        lifetime: Option<Lifetime>,
    ) {
        let (users, record) = (&self.users, AccessId::credentials(id));
        if CredentialsId(id).is_of_key_holder() {
            return;
        }
        if !users.has_record(id)
            && (users.takes_unknown() || users.is_provisional(id) || !self.catch_up().await)
        {
            let is_new = !users.is_provisional(id);
            users.set_provisional(id, true);
            let (user, authority, created_ms) =
                (user.clone(), authority.map(AuthorityId), now_ms());
            let expires_ms = lifetime.map_or(0, |it| it.end_ms).max(created_ms + 1);
            let found = IssuedCredentials {
                id,
                user,
                created_ms,
                expires_ms,
                is_revoked: false,
                authority,
            };
            self.adopt(record, Command::AdoptCredentials(found));
            // An admin who reviews the list just after this user has got in must see it there.
            if is_new && users.takes_unknown() && self.has_ledger() {
                drop(timeout(CATCH_UP_TIMEOUT, self.record_all()).await);
            }
        }
        self.note_use(record);
    }

    /// Returns whether this member now has all that was committed before.
    pub(super) async fn catch_up(&self) -> bool {
        matches!(timeout(CATCH_UP_TIMEOUT, self.own.group()).await, Ok(Ok(_)))
    }

    pub(super) fn adopt(&self, id: AccessId, command: Command) {
        self.unrecorded.lock().adoptions.entry(id).or_insert(command);
    }

    pub(super) fn pending_adoption(&self, id: AccessId) -> Option<Command> {
        self.unrecorded.lock().adoptions.get(&id).cloned()
    }

    pub(super) fn note_use(&self, id: AccessId) {
        let is_recent = |used_ms: u64| used_ms.abs_diff(now_ms()) < USE_STEP_MS;
        if self
            .users
            .term(id)
            .is_some_and(|it| it.end.is_none() && !it.used_ms.is_some_and(is_recent))
        {
            self.unrecorded.lock().uses.insert(id);
        }
    }

    pub(super) fn has_ledger(&self) -> bool {
        self.observer.level() >= FeatureLevel::ACCESS
    }

    /// Ends the records of the authorities that this daemon no longer has.
    pub(super) async fn report_authorities(&self) -> Result<(), Error> {
        let accepted = self.authorities.ids();
        let (is_reported, kept) = {
            let unrecorded = self.unrecorded.lock();
            (unrecorded.authorities == accepted, unrecorded.kept)
        };
        if !is_reported && self.has_ledger() {
            self.metadata
                .execute(Command::SetAuthorities { accepted: accepted.clone(), kept })
                .await?;
            self.unrecorded.lock().authorities = accepted;
        }
        Ok(())
    }

    async fn record_all(&self) -> Result<(), Error> {
        self.report_authorities().await?;
        let adoptions = self.unrecorded.lock().adoptions.clone();
        for (id, command) in adoptions {
            match self.metadata.execute(command).await {
                Ok(_) | Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
            self.own.group().await?;
            self.unrecorded.lock().adoptions.remove(&id);
            if let AccessId::Credentials(CredentialsId(id)) = id {
                self.users.set_provisional(id, false);
            }
            self.note_use(id);
        }
        let uses = self.unrecorded.lock().uses.clone();
        if !uses.is_empty() {
            self.metadata
                .execute(Command::RecordUse(uses.iter().copied().collect(), now_ms()))
                .await?;
            self.unrecorded.lock().uses.retain(|id| !uses.contains(id));
        }
        Ok(())
    }

    fn is_all_recorded(&self) -> bool {
        let (authorities, it) = (self.authorities.ids(), self.unrecorded.lock());
        it.authorities == authorities && it.adoptions.is_empty() && it.uses.is_empty()
    }
}

pub(super) struct Bookkeeper(pub(super) Arc<Access>);

impl Worker for Bookkeeper {
    fn name(&self) -> &'static str {
        "ledger"
    }

    async fn wait(&mut self) {
        poll_while(INTERVAL, || !self.0.has_ledger() || self.0.is_all_recorded()).await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        if !self.0.has_ledger() {
            return Err(WorkerError::until_upgraded());
        }
        self.0.record_all().await.map_err(|error| WorkerError::Postponed(chain(&error)))
    }
}
