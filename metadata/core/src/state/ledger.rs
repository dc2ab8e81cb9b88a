//! Keeps the [`Ledger`]: one set of rules by which credentials, join tokens and logins begin and end.
//!
//! Records end by a command or by the leader's count, never by a date: a wrong clock would end them, or forget that they
//! have ended. A record that has ended stays for longer than its secret could be valid.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Change, State};
use crate::model::{
    AccessId, Answer, AuthorityId, Command, CredentialsId, End, FeatureLevel, Ledger, ProtectedKey,
    Refusal, Term,
};

/// How long credentials are listed as expired.
const KEPT_MS: u64 = 14 * 24 * 3_600_000;
/// The longest time between two counts.
const STEP_MS: u64 = 10 * 60_000;

impl Term {
    fn new(valid_ms: u64, authority: Option<AuthorityId>) -> Self {
        let (end, used_ms) = (None, None);
        Self {
            left_ms: valid_ms,
            is_new: true,
            is_over: false,
            end,
            used_ms,
            authority,
            is_adopted: false,
            is_fixed: false,
        }
    }

    /// After how much uncounted time it needs a count. A new one lasts up to that much longer.
    fn due_ms(&self) -> u64 {
        if self.is_new { self.left_ms / 16 } else { self.left_ms }
    }
}

impl State {
    /// `None` before level 11. The records of earlier levels begin their whole time again, and their dates end them first.
    pub(super) fn ledger_mut(&mut self) -> Option<&mut Ledger> {
        if self.ledger.is_none() && self.level >= FeatureLevel::ACCESS {
            let credentials = self.credentials.iter().map(|it| {
                let term = Term::new(it.expires_ms.saturating_sub(it.created_ms), it.authority);
                (
                    AccessId::credentials(it.id),
                    Term { end: it.is_revoked.then_some(End::Revoked), ..term },
                )
            });
            let tokens = self.tokens.values().map(|it| {
                (
                    AccessId::JoinToken(it.id),
                    Term::new(it.expires_ms.saturating_sub(it.created_ms), None),
                )
            });
            self.ledger =
                Some(Ledger { terms: credentials.chain(tokens).collect(), ..Ledger::default() });
        }
        self.ledger.as_mut()
    }

    pub(crate) fn term(&self, id: AccessId) -> Option<&Term> {
        self.ledger.as_ref()?.terms.get(&id)
    }

    pub(super) fn term_mut(&mut self, id: AccessId) -> Option<&mut Term> {
        self.ledger_mut()?.terms.get_mut(&id)
    }

    pub(crate) fn has_ended(&self, id: AccessId) -> bool {
        self.term(id).is_some_and(|term| term.end.is_some())
    }

    /// Whether a certificate without a record is valid.
    pub(crate) fn takes_unknown(&self) -> bool {
        self.ledger.as_ref().is_none_or(|it| it.complete_in != Some(self.generation))
    }

    /// Call it before the record is added.
    pub(super) fn begin_term(
        &mut self,
        id: AccessId,
        valid_ms: u64,
        authority: Option<AuthorityId>,
    ) {
        if let Some(ledger) = self.ledger_mut() {
            let authority = authority.or(ledger.signers.last().copied());
            ledger.terms.insert(id, Term::new(valid_ms, authority));
        }
    }

    /// Also ends the logins of credentials. The first reason stays.
    pub(super) fn end_terms(&mut self, ids: &[AccessId], end: End) {
        for id in ids {
            if let Some(term) = self.term_mut(*id) {
                term.end.get_or_insert(end);
            }
            // Programs of earlier releases go by this.
            if let AccessId::Credentials(id) = id
                && let Some(known) = self.credentials_mut(id.0)
            {
                known.is_revoked |= end != End::Expired;
            }
        }
        let mut needless: BTreeSet<_> =
            ids.iter().copied().filter(|id| matches!(id, AccessId::JoinToken(_))).collect();
        if let Some(ledger) = &self.ledger {
            let orphans = ledger
                .logins
                .iter()
                .filter(|(_, it)| !ledger.is_valid(AccessId::Credentials(it.credentials)));
            needless.extend(orphans.map(|(id, _)| AccessId::Login(*id)));
        }
        self.forget(&needless);
    }

    pub(super) fn forget(&mut self, ids: &BTreeSet<AccessId>) {
        if let Some(ledger) = &mut self.ledger {
            ledger.terms.retain(|id, _| !ids.contains(id));
            ledger.logins.retain(|id, _| !ids.contains(&AccessId::Login(*id)));
            ledger.passwords.retain(|id, _| {
                ledger.terms.get(&AccessId::Credentials(*id)).is_some_and(|it| it.end.is_none())
            });
        }
        self.tokens.retain(|id, _| !ids.contains(&AccessId::JoinToken(*id)));
        self.credentials.retain(|it| !ids.contains(&AccessId::credentials(it.id)));
        self.index_credentials();
    }

