//! What users may do: one table for all calls of the metadata service. The data protocol asks
//! [`ConnectedUser`].
//!
//! Each daemon checks the users that call it. Other daemons, which pass calls on, may do everything.

mod describe;
mod hide;
mod privilege;

use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tonic::Status;
use torus_blockstore::VolumeId;
use torus_dial::{Access, Caller, Duty, Quota, Role, User};
use uuid::Uuid;

use self::describe::describe;
pub(crate) use self::hide::{hide_from_reply, hide_from_watch};
pub use self::privilege::Privilege;
use crate::clock::now_ms;
use crate::model::{
    AuditEntry, Command, IssuedCredentials, Query, Report, SessionId, Snapshot, SnapshotId, Table,
    Task, Tenancy, Token, Volume, VolumeSetting, WriterRequestId,
};
use crate::rpc::Call;
use crate::server::replica::Replica;
use crate::state::State;

/// Knows whose credentials were revoked.
#[derive(Clone)]
pub struct Users(Arc<Replica>);

/// A user with a connection, and the ID of the credentials. They may be revoked meanwhile.
pub struct ConnectedUser {
    credentials: Arc<(Uuid, User)>,
    users: Users,
    /// The last revision at which the credentials were not revoked.
    valid_at: AtomicU64,
}

impl Users {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self(replica)
    }

    /// Whether credentials are known, and neither revoked nor expired.
    pub fn are_valid(&self, id: Uuid) -> bool {
        self.owner(id).is_some()
    }

    /// The user of [valid](Self::are_valid) credentials.
    pub fn owner(&self, id: Uuid) -> Option<User> {
        let state = &self.0.read().state;
        let valid =
            state.find_credentials(id).filter(|it| !it.is_revoked && it.expires_ms > now_ms());
        valid.map(|it| it.user.clone())
    }

    /// Fails if the user with these credentials lacks a privilege. All services of a daemon ask here.
    pub fn check(&self, id: Uuid, user: &User, needs: Privilege) -> Result<(), Forbidden> {
        check_user(&self.0.read().state, id, user, needs)
    }

    /// A user who has connected with these credentials.
    pub fn connected(&self, credentials: Arc<(Uuid, User)>) -> ConnectedUser {
        ConnectedUser { credentials, users: self.clone(), valid_at: AtomicU64::new(u64::MAX) }
    }
}

impl ConnectedUser {
    /// Whether the credentials were revoked, as far as this member knows.
    pub fn is_revoked(&self) -> bool {
        let state = &self.users.0.read().state;
        let revision = state.revision().0;
        // This is asked for every request.
        if self.valid_at.load(Ordering::Relaxed) == revision {
            return false;
        }
        let is_revoked = is_revoked(state, self.credentials.0);
        if !is_revoked {
            self.valid_at.store(revision, Ordering::Relaxed);
        }
        is_revoked
    }

    /// Whether the user may use a volume.
    pub fn may(&self, volume: VolumeId, access: Access) -> bool {
        let (id, user) = &*self.credentials;
        user.may(volume.get(), access) || {
            let state = &self.users.0.read().state;
            let controls = |user| state.volumes.get(&volume).is_some_and(|it| controls(user, it));
            with_more_rights(state, *id)
                .is_some_and(|it| it.has_created(volume.get()) || controls(it))
        }
    }

    /// The user's part in a CSI driver. `None` if the credentials were revoked.
    pub fn duty(&self) -> Option<Duty> {
        let state = &self.users.0.read().state;
        state.find_credentials(self.credentials.0).filter(|it| !it.is_revoked)?.user.duty
    }

    /// Whether there are volumes that the user may not use.
    pub fn is_limited(&self) -> bool {
        !Privilege::VolumeOperator.is_held_by(&self.credentials.1)
    }
}

/// Why a user may not do something.
#[derive(Debug, thiserror::Error)]
pub enum Forbidden {
    #[error("the credentials of {user} were revoked")]
    Revoked { user: String },
    #[error("{user} may not do this; ask an admin of the cluster")]
    NotAllowed { user: String },
}

impl From<Forbidden> for Status {
    fn from(forbidden: Forbidden) -> Self {
        Self::permission_denied(forbidden.to_string())
    }
}

