//! What the rest of the metadata service needs to know about a command. [`Command::description`] has one row for each.
//!
//! The guards of the state, the rights of users, the check of the feature level and the audit trail read only that. None
//! of them names a command.

mod audit;
mod table;

use torus_blockstore::{Epoch, VolumeId};
use uuid::Uuid;

pub(crate) use self::audit::AuditContext;
use crate::model::{
    Command, FeatureLevel, LoginId, Privilege, SessionId, SnapshotId, WriterRequestId,
};

pub(crate) struct Description<'a> {
    /// All members must have this level. A client that sends the command knows at least this level.
    pub(crate) level: FeatureLevel,
    pub(crate) sender: Sender,
    /// The existing volumes that it names.
    pub(crate) volumes: Vec<VolumeId>,
    pub(crate) action: Action,
    /// Whether it can remove the last reason for keeping a retired volume or snapshot.
    pub(crate) may_release: bool,
    /// Whether it can cost availability or data.
    pub(crate) needs_admission: bool,
    audit: Option<AuditText<'a>>,
}

/// Returns `None` if this instance of the command is not worth an entry.
type AuditText<'a> = Box<dyn Fn(&AuditContext<'_>) -> Option<String> + 'a>;

/// The kind of access. The guards in `feeds.rs`, `format.rs` and `owners.rs` decide by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Sets up the cluster. Only these commands are allowed before `init`.
    Bootstrap,
    /// Changes the cluster, or creates an empty volume.
    ChangeCluster,
    /// Takes the lock with a new epoch.
    Lock,
    /// Takes a lost lock again.
    Relock(Epoch),
    /// A step of the writer, or of the peer that feeds the volume. The command checks the epoch.
    Commit,
    /// Relies on the present content of the volume, without needing its lock.
    UseContent,
    /// Changes settings, requests or reports, but not the content.
    Annotate,
    /// Work of a feature on the volumes that it owns. The command checks their feeds and owners.
    Maintain,
    Delete,
    /// Undeletes or purges a volume that was deleted.
    Trash,
    ReadSnapshot(SnapshotId),
    CloneSnapshot(SnapshotId),
    RestoreSnapshot(SnapshotId),
    ProtectSnapshot(SnapshotId),
    UnprotectSnapshot(SnapshotId),
    DeleteSnapshot(SnapshotId),
}

/// The least role that may send a command. Daemons may send all. Automation counts as an admin for volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    Everybody,
    /// Operators, and clients that may read the volumes.
    Reader,
    /// Operators, and clients that may write the volumes.
    Writer,
    /// Operators, and the writers and backup jobs of the volumes.
    SnapshotTaker,
    /// The same, and clients that may read the volumes.
    PointTaker,
    /// Admins, the backup jobs of the volumes, and the client that has created them.
    BackupJob,
    /// Admins, and the client that has created the volumes.
    Creator,
    /// Operators, and clients with a quota.
    QuotaHolder,
    /// Operators, and the controller that the volumes belong to.
    Controller,
    /// Operators, and the client with this session.
    SessionOwner(SessionId),
    /// Operators, and clients that could have made this request.
    Requester(WriterRequestId),
    /// Admins, and the guest with these credentials.
    Holder(Uuid),
    /// Admins, and the user whose login it is.
    LoginOwner(LoginId),
    With(Privilege),
}

impl Description<'_> {
    /// The text for the audit trail.
    pub(crate) fn audit_text(&self, context: &AuditContext<'_>) -> Option<String> {
        self.audit.as_ref()?(context)
    }
}

impl Command {
    /// The feature level that this command requires.
    pub fn level(&self) -> FeatureLevel {
        self.description().level
    }
}

/// A description that still has to say whether the command is audited.
struct Row(Description<'static>);

/// A command that names no volume.
fn cluster(level: u32, sender: Sender) -> Row {
    volumes(level, sender, [], Action::ChangeCluster)
}

fn bootstrap(level: u32, sender: Sender) -> Row {
    volumes(level, sender, [], Action::Bootstrap)
}

fn volume(level: u32, sender: Sender, id: &VolumeId, action: Action) -> Row {
    volumes(level, sender, [id], action)
}

fn volumes<'a>(
    level: u32,
    sender: Sender,
    ids: impl IntoIterator<Item = &'a VolumeId>,
    action: Action,
) -> Row {
    let level = FeatureLevel(level);
    let volumes = ids.into_iter().copied().collect();
    Row(Description {
        level,
        sender,
        volumes,
        action,
        may_release: false,
        needs_admission: false,
        audit: None,
    })
}

impl Row {
    /// Sets [`Description::may_release`].
    fn releases(self) -> Self {
        self.releases_if(true)
    }

    fn releases_if(self, may_release: bool) -> Self {
        Self(Description { may_release, ..self.0 })
    }

    /// Sets [`Description::needs_admission`].
    fn risky(self) -> Self {
        self.risky_if(true)
    }

    fn risky_if(self, needs_admission: bool) -> Self {
        Self(Description { needs_admission, ..self.0 })
    }

    /// For what clients and daemons do all the time.
    fn unaudited(self) -> Description<'static> {
        self.0
    }

    fn audit<'a, Text: Into<Option<String>>>(
        self,
        text: impl Fn(&AuditContext<'_>) -> Text + 'a,
    ) -> Description<'a> {
        let description: Description<'a> = self.0;
        Description { audit: Some(Box::new(move |context| text(context).into())), ..description }
    }
}
