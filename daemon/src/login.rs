//! The secrets of logins: `CREDENTIALS.END.ID.TAG`. Each daemon can check them, and none stores them. Those of earlier
//! releases have no `ID`.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use torus_client::credentials::request::Answer;
use torus_client::expiry::announce;
use torus_dial::expiry::Lifetime;
use torus_dial::{Authority, User, fingerprint_of};
use torus_metadata::{AuthorityId, Command, CredentialsId, Login, LoginId, LoginKind};
use uuid::Uuid;

/// How a token begins. Version 0.1 cannot read such a one. It would show its page to the holder, who may be a client.
const TOKEN: &str = "torus_";
/// Of how many tokens the first use is remembered. Those that end first are forgotten.
const TOKENS_MAX: usize = 1000;

pub(crate) fn not_a_viewer() -> Answer {
    Answer::Refused(
        "only a viewer, an operator or an admin can see the console; for a token of the API, run \
         'torusctl login --ttl TIME'"
            .to_owned(),
    )
}

/// What a secret says.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    /// For which it was issued.
    pub(crate) credentials: Uuid,
    pub(crate) end_ms: u64,
    pub(crate) is_token: bool,
    pub(crate) id: Option<LoginId>,
}

impl Claim {
    pub(crate) fn sign(&self, authority: &Authority) -> String {
        let prefix = if self.is_token { TOKEN } else { "" };
        let id = self.id.map_or_else(String::new, |id| format!(".{}", id.0.simple()));
        let text = format!("{prefix}{}.{}{id}", self.credentials.simple(), self.end_ms);
        format!("{text}.{}", Uuid::from_bytes(authority.tag(&text)).simple())
    }

    /// `None` unless this authority has signed it.
    pub(crate) fn parse(authority: &Authority, secret: &str) -> Option<Self> {
        let (text, tag) = secret.rsplit_once('.')?;
        let mut parts = text.split('.');
        let (credentials, end_ms) = (parts.next()?, parts.next()?);
        let claim = Self {
            credentials: credentials.trim_start_matches(TOKEN).parse().ok()?,
            end_ms: end_ms.parse().ok()?,
            is_token: credentials.starts_with(TOKEN),
            id: parts.next().map(str::parse).transpose().ok()?.map(LoginId),
        };
        authority.has_tagged(text, tag.parse::<Uuid>().ok()?.as_bytes()).then_some(claim)
    }

    /// The ID of its record. It must not depend on the tag, which can be spelt in several ways.
    pub(crate) fn record(&self) -> LoginId {
        let Self { credentials, end_ms, is_token, id } = self;
        id.unwrap_or_else(|| {
            LoginId(fingerprint_of(format!("{credentials} {end_ms} {is_token}").as_bytes()))
        })
    }

    /// The command that makes a record of it.
    pub(crate) fn adoption(&self, authority: AuthorityId, now_ms: u64) -> Command {
        let kind = if self.is_token { LoginKind::Token } else { LoginKind::Session };
        let credentials = CredentialsId(self.credentials);
        Command::AddLogin(
            self.record(),
            Login {
                credentials,
                kind,
                created_ms: now_ms,
                expires_ms: self.end_ms,
                is_adopted: true,
            },
            authority,
        )
    }

    pub(crate) fn is_valid(&self, now_ms: u64) -> bool {
        now_ms < self.end_ms
    }

    /// Logs the end of a token that a program of `user` still sends. A token does not say when it was issued, so its first
    /// use stands for that.
    pub(crate) fn announce_end(&self, user: &User, now_ms: u64) {
        static FIRST_USES: Mutex<BTreeMap<(u64, Uuid), u64>> = Mutex::new(BTreeMap::new());
        if !self.is_token {
            return;
        }
        let mut first_uses = FIRST_USES.lock();
        let begin_ms = *first_uses.entry((self.end_ms, self.credentials)).or_insert(now_ms);
        if first_uses.len() > TOKENS_MAX {
            first_uses.pop_first();
        }
        let lifetime = Lifetime { begin_ms: begin_ms.min(now_ms), end_ms: self.end_ms };
        let advice = "a program still uses it; 'torusctl login --ttl TIME' prints a new one";
        announce(&format!("an API token of {user}"), lifetime, advice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_holds_only_unchanged_in_its_cluster_and_its_time() {
        let [own, other] = [(); 2].map(|()| Authority::generate().unwrap());
        for id in [None, Some(LoginId(Uuid::nil()))] {
            let claim = Claim { credentials: Uuid::max(), end_ms: 7, is_token: true, id };
            let password = claim.sign(&own);
            assert_eq!([6, 7].map(|now_ms| claim.is_valid(now_ms)), [true, false]);
            assert_eq!(Claim::parse(&own, &password), Some(claim));
            assert_eq!(Claim::parse(&other, &password), None);
            assert_eq!(Claim::parse(&own, &password.replacen('.', ".9", 1)), None);
        }
    }
}
