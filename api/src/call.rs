//! What a handler works with.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use torus_client::Failure;
use torus_client::clock::now_ms;
use torus_client::cluster::Cluster;
use torus_client::observer::Observer;
use torus_dial::{Caller, User};
use torus_metadata::{AuditEntry, Command, Forbidden, Privilege};
use uuid::Uuid;

use crate::jobs::{Jobs, Progress};

/// Knows and signs the credentials of a secure cluster.
pub trait Credentials: Send + Sync {
    /// The user of credentials that are valid.
    fn owner(&self, id: Uuid) -> Option<User>;

    /// Counts a request that the role of the caller does not allow. A change also goes to the audit trail.
    fn note_refusal(&self, _caller: &Caller, _change: Option<&str>) {}

    /// The file of credentials that the metadata has, and a token that is valid for this long.
    fn sign(&self, id: Uuid, valid_ms: u64) -> BoxFuture<'_, Result<(String, String), Failure>>;
}

pub(crate) struct Call {
    /// With the rights of the caller.
    pub(crate) cluster: Cluster,
    pub(crate) caller: Caller,
    pub(crate) credentials: Option<Arc<dyn Credentials>>,
    pub(crate) jobs: Jobs,
    pub(crate) progress: Progress,
    /// Of the daemon.
    pub(crate) stop: CancellationToken,
    /// Whether the body is a JSON Merge Patch (RFC 7396).
    pub(crate) is_merge_patch: bool,
}

impl Call {
    /// An insecure cluster has no users, and lets no change reach an operation.
    pub(crate) fn require(&self, needs: Privilege) -> Result<(), Failure> {
        match self.caller.user.as_deref() {
            Some((_, user)) if !needs.is_held_by(user) => {
                let refusal = Forbidden::NotAllowed { user: user.to_string() };
                Err(Failure::new(torus_client::Code::Forbidden, refusal.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Names the caller in the audit trail, for a change that the daemon has made with its own rights.
    pub(crate) async fn audit(&self, change: String) {
        let entry = AuditEntry::by(&self.caller, now_ms(), change);
        if let Err(error) = self.jobs.tables.0.execute(Command::RecordChange(entry.clone())).await {
            tracing::warn!(%error, user = entry.user, change = entry.change, "cannot add to the audit trail");
        }
    }
}

impl Observer for Call {
    fn step(&self, description: String) {
        self.progress.note(description);
    }

    fn warn(&self, warning: &str) {
        self.step(warning.to_owned());
    }
}
