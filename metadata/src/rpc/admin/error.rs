//! Errors of the administration of the group.

use std::sync::Arc;

use minicbor::{Decode, Encode};
use torus_blockstore::PeerId;
use uuid::Uuid;

use crate::model::{FeatureLevel, NodeId, Refusal};
use crate::rpc::Failure;
use crate::service::error::Error;

/// Why an administrative call failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// No daemon answered, or the group has no leader. Retrying later may help.
    #[error("the daemon at {tried} does not answer")]
    Unavailable {
        tried: String,
        #[source]
        source: Option<Arc<dyn std::error::Error + Send + Sync>>,
    },
    /// The daemon was asked to create a group, and may have done so.
    #[error(
        "the daemon at {address} did not answer in time, so the outcome is unknown: check \
         'torusctl status', and repeat the command only if the daemon is not part of a cluster"
    )]
    OutcomeUnknown {
        address: String,
        #[source]
        source: Option<Arc<dyn std::error::Error + Send + Sync>>,
    },
    /// The daemon does not belong to a cluster yet.
    #[error("the daemon at {address} is not part of a cluster yet; run 'torusctl init'")]
    NotInitialised { address: String },
    /// The daemon belongs to a cluster, but cannot take part.
    #[error("the daemon at {address} has damaged metadata, and waits to get it from the others")]
    Damaged { address: String },
    /// A new cluster could never use them.
    #[error("the daemon at {address} has blocks of cluster {cluster}, but no metadata")]
    HasBlocks { address: String, cluster: Uuid },
    #[error("the daemon at {address} already belongs to cluster {cluster}")]
    AlreadyMember { address: String, cluster: Uuid },
    /// The daemon was told to join another cluster, so it cannot create one.
    #[error("the daemon at {address} is joining the cluster of {members}")]
    Joining { address: String, members: String },
    #[error("there is no member {0} in the group")]
    NoSuchMember(NodeId),
    #[error("member {0} has no vote")]
    NotAVoter(NodeId),
    #[error("the group would have no voter left")]
    LastVoter,
    #[error("member {0} has not caught up with the log yet, or does not answer")]
    NotReady(NodeId),
    /// An even number of voters tolerates no more failures than the odd one below it.
    #[error(
        "this would make {voters} voters, but the number must be odd: name a voter to replace with \
         --instead-of, or add another member, so that both can vote"
    )]
    EvenVoters { voters: u32 },
    /// Two daemons have the same address.
    #[error("another member of the cluster listens at {address}")]
    AddressTaken { address: String },
    /// A cloned host has the same identity as the original. Only one of them can be in the cluster.
    #[error(
        "the daemon has the identity of the one that runs at {address}, because its data \
         directory was copied, as in a cloned host: stop the new daemon, move the content of its \
         data directory aside, and start it again"
    )]
    IdentityTaken { address: String },
    /// Daemons of other hosts could not reach that member.
    #[error(
        "the cluster's member at {address} can be reached from its own host only, so daemons on \
         other hosts cannot join: restart that daemon with --moved-from {address} and \
         --peer-address HOST:PORT, an address of its host"
    )]
    LoopbackMember { address: String },
    /// The others could never reach it.
    #[error(
        "the cluster has members on other hosts, which cannot reach {address}: start that daemon \
         with --peer-address HOST:PORT, an address of its host"
    )]
    LoopbackApplicant { address: String },
    /// It has no group: its metadata is gone when it ends.
    #[error(
        "the daemon at {address} runs with --dev: it is a cluster of its own, and cannot have \
         other peers"
    )]
    Alone { address: String },
    /// The invited daemon is down or has another address.
    #[error("the daemon at {address} cannot be reached by the cluster")]
    Unreachable { address: String },
    #[error("the daemon at {address} cannot use the backup: {why}")]
    UnusableBackup { address: String, why: String },
    /// Restoring the backup would separate the blocks from their own cluster.
    #[error(
        "the daemon at {address} has blocks of cluster {found}, but the backup is of another one"
    )]
    OtherCluster { address: String, found: Uuid },
    /// It is not clear which of them is meant.
    #[error(
        "the addresses belong to several clusters ({found}): name only daemons of one with -C or \
         TORUS_CLUSTER"
    )]
    SeveralClusters { found: String },
    #[error("no daemon of cluster {own} answers; another cluster has {found} now")]
    OnlyOtherClusters { own: Uuid, found: String },
    #[error(
        "nothing answers at {down}, and cluster {found} at {address} has no member there, so it \
         may be another one: if it is the right one, correct -C or TORUS_CLUSTER, or name its \
         credentials with --credentials"
    )]
    UnrelatedCluster { found: Uuid, address: String, down: String },
    #[error(
        "the joining daemon supports feature level {known}, but the cluster requires {needed}: \
         install a newer version of Torus there"
    )]
    Level { known: FeatureLevel, needed: FeatureLevel },
    /// The credentials of this process do not allow the call, or were revoked.
    #[error("{why}")]
    Forbidden { why: String },
    /// The state machine rejected the command.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The response is invalid for this version.
    #[error("the daemon sent an answer that this version does not understand: {what}")]
    Protocol { what: &'static str },
}

