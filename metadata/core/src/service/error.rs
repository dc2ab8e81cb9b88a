//! Errors of the metadata service: refusals of the state machine, and failures to reach it.

use std::sync::Arc;

use crate::model::{Refusal, Revision};

/// Why a call of the metadata service failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The state machine rejected the command.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No member answered, or the group has no leader. Retrying later may help.
    #[error("the metadata service at {tried} does not answer")]
    Unavailable {
        tried: String,
        #[source]
        source: Option<Arc<dyn std::error::Error + Send + Sync>>,
    },
    /// Not proposed: the disk of the leader is too full for commands. Reads still work, and
    /// commands are accepted again once there is space.
    #[error(
        "the metadata service accepts no changes: the disk of its leader at {address} has less \
         than 64 MiB left; free some space there"
    )]
    NoSpace { address: String },
    /// The member does not belong to a cluster yet.
    #[error("the daemon at {address} is not part of a cluster yet; run 'torusctl init'")]
    NotInitialised { address: String },
    /// The credentials of this process do not allow the call, or were revoked.
    #[error("{why}")]
    Forbidden { why: String },
    /// The history that a watch requires is no longer available.
    #[error("changes up to revision {compacted} are no longer kept")]
    Compacted { compacted: Revision },
    /// The response is invalid for this version.
    #[error("the metadata service sent an answer that this version does not understand: {what}")]
    Protocol { what: &'static str },
}