    pub(super) fn next_ledger_command(
        &self,
        uncounted: &mut Duration,
        now_ms: u64,
    ) -> Option<Command> {
        let elapsed_ms = u64::try_from(uncounted.as_millis()).unwrap_or(u64::MAX);
        let due_ms = self.ledger.iter().flat_map(|it| it.terms.values()).map(Term::due_ms).min();
        if due_ms.is_some_and(|due_ms| elapsed_ms < due_ms.min(STEP_MS)) {
            return None;
        }
        *uncounted = Duration::ZERO;
        due_ms.map(|_| Command::AgeLedger { elapsed_ms, now_ms })
    }

    pub(super) fn age_ledger(&mut self, elapsed_ms: u64, now_ms: u64) -> Result<Change, Refusal> {
        let (mut expired, mut forgotten) = (Vec::new(), BTreeSet::new());
        for (id, term) in self.ledger_mut().into_iter().flat_map(|it| &mut it.terms) {
            if !std::mem::take(&mut term.is_new) {
                term.left_ms = term.left_ms.saturating_sub(elapsed_ms);
            }
            if term.left_ms == 0 {
                if term.is_over {
                    _ = forgotten.insert(*id)
                } else {
                    expired.push(*id)
                }
                (term.is_over, term.left_ms) = (true, KEPT_MS);
            }
        }
        if expired.is_empty() && forgotten.is_empty() {
            return Change::nothing();
        }
        for id in &expired {
            if let AccessId::Credentials(id) = id
                && let Some(known) = self.credentials_mut(id.0)
            {
                known.expires_ms = known.expires_ms.min(now_ms);
            }
        }
        self.end_terms(&expired, End::Expired);
        self.forget(&forgotten);
        // Open connections look at their credentials again when there is a new revision.
        Change::done(Vec::new())
    }

    pub(super) fn record_use(&mut self, ids: &[AccessId], now_ms: u64) -> Result<Change, Refusal> {
        for id in ids {
            if let Some(term) = self.term_mut(*id).filter(|term| term.end.is_none()) {
                term.used_ms = Some(now_ms);
            }
        }
        Change::nothing()
    }

    /// Each daemon reports what it has. One that has not got the newest key yet is ignored.
    pub(super) fn set_authorities(
        &mut self,
        mut accepted: Vec<AuthorityId>,
        kept: Option<CredentialsId>,
    ) -> Result<Change, Refusal> {
        let generation = self.generation;
        let (Some(ledger), Some(&signer)) = (self.ledger_mut(), accepted.first()) else {
            return Change::nothing();
        };
        let is_first_report = ledger.signers.is_empty();
        if ledger.signers.last() == Some(&signer) {
            accepted.retain(|it| ledger.accepted.contains(it));
        } else if ledger.signers.contains(&signer) {
            return Change::nothing();
        } else {
            ledger
                .signers
                .extend(accepted.iter().rev().filter(|it| is_first_report || **it == signer));
        }
        // A restored state has missed the renewals of a rotation. TLS refuses the certificates that were not renewed.
        let is_restored = std::mem::replace(&mut ledger.reported_in, generation) != generation
            && !is_first_report;
        let mut ended = Vec::new();
        for (id, term) in &mut ledger.terms {
            if Some(*id) == kept.map(AccessId::Credentials)
                || (is_restored && matches!(id, AccessId::Credentials(_)))
            {
                term.authority = Some(signer);
            }
            let authority = *term.authority.get_or_insert(accepted[accepted.len() - 1]);
            // The first report may be that of a daemon that is behind.
            if term.end.is_none()
                && ledger.accepted.contains(&authority)
                && !accepted.contains(&authority)
            {
                ended.push(*id);
            }
        }
        ledger.accepted = accepted;
        self.end_terms(&ended, End::Superseded);
        if ended.is_empty() { Change::nothing() } else { Change::done(Vec::new()) }
    }

    pub(super) fn review_access(
        &mut self,
        revoke: bool,
        kept: Option<CredentialsId>,
    ) -> Result<Change, Refusal> {
        let generation = self.generation;
        let Some(ledger) = self.ledger_mut() else { return Change::nothing() };
        let is_ended = |id: &AccessId| revoke && Some(*id) != kept.map(AccessId::Credentials);
        let ended: Vec<_> = ledger.unconfirmed(generation).filter(is_ended).collect();
        ledger.complete_in = Some(generation);
        self.end_terms(&ended, End::Revoked);
        Change::done(Vec::new())
    }

    pub(super) fn show_ledger(&self) -> Answer {
        let mut ledger = self.ledger.clone().unwrap_or_default();
        ledger.passwords.values_mut().for_each(ProtectedKey::conceal);
        Answer::Ledger { ledger, generation: self.generation, revision: self.revision }
    }

    pub(super) fn check_ledger(&self) {
        let Some(ledger) = &self.ledger else { return };
        let credentials = self.credentials.iter().map(|it| AccessId::credentials(it.id));
        let tokens = self.tokens.keys().copied().map(AccessId::JoinToken);
        let logins = ledger.logins.keys().copied().map(AccessId::Login);
        let mut records: Vec<_> = credentials.chain(tokens).chain(logins).collect();
        records.sort_unstable();
        assert!(records.iter().eq(ledger.terms.keys()), "each record has one term");
        for login in ledger.logins.values() {
            assert!(
                ledger.is_valid(AccessId::Credentials(login.credentials)),
                "a login outlives its credentials"
            );
        }
    }
}
