//! The token that lets a new daemon join: `torus-AUTHORITY-SECRET`, each 32 hexadecimal digits.
//!
//! The daemon uses the first part to check that it talks to the right cluster before it shows the secret.

use std::fmt;
use std::str::FromStr;

use torus_dial::fingerprint_of;
use torus_metadata::TokenId;
use uuid::Uuid;

use crate::address::Address;

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct JoinToken {
    /// The fingerprint of the cluster's authority.
    pub authority: Uuid,
    pub secret: Uuid,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a token; copy the whole line that 'torusctl token create' prints")]
pub struct TokenError;

impl JoinToken {
    /// A new token for the cluster with this authority.
    pub fn generate(authority: Uuid) -> Self {
        Self { authority, secret: Uuid::new_v4() }
    }
}

/// What the cluster stores instead of the secret.
pub fn id_of(secret: Uuid) -> TokenId {
    TokenId(fingerprint_of(secret.as_bytes()))
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "torus-{}-{}", self.authority.simple(), self.secret.simple())
    }
}

/// Hides the secret: arguments may be logged.
impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken")
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let parts = text.trim().strip_prefix("torus-").and_then(|rest| rest.split_once('-'));
        let (authority, secret) = parts.ok_or(TokenError)?;
        let id = |text: &str| Uuid::try_parse(text).map_err(|_| TokenError);
        Ok(Self { authority: id(authority)?, secret: id(secret)? })
    }
}

/// All that a host needs to join: `TOKEN@HOST:PORT,HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostTicket {
    pub token: JoinToken,
    /// Of daemons of the cluster.
    pub addresses: Vec<Address>,
}

impl fmt::Display for HostTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = Vec::from_iter(self.addresses.iter().map(Address::as_str));
        write!(f, "{}@{}", self.token, addresses.join(","))
    }
}

impl FromStr for HostTicket {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (token, addresses) = text.split_once('@')?;
            let addresses = addresses.split(',').map(|it| it.parse().ok());
            Some(Self { token: token.parse().ok()?, addresses: addresses.collect::<Option<_>>()? })
        };
        parse()
            .ok_or("this is not a ticket; copy the whole line that 'torusctl host ticket' prints")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_has_a_token_and_addresses() {
        let token = JoinToken::generate(Uuid::from_u128(7));
        let text = format!("{token}@10.0.0.1:40000,[fd00::2]:40001");
        assert_eq!(text.parse::<HostTicket>().unwrap().to_string(), text);
        for part in [&text[..40], &text[1..], &token.to_string(), &format!("{token}@")] {
            assert!(part.parse::<HostTicket>().is_err(), "{part}");
        }
    }

    #[test]
    fn tokens_survive_copying() {
        let token = JoinToken::generate(Uuid::from_u128(7));
        assert_eq!(format!("{token}\n").parse(), Ok(token));
        assert!(!format!("{token:?}").contains(&token.secret.simple().to_string()));
        assert_ne!(id_of(token.secret).0, token.secret);
        let text = token.to_string();
        for part in ["", "torus-", &text[1..], &text[..text.len() - 1], &text[..40]] {
            assert_eq!(part.parse::<JoinToken>(), Err(TokenError), "{part}");
        }
    }
}