impl From<Error> for AdminError {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(refusal) => Self::Refused(refusal),
            Error::NotInitialised { address } => Self::NotInitialised { address },
            Error::Unavailable { tried, source } => Self::Unavailable { tried, source },
            Error::NoSpace { address } => Self::Unavailable { tried: address, source: None },
            Error::Forbidden { why } => Self::Forbidden { why },
            Error::Protocol { what } => Self::Protocol { what },
            _ => Self::Protocol { what: "a message" },
        }
    }
}

/// Why a daemon rejected a call, as it is sent to the caller.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Denied {
    #[n(0)]
    Failure(#[n(0)] Failure),
    #[n(1)]
    Refused(#[n(0)] Refusal),
    #[n(2)]
    AlreadyMember(#[cbor(n(0), with = "torus_blockstore::uuid_bytes")] Uuid),
    #[n(3)]
    Joining(#[n(0)] String),
    #[n(4)]
    NoSuchMember(#[n(0)] NodeId),
    #[n(5)]
    NotAVoter(#[n(0)] NodeId),
    #[n(6)]
    LastVoter,
    #[n(7)]
    NotReady(#[n(0)] NodeId),
    #[n(8)]
    EvenVoters(#[n(0)] u32),
    #[n(9)]
    Unreachable(#[n(0)] String),
    #[n(10)]
    AddressTaken(#[n(0)] String),
    /// A daemon with the applicant's identity runs at this address.
    #[n(11)]
    IdentityTaken(#[n(0)] String),
    /// The group has members on one host only, as this one, and the applicant is on another.
    #[n(12)]
    LoopbackMember(#[n(0)] String),
    /// The group has members on several hosts, and the applicant can be reached from its own only.
    #[n(13)]
    LoopbackApplicant(#[n(0)] String),
    #[n(14)]
    Alone,
    #[n(15)]
    UnusableBackup(#[n(0)] String),
    #[n(16)]
    OtherCluster(#[cbor(n(0), with = "torus_blockstore::uuid_bytes")] Uuid),
    #[n(17)]
    Level {
        #[n(0)]
        known: FeatureLevel,
        #[n(1)]
        needed: FeatureLevel,
    },
    #[n(18)]
    HasBlocks(#[cbor(n(0), with = "torus_blockstore::uuid_bytes")] Uuid),
    /// It is sent as a [header](crate::rpc::DAMAGED).
    #[n(19)]
    Damaged,
}

impl From<Failure> for Denied {
    fn from(failure: Failure) -> Self {
        Self::Failure(failure)
    }
}

impl Denied {
    /// The error for a caller of the daemon at `address`.
    pub(crate) fn at(self, address: &str) -> AdminError {
        let address = address.to_owned();
        match self {
            Self::Failure(Failure::NotInitialised) => AdminError::NotInitialised { address },
            Self::Failure(_) => AdminError::Unavailable { tried: address, source: None },
            Self::Refused(refusal) => AdminError::Refused(refusal),
            Self::AlreadyMember(cluster) => AdminError::AlreadyMember { address, cluster },
            Self::Joining(members) => AdminError::Joining { address, members },
            Self::NoSuchMember(node) => AdminError::NoSuchMember(node),
            Self::NotAVoter(node) => AdminError::NotAVoter(node),
            Self::LastVoter => AdminError::LastVoter,
            Self::NotReady(node) => AdminError::NotReady(node),
            Self::EvenVoters(voters) => AdminError::EvenVoters { voters },
            Self::Unreachable(address) => AdminError::Unreachable { address },
            Self::AddressTaken(address) => AdminError::AddressTaken { address },
            Self::IdentityTaken(address) => AdminError::IdentityTaken { address },
            Self::LoopbackMember(address) => AdminError::LoopbackMember { address },
            Self::LoopbackApplicant(address) => AdminError::LoopbackApplicant { address },
            Self::Alone => AdminError::Alone { address },
            Self::UnusableBackup(why) => AdminError::UnusableBackup { address, why },
            Self::OtherCluster(found) => AdminError::OtherCluster { address, found },
            Self::Damaged => AdminError::Damaged { address },
            Self::HasBlocks(cluster) => AdminError::HasBlocks { address, cluster },
            Self::Level { known, needed } => AdminError::Level { known, needed },
        }
    }
}

/// A daemon that asks to join the group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Applicant {
    #[n(0)]
    pub(crate) peer: PeerId,
    #[n(1)]
    pub(crate) address: String,
    #[n(2)]
    pub(crate) level: FeatureLevel,
}