/// The caller with its quota, its duty and the volumes that it has created. Its certificate has none of these.
pub(crate) fn with_stored_rights(state: &State, caller: &Caller) -> Caller {
    let known = caller.user.as_deref().and_then(|(id, _)| {
        let mut user = with_more_rights(state, *id)?.clone();
        if user.duty == Some(Duty::Controller) {
            let own = state.volumes.values().filter(|volume| controls(&user, volume));
            user.quota = Some(Quota { max_size: 0, created: own.map(|it| it.id.get()).collect() });
        }
        Some((*id, user))
    });
    Caller { user: known.map(Arc::new).or_else(|| caller.user.clone()), ..*caller }
}

fn with_more_rights(state: &State, id: Uuid) -> Option<&User> {
    let user = state.find_credentials(id).map(|known| &known.user);
    user.filter(|user| user.quota.is_some() || user.duty.is_some())
}

/// Whether the user is a controller that the volume belongs to.
fn controls(user: &User, volume: &Volume) -> bool {
    let is_named = |tenancy: &Tenancy| tenancy.controller == user.name;
    user.duty == Some(Duty::Controller) && volume.tenancy.as_ref().is_some_and(is_named)
}

/// Fails if the caller may not do something.
pub(crate) fn check(
    state: &State,
    caller: Option<&Caller>,
    needs: Privilege,
) -> Result<(), Status> {
    let Some((id, user)) = caller.and_then(|caller| caller.user.as_deref()) else { return Ok(()) };
    Ok(check_user(state, *id, user, needs)?)
}

fn check_user(state: &State, id: Uuid, user: &User, needs: Privilege) -> Result<(), Forbidden> {
    if is_revoked(state, id) {
        return Err(Forbidden::Revoked { user: user.to_string() });
    }
    if needs.is_held_by(user) { Ok(()) } else { Err(forbidden(user)) }
}

/// Fails if the caller may not make this call. Else adds to the call who makes it.
pub(crate) fn authorize(state: &State, caller: &Caller, call: &mut Call) -> Result<(), Status> {
    check(state, Some(caller), Privilege::Any)?;
    let user = caller.user.as_deref().map(|(_, user)| user);
    if let Some((_, user)) = caller.user.as_deref().filter(|user| !allows(state, user, call)) {
        return Err(forbidden(user).into());
    }
    if let (Call::KeepAlive(_, reports), Some(user)) = (&mut *call, limited(caller)) {
        reports.retain_mut(|report| {
            let Report::Volume(id, reading) = report else { return false };
            // Complaints raise alarms, and only a writer has any.
            reading.complaints.truncate(if user.may(id.get(), Access::Write) {
                state.peers.len()
            } else {
                0
            });
            user.may(id.get(), Access::Read)
        });
    }
    if let Call::Execute(_, command, audit) = call {
        if let Command::CreateVolume { name, size, key, .. } = command
            && let Some((id, User { quota: Some(_), .. })) = caller.user.as_deref()
        {
            let (name, key) = (name.clone(), key.take());
            *command = Command::CreateOwnVolume { credentials: *id, name, size: *size, key };
        }
        match (&mut *command, user) {
            (Command::OpenSession { owner, .. }, Some(user)) => *owner = own_session(user, owner),
            (Command::Provision(new), user) => {
                let controller = user.filter(|user| user.duty == Some(Duty::Controller));
                new.tenancy = controller
                    .map(|it| Tenancy { controller: it.name.clone(), ticket: Uuid::new_v4() });
            }
            // Not by the clock of the user's host, which may be wrong.
            (Command::Rewind { now, .. }, _) => *now = now_ms() / 1000,
            (Command::CreateToken(Token { created_ms, expires_ms, .. }), _)
            | (Command::AddCredentials(IssuedCredentials { created_ms, expires_ms, .. }), _) => {
                let valid_ms = expires_ms.saturating_sub(*created_ms);
                *created_ms = now_ms();
                *expires_ms = created_ms.saturating_add(valid_ms);
            }
            _ => {}
        }
        *audit = describe(state, command, user).map(|change| AuditEntry {
            at_ms: now_ms(),
            user: caller.to_string(),
            host: caller.address.to_string(),
            change,
        });
    }
    Ok(())
}

