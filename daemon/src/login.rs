//! Passwords for the console and tokens for the API: `CREDENTIALS.END.TAG`. Each daemon can check them, and none stores them.

use torus_client::clock::now_ms;
use torus_client::credentials::request::Answer;
use torus_dial::Authority;
use uuid::Uuid;

use crate::authorities::Authorities;

const VALID_MS: u64 = 12 * 3_600_000;
/// How a token begins. Version 0.1 cannot read such a one. It would show its page to the holder, who may be a client.
const TOKEN: &str = "torus_";

/// `operator`: the credentials of the caller, if it is an operator or an admin.
pub(crate) fn issue(authorities: &Authorities, operator: Option<Uuid>) -> Answer {
    match operator {
        Some(id) => Answer::Granted(sign(&authorities.all()[0], "", id, now_ms() + VALID_MS)),
        None => Answer::Refused(
            "only an operator or an admin can see the page; for a token of the API, add --ttl"
                .to_owned(),
        ),
    }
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

/// The credentials for which a password was issued, if it is still valid.
pub(crate) fn credentials_of(authority: &Authority, password: &str, now_ms: u64) -> Option<Uuid> {
    let (text, tag) = password.rsplit_once('.')?;
    let (id, end_ms) = text.split_once('.')?;
    let is_valid = authority.has_tagged(text, tag.parse::<Uuid>().ok()?.as_bytes())
        && now_ms < end_ms.parse().ok()?;
    id.trim_start_matches(TOKEN).parse().ok().filter(|_| is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_holds_only_unchanged_in_its_cluster_and_its_time() {
        let [own, other] = [(); 2].map(|()| Authority::generate().unwrap());
        let password = sign(&own, TOKEN, Uuid::max(), VALID_MS);
        assert_eq!(credentials_of(&own, &password, VALID_MS - 1), Some(Uuid::max()));
        assert_eq!(credentials_of(&own, &password, VALID_MS), None);
        assert_eq!(credentials_of(&other, &password, 0), None);
        assert_eq!(credentials_of(&own, &password.replacen('.', ".9", 1), 0), None);
    }
}
