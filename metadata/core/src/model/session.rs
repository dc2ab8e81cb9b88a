//! Sessions, and the clients whose sessions have ended while they had a volume open.

use minicbor::{Decode, Encode};
use uuid::Uuid;

use super::SessionId;

/// A client's registration with the metadata service.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Session {
    #[n(0)]
    pub id: SessionId,
    /// Host and process; only informative.
    #[n(1)]
    pub owner: String,
    /// The service ends the session after this time without a keep-alive, or later, but never
    /// earlier.
    #[n(2)]
    pub ttl_ms: u32,
    /// `None` if it was opened before level 11.
    #[n(3)]
    pub origin: Option<SessionOrigin>,
}

/// Who has opened a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SessionOrigin {
    /// The daemon that a user calls sets them.
    #[n(0)]
    pub credentials: Option<CredentialsId>,
    /// Whether it is a command or a job, which serves no disk to anybody.
    #[n(1)]
    pub is_job: bool,
}

/// The ID of [credentials](super::IssuedCredentials).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct CredentialsId(#[cbor(n(0), with = "torus_blockstore::uuid_bytes")] pub Uuid);

/// A client that has served a volume, and has not closed it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LostClient {
    /// Host and process.
    #[n(0)]
    pub owner: String,
    #[n(1)]
    pub cause: Disconnect,
}

/// Why a client has lost a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Disconnect {
    /// It has stopped renewing its session.
    #[n(0)]
    Expired,
    #[n(1)]
    Evicted,
    /// Its credentials were revoked.
    #[n(2)]
    Revoked,
    /// It has failed to open a volume that the former one had not closed.
    #[n(3)]
    Failed,
}

impl Session {
    pub fn credentials(&self) -> Option<Uuid> {
        Some(self.origin?.credentials?.0)
    }

    pub(crate) fn is_job(&self) -> bool {
        self.origin.is_some_and(|origin| origin.is_job)
    }
}

impl Disconnect {
    /// Programs rely on the names.
    pub fn name(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Evicted => "evicted",
            Self::Revoked => "revoked",
            Self::Failed => "failed",
        }
    }
}