fn forbidden(user: &User) -> Forbidden {
    Forbidden::NotAllowed { user: user.to_string() }
}

fn is_revoked(state: &State, id: Uuid) -> bool {
    state.find_credentials(id).is_some_and(|known| known.is_revoked)
}

/// The owner of a session. Only operators may end those of others.
fn own_session(user: &User, owner: &str) -> String {
    match user.role {
        Role::Client(_) | Role::Viewer | Role::Automation => format!("{user} {owner}"),
        Role::Admin | Role::Operator => owner.to_owned(),
    }
}

/// Who may send a command. Automation counts as an admin for commands about volumes.
#[derive(Clone, Copy)]
enum Sender<'a> {
    Everybody,
    /// Operators, and the client with this session.
    Owner(SessionId),
    /// Operators, and clients with this right to the volume.
    User(VolumeId, Access),
    /// Operators, and the writers and backup jobs of these volumes.
    SnapshotTaker(&'a [VolumeId]),
    /// Operators, and clients who could have made this request.
    Requester(WriterRequestId),
    /// Admins, backup jobs of this volume, and the client that has created it.
    BackupJob(VolumeId),
    /// Operators, and clients with a quota.
    Creator,
    /// Admins, and the client that has created this volume.
    CreatorOf(VolumeId),
    /// Operators, and controllers that this volume belongs to, if there is one.
    Controller(Option<VolumeId>),
    /// Admins, and the guest with these credentials.
    Holder(Uuid),
    With(Privilege),
}

