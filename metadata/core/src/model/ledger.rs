//! The ledger: how long each of the credentials, join tokens and logins is still valid, and when it was last used.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use uuid::Uuid;

use super::{AuthorityId, CredentialsId, ProtectedKey, TokenId};

/// Exists from [level 11](super::FeatureLevel::ACCESS) on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Ledger {
    #[n(0)]
    pub terms: BTreeMap<AccessId, Term>,
    #[n(1)]
    pub logins: BTreeMap<LoginId, Login>,
    /// The generation in which the records are known to be complete. In any other, a certificate without a record gets
    /// one: it may be from an earlier release, or newer than a restored backup.
    #[n(2)]
    pub complete_in: Option<u64>,
    /// All that have ever signed, oldest first.
    #[n(3)]
    pub signers: Vec<AuthorityId>,
    #[n(4)]
    pub accepted: Vec<AuthorityId>,
    /// The generation in which a daemon has last reported them.
    #[n(5)]
    pub reported_in: u64,
    /// The passwords for the console, each as a random key that it protects. No answer or backup has these keys.
    #[n(6)]
    pub passwords: BTreeMap<CredentialsId, ProtectedKey>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum AccessId {
    #[n(0)]
    Credentials(#[n(0)] CredentialsId),
    #[n(1)]
    JoinToken(#[n(0)] TokenId),
    #[n(2)]
    Login(#[n(0)] LoginId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct LoginId(#[cbor(n(0), with = "torus_blockstore::uuid_bytes")] pub Uuid);

/// The life of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Term {
    /// By the leader's count, until it expires. Once it is over, until it is forgotten.
    #[n(0)]
    pub left_ms: u64,
    /// The leader's next count began before it did, and must not be charged to it.
    #[n(1)]
    pub is_new: bool,
    #[n(2)]
    pub is_over: bool,
    /// `None` while it is valid.
    #[n(3)]
    pub end: Option<End>,
    /// Milliseconds since 1970, to about an hour.
    #[n(4)]
    pub used_ms: Option<u64>,
    /// `None` until a daemon has reported the authorities.
    #[n(5)]
    pub authority: Option<AuthorityId>,
    /// The record was made of a certificate that has turned up without one.
    #[n(6)]
    pub is_adopted: bool,
    /// A renewal does not extend it.
    #[n(7)]
    pub is_fixed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum End {
    #[n(0)]
    Revoked,
    #[n(1)]
    Expired,
    /// Its authority was replaced.
    #[n(2)]
    Superseded,
}

/// A secret for the HTTP port, with the rights of some credentials. The record does not contain the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Login {
    #[n(0)]
    pub credentials: CredentialsId,
    #[n(1)]
    pub kind: LoginKind,
    /// Milliseconds since 1970.
    #[n(2)]
    pub created_ms: u64,
    #[n(3)]
    pub expires_ms: u64,
    /// Its secret has no ID, so it would be valid again without this record.
    #[n(4)]
    pub is_adopted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum LoginKind {
    #[n(0)]
    Token,
    #[n(1)]
    Session,
    #[n(2)]
    Link,
}

impl LoginKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Token => "token",
            Self::Session => "session",
            Self::Link => "link",
        }
    }
}

impl AccessId {
    pub fn credentials(id: Uuid) -> Self {
        Self::Credentials(CredentialsId(id))
    }
}

impl Ledger {
    /// Whether the record exists and has not ended.
    pub fn is_valid(&self, id: AccessId) -> bool {
        self.terms.get(&id).is_some_and(|term| term.end.is_none())
    }

    pub fn used_ms(&self, id: AccessId) -> Option<u64> {
        self.terms.get(&id)?.used_ms
    }

    /// The valid records that an admin has yet to look at. After a restore these are all, as somebody whom it has let back
    /// in can make new ones.
    pub fn unconfirmed(&self, generation: u64) -> impl Iterator<Item = AccessId> {
        let all = self.terms.iter().filter(move |_| self.complete_in != Some(generation));
        all.filter(move |(_, it)| it.end.is_none() && (generation > 1 || it.is_adopted))
            .map(|(id, _)| *id)
    }
}

impl CredentialsId {
    const KEY_HOLDER: [u8; 7] = *b"holder\x80";

    /// For credentials that somebody signs who has the key of the authority. These need no record, so they work without
    /// a majority. Refusing them would stop nobody, as the key also signs the certificates of peers.
    pub fn of_key_holder() -> Self {
        let mut bytes = Uuid::new_v4().into_bytes();
        bytes[..Self::KEY_HOLDER.len()].copy_from_slice(&Self::KEY_HOLDER);
        Self(Uuid::from_bytes(bytes))
    }

    /// No other ID is such a one, as this is a UUID of version 8.
    pub fn is_of_key_holder(self) -> bool {
        self.0.as_bytes().starts_with(&Self::KEY_HOLDER)
    }
}
