//! The entries of the audit trail.

use minicbor::{Decode, Encode};
use torus_dial::Caller;
use uuid::Uuid;

/// Something that a user has done, or has tried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct AuditEntry {
    /// Milliseconds since 1970, by the clock of the daemon that the user called.
    #[n(0)]
    pub at_ms: u64,
    /// The user, as `admin/ann`.
    #[n(1)]
    pub user: String,
    /// The address of the user's host.
    #[n(2)]
    pub host: String,
    #[n(3)]
    pub change: String,
    /// Without one, the text identifies the entry: that suits a change that several daemons report.
    #[n(4)]
    pub id: Option<AuditId>,
    /// Only the trail sets it, when it drops entries from its middle. See [`numbered`](Self::numbered).
    #[n(5)]
    pub number: Option<u64>,
}

/// Unlike a number, it is not assigned again after a restore of the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct AuditId(#[cbor(n(0), with = "torus_blockstore::uuid_bytes")] pub Uuid);

impl AuditEntry {
    /// Who has made a change, if it was a daemon.
    pub const PEER: &str = "peer";

    /// Something that a daemon has done for a caller.
    pub fn by(caller: &Caller, at_ms: u64, change: String) -> Self {
        let (user, host) = (caller.to_string(), caller.address.to_string());
        Self { at_ms, user, host, change, id: Some(AuditId(Uuid::new_v4())), number: None }
    }

    /// Something that the daemon at `address` has done by itself.
    pub fn by_peer(address: &str, at_ms: u64, change: String) -> Self {
        let (user, host) = (Self::PEER.to_owned(), address.to_owned());
        Self { at_ms, user, host, change, ..Self::default() }
    }

    /// The entries of an [answer](crate::Queries::audit) with their numbers.
    pub fn numbered(before: u64, entries: &[Self]) -> impl Iterator<Item = (u64, &Self)> {
        (before + 1..).zip(entries).map(|(place, entry)| (entry.number.unwrap_or(place), entry))
    }

    /// Bytes of text.
    pub(crate) fn size(&self) -> usize {
        self.user.len() + self.host.len() + self.change.len()
    }
}
