//! Who may send which command, and what a daemon adds to it.

use std::slice;

use torus_blockstore::VolumeId;
use torus_dial::{Access, Caller, Duty, Role, User};
use uuid::Uuid;

use super::Privilege;
use super::describe::describe;
use crate::clock::now_ms;
use crate::model::{
    AuditEntry, Command, IssuedCredentials, SessionId, Snapshot, SnapshotId, Task, Tenancy, Token,
    Volume, VolumeSetting, WriterRequestId,
};
use crate::state::State;

/// Whether the user with these credentials may send a command.
pub fn may_execute(state: &State, id: Uuid, user: &User, command: &Command) -> bool {
    match command {
        Command::RetireSnapshot { volume, snapshot }
            if matches!(user.role, Role::Client(_))
                && state.volumes.get(volume).is_some_and(|it| is_of_nodes(it, *snapshot))
                && user.may(volume.get(), Access::Write) =>
        {
            true
        }
        // That deletes data, like the deletion of a snapshot.
        Command::ChangeVolume { volume, settings }
            if state.volumes.get(volume).is_some_and(|it| shortens_history(it, settings))
                && !may_send(state, id, user, Sender::CreatorOf(*volume)) =>
        {
            false
        }
        _ => may_send(state, id, user, sender(command)),
    }
}

/// Adds to a command who sends it, and when. Returns its entry for the audit trail.
pub fn admit(state: &State, caller: &Caller, command: &mut Command) -> Option<AuditEntry> {
    let user = caller.user.as_deref().map(|(_, user)| user);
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
    describe(state, command, user).map(|change| AuditEntry {
        at_ms: now_ms(),
        user: caller.to_string(),
        host: caller.address.to_string(),
        change,
    })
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
