//! Who may send which command, and what a daemon adds to it.

use torus_base::Foreign;
use torus_blockstore::VolumeId;
use torus_dial::{Access, Caller, Duty, Role, User};
use uuid::Uuid;

use crate::clock::now_ms;
use crate::cluster_time;
use crate::model::{
    AuditEntry, Command, CredentialsId, IssuedCredentials, Privilege, Snapshot, SnapshotId, Task,
    Tenancy, Token, Volume, VolumeSetting,
};
use crate::state::{AuditContext, Sender, State};

/// Whether the user with these credentials may send a command. Its description decides, but for two cases that depend
/// on the volume.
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
                && !may_send(state, id, user, Sender::Creator, &[*volume]) =>
        {
            false
        }
        _ => {
            let description = command.description();
            may_send(state, id, user, description.sender, &description.volumes)
        }
    }
}

/// Adds to a command who sends it, and when. Returns its entry for the audit trail.
pub fn admit(state: &State, caller: &Caller, command: &mut Command) -> Option<AuditEntry> {
    let user = caller.user.as_deref().map(|(_, user)| user);
    if let Command::CreateVolume { name, size, key, .. } = command
        && let Some((id, User { quota: Some(_), .. })) = caller.user.as_deref()
    {
        let name = name.clone();
        let key = key.take();
        *command = Command::CreateOwnVolume { credentials: *id, name, size: *size, key };
    }
    match (&mut *command, user) {
        (Command::OpenSession { owner, .. }, None) => *owner = Foreign::new(&*owner).to_string(),
        (Command::RejectRequest { error, .. }, Some(User { role: Role::Client(_), .. })) => {
            *error = Foreign::new(&*error).to_string();
        }
        (Command::OpenSession { owner, origin, .. }, Some(user)) => {
            *owner = own_session(user, &Foreign::new(&*owner).to_string());
            origin.get_or_insert_default().credentials =
                caller.user.as_deref().map(|(id, _)| CredentialsId(*id));
        }
        (Command::Provision(new), user) => {
            let controller = user.filter(|user| user.duty == Some(Duty::Controller));
            new.tenancy = controller
                .map(|it| Tenancy { controller: it.name.clone(), ticket: Uuid::new_v4() });
        }
        (Command::ReviewAccess { kept, .. }, _) => {
            *kept = caller.user.as_deref().map(|(id, _)| CredentialsId(*id))
        }
        (Command::KeepMoments(_, all), _) => {
            // It would decide what a second means that is still to come.
            let latest = cluster_time::now_ms() / 1000 + 1;
            all.iter_mut().for_each(|(_, it, _)| it.second = it.second.min(latest));
        }
        // Not by the clock of the user's host, which may be wrong.
        (Command::Rewind { now, .. }, _) => *now = cluster_time::now_ms() / 1000,
        (
            Command::CommitSnapshot { name, created_ms, .. }
            | Command::SnapshotClosed { name, created_ms, .. },
            _,
        ) if name.starts_with(Snapshot::POINT) => *created_ms = cluster_time::now_ms(),
        (Command::CreateToken(Token { created_ms, expires_ms, .. }), _)
        | (Command::AddCredentials(IssuedCredentials { created_ms, expires_ms, .. }), _) => {
            let valid_ms = expires_ms.saturating_sub(*created_ms);
            *created_ms = now_ms();
            *expires_ms = created_ms.saturating_add(valid_ms);
        }
        _ => {}
    }
    describe(state, caller, command).map(|change| AuditEntry::by(caller, now_ms(), change))
}

/// What the audit trail says about a command.
pub fn describe(state: &State, caller: &Caller, command: &Command) -> Option<String> {
    command.description().audit_text(&AuditContext { state, is_by_user: caller.user.is_some() })
}

/// The owner of a session. Only operators may end those of others.
fn own_session(user: &User, owner: &str) -> String {
    match user.role {
        Role::Client(_) | Role::Viewer | Role::Automation => format!("{user} {owner}"),
        Role::Admin | Role::Operator => owner.to_owned(),
    }
}

fn may_send(state: &State, id: Uuid, user: &User, sender: Sender, volumes: &[VolumeId]) -> bool {
    let has = |privilege: Privilege| privilege.is_held_by(user);
    let backs_up = |volume: &VolumeId| user.backs_up.contains(&volume.get());
    let has_created = |volume: &VolumeId| user.has_created(volume.get());
    let reads = |volume: &VolumeId| user.may(volume.get(), Access::Read);
    let writes = |volume: &VolumeId| user.may(volume.get(), Access::Write);
    let takes_snapshots = |volume: &VolumeId| backs_up(volume) || writes(volume);
    // Without a volume, these roles would admit every client.
    let each = |is_allowed: &dyn Fn(&VolumeId) -> bool| {
        !volumes.is_empty() && volumes.iter().all(is_allowed)
    };
    let is_operator = has(Privilege::VolumeOperator);
    match sender {
        Sender::Everybody => true,
        Sender::With(privilege) => has(privilege),
        Sender::Reader => is_operator || each(&reads),
        Sender::Writer => is_operator || each(&writes),
        Sender::SnapshotTaker => is_operator || each(&takes_snapshots),
        Sender::PointTaker => is_operator || each(&|it| reads(it) || takes_snapshots(it)),
        Sender::BackupJob => has(Privilege::VolumeAdmin) || each(&backs_up) || each(&has_created),
        Sender::Creator => has(Privilege::VolumeAdmin) || each(&has_created),
        Sender::QuotaHolder => is_operator || user.quota.is_some(),
        Sender::Controller => {
            is_operator || (user.duty == Some(Duty::Controller) && volumes.iter().all(has_created))
        }
        Sender::Holder(revoked) => {
            has(Privilege::Admin) || (revoked == id && user.duty == Some(Duty::Guest))
        }
        Sender::LoginOwner(login) => {
            has(Privilege::Admin)
                || state.find_login(login).is_some_and(|it| it.credentials.0 == id)
        }
        Sender::SessionOwner(session) => {
            let owner = state.sessions.get(&session).map(|session| &*session.owner);
            has(Privilege::Operator)
                || owner.is_none_or(|owner| owner.starts_with(&own_session(user, "")))
        }
        Sender::Requester(id) => {
            let requests = state.volumes.values().flat_map(|volume| &volume.requests);
            is_operator
                || requests.filter(|request| request.id == id).all(|request| {
                    let Task::Snapshot { name, .. } = &request.task else { return false };
                    let is_point = name.starts_with(Snapshot::POINT);
                    request.group.iter().all(|it| takes_snapshots(it) || (is_point && reads(it)))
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
    let Some(history) = &volume.history else { return false };
    settings.iter().any(|setting| match *setting {
        VolumeSetting::HistoryMs(ms) => ms < history.period_ms,
        VolumeSetting::HistoryMinMs(ms) => Some(ms) < history.min_ms,
        VolumeSetting::HistoryBudget(0) => history.budget.is_some(),
        VolumeSetting::HistoryBudget(bytes) => bytes < volume.history_budget(),
        _ => false,
    })
}