/// The table of commands. It has no default, so that the compiler asks about each new one.
#[expect(clippy::too_many_lines, reason = "a table of the commands")]
fn sender(command: &Command) -> Sender<'_> {
    match command {
        Command::OpenSession { .. } => Sender::Everybody,
        Command::CloseSession(session) => Sender::Owner(*session),
        Command::PinSnapshot { volume, .. }
        | Command::PinAnySnapshot { volume, .. }
        | Command::WantPage { volume, .. } => Sender::User(*volume, Access::Read),
        Command::LockVolume { volume, .. }
        | Command::LockFedVolume { volume, .. }
        | Command::LockAnyVolume { volume, .. }
        | Command::LockPlacedVolume { volume, .. }
        | Command::ReportSite(volume, ..)
        | Command::RaiseFormat { volume, .. }
        | Command::RelockVolume { volume, .. }
        | Command::UnlockVolume { volume, .. }
        | Command::ReserveINodes { volume, .. }
        | Command::CommitWindow { volume, .. }
        | Command::CommitHead { volume, .. }
        | Command::RejectRequest { volume, .. }
        | Command::ReportCutLog(volume, _) | Command::ReportStall(volume, ..)
        | Command::WantLock(volume)
        | Command::ShareVolume { volume, .. }
        | Command::TakeStep { volume, .. }
        | Command::CommitSnapshot { volume, .. }
        // What an admin has requested.
        | Command::CommitFlattened { volume, request: Some(_), .. }
        | Command::ResizeVolume { volume, request: Some(_), .. } => {
            Sender::User(*volume, Access::Write)
        }
        Command::SnapshotClosed { volume, .. } => Sender::SnapshotTaker(slice::from_ref(volume)),
        Command::ChangeVolume { volume, settings }
            if !settings.is_empty() && settings.iter().all(is_note_of_node) =>
        {
            Sender::User(*volume, Access::Write)
        }
        Command::ChangeVolume { volume, settings } if settings.iter().all(is_attribute) => {
            Sender::Controller(Some(*volume))
        }
        Command::AskSeveralWriters { volumes, task: Task::Snapshot { .. } }
        | Command::AskWriters { volumes, task: Task::Snapshot { .. } } => Sender::SnapshotTaker(volumes),
        Command::WithdrawRequest { request } => Sender::Requester(*request),
        Command::DeleteSnapshot { volume, .. } | Command::RetireSnapshot { volume, .. } => Sender::BackupJob(*volume),
        Command::CreateVolume { spec: None, .. } => Sender::Creator,
        Command::DeleteVolume { volume, .. }
        | Command::TrashVolume { volume, .. }
        | Command::RetireVolume { volume, .. } => Sender::CreatorOf(*volume),
        Command::Provision(new) => Sender::Controller(new.source.map(|(volume, _)| volume)),
        Command::ResizeVolume { volume, epoch: None, request: None, .. }
        | Command::EvictWriter { volume, .. } => Sender::Controller(Some(*volume)),
        Command::RevokeCredentials(id) => Sender::Holder(*id),
        Command::CommitFlattened { request: None, .. }
        | Command::ResizeVolume { request: None, .. }
        | Command::CreateVolume { .. }
        | Command::ChangeVolume { .. }
        | Command::CoolNow(_)
        | Command::RenameVolume { .. }
        | Command::CloneVolume { .. }
        | Command::AskWriters { task: Task::Flatten | Task::Resize { discard: false, .. }, .. }
        | Command::UndeleteVolume { .. }
        | Command::RecordFindings(_)
        | Command::AcknowledgeLoss(_)
        | Command::MarkComplete(_)
        | Command::ProtectSnapshot { is_protected: true, .. } => Sender::With(Privilege::VolumeOperator),
        Command::RemovePeer(_)
        | Command::SetRing(_)
        | Command::SetVotersMax(_)
        | Command::SetVolumeDefaults(_)
        | Command::SetClusterName(_)
        | Command::SetMaintenance { .. }
        | Command::SetHealing(_) => Sender::With(Privilege::Operator),
        Command::PurgeVolume(_)
        | Command::ProtectSnapshot { is_protected: false, .. }
        | Command::RestoreSnapshot { .. }
        | Command::Rewind { .. }
        | Command::CutLog(_)
        | Command::AskWriters { task: Task::Resize { discard: true, .. }, .. }
        | Command::AskSeveralWriters { .. }
        | Command::ChangeVolumeKey { .. } => Sender::With(Privilege::VolumeAdmin),
        Command::ForgetLostVolumes
        | Command::SetTenancy { .. }
        | Command::GiveUpPeer(_)
        | Command::CreateToken(_)
        | Command::RevokeToken(_)
        | Command::AddCredentials(_) => Sender::With(Privilege::Admin),
        Command::Transact(transaction) if transaction.of_receiver().is_some() => Sender::With(Privilege::Admin),
        Command::Init { .. }
        | Command::AllocateNode { .. }
        | Command::RegisterPeer(_)
        | Command::DescribePeer { .. }
        | Command::OpenPeerSession { .. }
        | Command::RecordStamp(..)
        | Command::MarkUnswept(_)
        | Command::CountAbsence { .. }
        | Command::AgeTrash { .. }
        | Command::ExpireMaintenance { .. }
        | Command::Cool { .. }
        | Command::AgeHistory { .. }
        | Command::ShortenHistory(..)
        | Command::EndReplay { .. }
        | Command::MoveHomes(..)
        | Command::ExpireSessions(_)
        | Command::UseToken { .. }
        | Command::RenewCredentials { .. }
        | Command::CreateOwnVolume { .. }
        | Command::RecordIncident(_)
        | Command::BeginCompaction(_)
        | Command::EndCompaction { .. }
        | Command::RecoverForwardings { .. }
        | Command::MarkSwept { .. }
        | Command::ReportStore(..)
        | Command::RecordSpace { .. }
        | Command::Transact(_)
        | Command::RecordChange(_) => Sender::With(Privilege::Peer),
    }
}

