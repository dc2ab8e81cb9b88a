//! Passwords for the console and tokens for the API: `CREDENTIALS.END.TAG`. Each daemon can check them, and none stores them.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use torus_client::clock::now_ms;
use torus_client::credentials::request::Answer;
use torus_client::expiry::announce;
use torus_dial::expiry::Lifetime;
use torus_dial::{Authority, User};
use uuid::Uuid;

use crate::authorities::Authorities;

const VALID_MS: u64 = 12 * 3_600_000;
/// How a token begins. Version 0.1 cannot read such a one. It would show its page to the holder, who may be a client.
const TOKEN: &str = "torus_";
/// Of how many tokens the first use is remembered. Those that end first are forgotten.
const TOKENS_MAX: usize = 1000;

pub(crate) fn password(authorities: &Authorities, credentials: Uuid) -> String {
    sign(&authorities.all()[0], "", credentials, now_ms() + VALID_MS)
}

pub(crate) fn not_a_viewer() -> Answer {
    Answer::Refused(
        "only a viewer, an operator or an admin can see the console; for a token of the API, run \
         'torusctl login --ttl TIME'"
            .to_owned(),
    )
}

pub(crate) fn issue_token(authorities: &Authorities, user: Option<Uuid>, valid_ms: u64) -> Answer {
    match user {
        Some(id) => Answer::Granted(sign(
            &authorities.all()[0],
            TOKEN,
            id,
            now_ms().saturating_add(valid_ms),
        )),
        None => Answer::Refused("only a user with valid credentials can get a token".to_owned()),
    }
}

fn sign(authority: &Authority, prefix: &str, credentials: Uuid, end_ms: u64) -> String {
    let text = format!("{prefix}{}.{end_ms}", credentials.simple());
    format!("{text}.{}", Uuid::from_bytes(authority.tag(&text)).simple())
}

/// A password or a token that an authority has signed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Login {
    /// For which it was issued.
    pub(crate) credentials: Uuid,
    end_ms: u64,
    is_token: bool,
}

impl Login {
    pub(crate) fn parse(authority: &Authority, password: &str) -> Option<Self> {
        let (text, tag) = password.rsplit_once('.')?;
        let (id, end_ms) = text.split_once('.')?;
        let login = Self {
            credentials: id.trim_start_matches(TOKEN).parse().ok()?,
            end_ms: end_ms.parse().ok()?,
            is_token: id.starts_with(TOKEN),
        };
        authority.has_tagged(text, tag.parse::<Uuid>().ok()?.as_bytes()).then_some(login)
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
        let password = sign(&own, TOKEN, Uuid::max(), VALID_MS);
        let login = Login::parse(&own, &password).unwrap();
        assert_eq!(login.credentials, Uuid::max());
        assert_eq!([VALID_MS - 1, VALID_MS].map(|now_ms| login.is_valid(now_ms)), [true, false]);
        assert_eq!(Login::parse(&other, &password), None);
        assert_eq!(Login::parse(&own, &password.replacen('.', ".9", 1)), None);
    }
}
