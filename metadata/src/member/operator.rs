//! What an operator can ask of a daemon that decides its membership; `lifecycle.rs` carries it out.

use tokio::sync::oneshot;

use crate::machine::backup::Backup;
use crate::rpc::admin::{Denied, InitOptions, Membership, Restored};

/// Where the result is expected.
pub(super) type Answer = oneshot::Sender<Result<Membership, Denied>>;

/// A request of an operator.
pub(super) enum OperatorRequest {
    Init(InitOptions, Answer),
    /// Join the cluster of these members.
    Join(Vec<String>, Answer),
    /// Create a group with the state of a backup.
    Restore(Box<Backup>, oneshot::Sender<Result<Restored, Denied>>),
}