/// Whether a user may make a call.
fn allows(state: &State, (id, user): &(Uuid, User), call: &Call) -> bool {
    match call {
        Call::Execute(..) | Call::KeepAlive(..) if user.role == Role::Viewer => false,
        Call::KeepAlive(..) | Call::Activity | Call::Symptoms => true,
        Call::Query(query, _) => match query {
            Query::Cluster
            | Query::Volumes
            | Query::VolumesFrom(_)
            | Query::VolumeByName(_)
            | Query::VolumeById(_)
            | Query::Ring(_)
            | Query::Peers
            | Query::Group => true,
            Query::Record(Table::Secrets | Table::Requests, _)
            | Query::Records(Table::Secrets | Table::Requests, _) => false,
            Query::Record(..)
            | Query::Records(..)
            | Query::Sessions
            | Query::Tokens
            | Query::Credentials
            | Query::IncidentsAfter(_)
            | Query::Audit
            | Query::AuditAfter(_) => Privilege::Viewer.is_held_by(user),
        },
        Call::Execute(_, Command::RetireSnapshot { volume, snapshot }, _)
            if matches!(user.role, Role::Client(_))
                && state.volumes.get(volume).is_some_and(|it| is_of_nodes(it, *snapshot))
                && user.may(volume.get(), Access::Write) =>
        {
            true
        }
        // That deletes data, like the deletion of a snapshot.
        Call::Execute(_, Command::ChangeVolume { volume, settings }, _)
            if state.volumes.get(volume).is_some_and(|it| shortens_history(it, settings))
                && !may_send(state, *id, user, Sender::CreatorOf(*volume)) =>
        {
            false
        }
        Call::Execute(_, command, _) => may_send(state, *id, user, sender(command)),
    }
}

fn may_send(state: &State, id: Uuid, user: &User, sender: Sender<'_>) -> bool {
    let has = |privilege: Privilege| privilege.is_held_by(user);
    let backs_up = |volume: &VolumeId| user.backs_up.contains(&volume.get());
    let takes_snapshots =
        |volume: &VolumeId| backs_up(volume) || user.may(volume.get(), Access::Write);
    match sender {
        Sender::Everybody => true,
        Sender::With(privilege) => has(privilege),
        Sender::Holder(revoked) => {
            has(Privilege::Admin) || (revoked == id && user.duty == Some(Duty::Guest))
        }
        Sender::BackupJob(volume) => {
            has(Privilege::VolumeAdmin) || backs_up(&volume) || user.has_created(volume.get())
        }
        Sender::CreatorOf(volume) => has(Privilege::VolumeAdmin) || user.has_created(volume.get()),
        Sender::Owner(session) => {
            let owner = state.sessions.get(&session).map(|session| &*session.owner);
            has(Privilege::Operator)
                || owner.is_none_or(|owner| owner.starts_with(&own_session(user, "")))
        }
        _ if has(Privilege::VolumeOperator) => true,
        Sender::Controller(volume) => {
            user.duty == Some(Duty::Controller)
                && volume.is_none_or(|it| user.has_created(it.get()))
        }
        Sender::Creator => user.quota.is_some(),
        Sender::User(volume, access) => user.may(volume.get(), access),
        Sender::SnapshotTaker(volumes) => volumes.iter().all(takes_snapshots),
        Sender::Requester(id) => {
            let requests = state.volumes.values().flat_map(|volume| &volume.requests);
            requests.filter(|it| it.id == id).all(|it| {
                matches!(it.task, Task::Snapshot { .. }) && it.group.iter().all(takes_snapshots)
            })
        }
    }
}

fn limited(caller: &Caller) -> Option<&User> {
    let user = caller.user.as_deref().map(|(_, user)| user);
    user.filter(|user| !Privilege::VolumeOperator.is_held_by(user))
}

/// An admin may have given the plain name to a snapshot of a volume that Kubernetes does not manage.
fn is_of_nodes(volume: &Volume, id: SnapshotId) -> bool {
    let found = volume.snapshots.iter().find(|it| it.id == id && it.is_for_readers());
    found.is_some_and(|it| volume.tenancy.is_some() || it.name != Snapshot::FOR_READERS)
}

fn shortens_history(volume: &Volume, settings: &[VolumeSetting]) -> bool {
    settings
        .iter()
        .any(|it| matches!(it, VolumeSetting::HistoryMs(ms) if *ms < volume.history_ms()))
}

/// Whether a claim's VolumeAttributesClass can change it. Labels choose backup schedules, which only operators may change.
fn is_attribute(setting: &VolumeSetting) -> bool {
    !matches!(setting, VolumeSetting::Label(..) | VolumeSetting::Copies(_))
}

fn is_note_of_node(setting: &VolumeSetting) -> bool {
    let keys = [Volume::FORMATTED, Volume::FORMATTING, Volume::KEPT_FOR, Volume::LOST_ON];
    matches!(setting, VolumeSetting::Label(key, _) if keys.contains(&key.as_str()))
}

#[cfg(test)]
mod tests;
