//! The gRPC service for the administration of the group: its messages. `build.rs` lists the methods.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use super::{Applicant, Denied, GroupStatus, Initialised, Membership, Restored};
use crate::NodeId;

pub(crate) use crate::rpc::generated::admin_client::AdminClient as AdminStub;
pub(crate) use crate::rpc::generated::admin_server::{Admin, AdminServer};

/// A change of the group, or of the daemon that is asked. The answer is a membership.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Change {
    /// A daemon asks the leader to let it join.
    #[n(0)]
    Join(#[n(0)] Applicant),
    /// Makes the daemon at this address join the cluster. It must not belong to one yet.
    #[n(1)]
    Invite(#[n(0)] String),
    /// A member tells a daemon which cluster to join: that of these members.
    #[n(2)]
    JoinCluster(#[n(0)] Vec<String>),
    #[n(3)]
    Remove(#[n(0)] NodeId),
    /// Transfers the leadership, to the voter with the longest log if none is given.
    #[n(4)]
    Transfer(#[n(0)] Option<NodeId>),
    /// Gives a learner a vote, in place of the second member if there is one.
    #[n(5)]
    Promote(#[n(0)] NodeId, #[n(1)] Option<NodeId>),
    /// A member says that it has this address now.
    #[n(6)]
    Move(#[n(0)] NodeId, #[n(1)] String),
    /// Sets the log filter of the daemon. An empty one stands for that of its start.
    #[n(7)]
    Log(#[n(0)] String),
}

pub(crate) type InitResult = Result<Initialised, Denied>;
/// The daemon whose status is wanted, which the caller may not be able to reach. `None`: the one that
/// is called.
pub(crate) type Target = Option<String>;
pub(crate) type StatusResult = Result<GroupStatus, Denied>;
pub(crate) type ChangeResult = Result<Membership, Denied>;
pub(crate) type Nothing = ();
/// Bytes of a backup.
pub(crate) type Chunk = ByteVec;
pub(crate) type BackupPart = Result<Chunk, Denied>;
pub(crate) type RestoreResult = Result<Restored, Denied>;
