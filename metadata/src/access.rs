//! What users may do: one table for all calls of the metadata service. The data protocol asks
//! [`ConnectedUser`].
//!
//! Each daemon checks the users that call it. Other daemons, which pass calls on, may do everything.

mod describe;

use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tonic::{Request, Status};
use torus_blockstore::VolumeId;
use torus_dial::{Access, Caller, Role, User};
use uuid::Uuid;

use self::describe::describe;
use crate::clock::now_ms;
use crate::replica::Replica;
use crate::rpc::{Call, Reply};
use crate::{
    Answer, AuditEntry, Command, Event, IssuedCredentials, Query, Report, SessionId, State, Table,
    Task, Token, WatchItem, WriterRequestId,
};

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
        self.0
            .read()
            .state
            .find_credentials(id)
            .is_some_and(|it| !it.is_revoked && it.expires_ms > now_ms())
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
        user.may(volume.get(), access)
            || with_quota(&self.users.0.read().state, *id)
                .is_some_and(|it| it.has_created(volume.get()))
    }

    /// Whether there are volumes that the user may not use.
    pub fn is_limited(&self) -> bool {
        matches!(self.credentials.1.role, Role::Client(_))
    }
}

/// What a call needs that is not about a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Needs {
    Any,
    Operator,
    Admin,
    /// Only daemons make this call.
    Peer,
}

/// Who has made a call; `None` for a daemon.
pub(crate) fn caller<T>(request: &Request<T>) -> Option<Caller> {
    request.extensions().get::<Option<Caller>>().cloned().flatten()
}

/// The caller with its quota and the volumes that it has created. Its certificate has neither.
pub(crate) fn complete(state: &State, caller: &Caller) -> Caller {
    let known =
        caller.user.as_deref().and_then(|(id, _)| Some((*id, with_quota(state, *id)?.clone())));
    Caller { user: known.map(Arc::new).or_else(|| caller.user.clone()), ..*caller }
}

fn with_quota(state: &State, id: Uuid) -> Option<&User> {
    state.find_credentials(id).map(|known| &known.user).filter(|user| user.quota.is_some())
}

/// Fails if the caller may not do something.
pub(crate) fn check(state: &State, caller: Option<&Caller>, needs: Needs) -> Result<(), Status> {
    let Some((id, user)) = caller.and_then(|caller| caller.user.as_deref()) else { return Ok(()) };
    if is_revoked(state, *id) {
        return Err(Status::permission_denied(format!("the credentials of {user} were revoked")));
    }
    let given = match user.role {
        Role::Admin => Needs::Admin,
        Role::Operator => Needs::Operator,
        Role::Client(_) => Needs::Any,
    };
    if given >= needs { Ok(()) } else { Err(forbidden(user)) }
}

/// Fails if the caller may not make this call. Else adds to the call who makes it.
pub(crate) fn admit(state: &State, caller: &Caller, call: &mut Call) -> Result<(), Status> {
    check(state, Some(caller), Needs::Any)?;
    let user = caller.user.as_deref().map(|(_, user)| user);
    if let Some(user) = user.filter(|user| !allows(state, user, call)) {
        return Err(forbidden(user));
    }
    if let (Call::KeepAlive(_, reports), Some(user)) = (&mut *call, limited(caller)) {
        reports
            .retain(|it| matches!(it, Report::Volume(id, _) if user.may(id.get(), Access::Read)));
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
            // Not by the clock of the user's host, which may be wrong.
            (Command::CreateToken(Token { created_ms, expires_ms, .. }), _)
            | (Command::AddCredentials(IssuedCredentials { created_ms, expires_ms, .. }), _) => {
                let valid_ms = expires_ms.saturating_sub(*created_ms);
                *created_ms = now_ms();
                *expires_ms = created_ms.saturating_add(valid_ms);
            }
            _ => {}
        }
        *audit = describe(state, command).map(|change| AuditEntry {
            at_ms: now_ms(),
            user: caller.to_string(),
            host: caller.address.to_string(),
            change,
        });
    }
    Ok(())
}

fn forbidden(user: &User) -> Status {
    Status::permission_denied(format!("{user} may not do this; ask an admin of the cluster"))
}

fn is_revoked(state: &State, id: Uuid) -> bool {
    state.find_credentials(id).is_some_and(|known| known.is_revoked)
}

/// The owner of a session of a client, who may not end those of others.
fn own_session(user: &User, owner: &str) -> String {
    match user.role {
        Role::Client(_) => format!("{user} {owner}"),
        Role::Admin | Role::Operator => owner.to_owned(),
    }
}

/// Who may send a command.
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
    Operator,
    Admin,
    /// Only daemons.
    Daemon,
}

/// The table of commands. It has no default, so that the compiler asks about each new one.
fn sender(command: &Command) -> Sender<'_> {
    match command {
        Command::OpenSession { .. } => Sender::Everybody,
        Command::CloseSession(session) => Sender::Owner(*session),
        Command::PinSnapshot { volume, .. } | Command::WantPage { volume, .. } => Sender::User(*volume, Access::Read),
        Command::LockVolume { volume, .. }
        | Command::LockFedVolume { volume, .. }
        | Command::RelockVolume { volume, .. }
        | Command::UnlockVolume { volume, .. }
        | Command::ReserveINodes { volume, .. }
        | Command::CommitWindow { volume, .. }
        | Command::CommitHead { volume, .. }
        | Command::RejectRequest { volume, .. }
        | Command::CommitSnapshot { volume, .. }
        // What an admin has requested.
        | Command::CommitFlattened { volume, request: Some(_), .. }
        | Command::ResizeVolume { volume, request: Some(_), .. } => {
            Sender::User(*volume, Access::Write)
        }
        Command::SnapshotClosed { volume, .. } => Sender::SnapshotTaker(slice::from_ref(volume)),
        Command::AskWriters { volumes, task: Task::Snapshot { .. } } => Sender::SnapshotTaker(volumes),
        Command::WithdrawRequest { request } => Sender::Requester(*request),
        Command::DeleteSnapshot { volume, .. } => Sender::BackupJob(*volume),
        Command::CreateVolume { spec: None, .. } => Sender::Creator,
        Command::DeleteVolume { volume, .. } | Command::TrashVolume { volume, .. } => Sender::CreatorOf(*volume),
        Command::CommitFlattened { request: None, .. }
        | Command::ResizeVolume { request: None, .. }
        | Command::CreateVolume { .. }
        | Command::ChangeVolume { .. }
        | Command::RenameVolume { .. }
        | Command::CloneVolume { .. }
        | Command::AskWriters { task: Task::Flatten | Task::Resize { discard: false, .. }, .. }
        | Command::UndeleteVolume { .. }
        | Command::ProtectSnapshot { is_protected: true, .. }
        | Command::RemovePeer(_)
        | Command::SetRing(_)
        | Command::SetVotersMax(_)
        | Command::SetHealing(_) => Sender::Operator,
        Command::PurgeVolume(_)
        | Command::ProtectSnapshot { is_protected: false, .. }
        | Command::RestoreSnapshot { .. }
        | Command::AskWriters { task: Task::Resize { discard: true, .. }, .. }
        | Command::ForgetLostVolumes
        | Command::GiveUpPeer(_)
        | Command::ChangeVolumeKey { .. }
        | Command::CreateToken(_)
        | Command::RevokeToken(_)
        | Command::AddCredentials(_)
        | Command::RevokeCredentials(_) => Sender::Admin,
        Command::Init { .. }
        | Command::AllocateNode { .. }
        | Command::RegisterPeer(_)
        | Command::OpenPeerSession { .. }
        | Command::CountAbsence { .. }
        | Command::AgeTrash { .. }
        | Command::ExpireSessions(_)
        | Command::UseToken { .. }
        | Command::RenewCredentials { .. }
        | Command::CreateOwnVolume { .. }
        | Command::RecordIncident(_)
        | Command::Transact(_)
        | Command::RecordChange(_) => Sender::Daemon,
    }
}

/// Whether a user may make a call.
fn allows(state: &State, user: &User, call: &Call) -> bool {
    let backs_up = |volume: &VolumeId| user.backs_up.contains(&volume.get());
    let takes_snapshots =
        |volume: &VolumeId| backs_up(volume) || user.may(volume.get(), Access::Write);
    match call {
        Call::KeepAlive(..) | Call::Activity => true,
        Call::Query(query, _) => match query {
            Query::Cluster
            | Query::Volumes
            | Query::VolumeByName(_)
            | Query::VolumeById(_)
            | Query::Ring(_)
            | Query::Peers
            | Query::Group => true,
            Query::Record(Table::Secrets, _) | Query::Records(Table::Secrets, _) => false,
            Query::Record(..)
            | Query::Records(..)
            | Query::Sessions
            | Query::Tokens
            | Query::Credentials
            | Query::IncidentsAfter(_)
            | Query::Audit
            | Query::AuditAfter(_) => !matches!(user.role, Role::Client(_)),
        },
        Call::Execute(_, command, _) => match (sender(command), &user.role) {
            (Sender::Daemon, _) => false,
            (_, Role::Admin) => true,
            (Sender::Admin, _) => false,
            (Sender::BackupJob(volume), _) => backs_up(&volume) || user.has_created(volume.get()),
            (Sender::CreatorOf(volume), _) => user.has_created(volume.get()),
            (_, Role::Operator) | (Sender::Everybody, _) => true,
            (Sender::Operator, Role::Client(_)) => false,
            (Sender::Creator, Role::Client(_)) => user.quota.is_some(),
            (Sender::User(volume, access), Role::Client(_)) => user.may(volume.get(), access),
            (Sender::SnapshotTaker(volumes), Role::Client(_)) => {
                volumes.iter().all(takes_snapshots)
            }
            (Sender::Requester(id), Role::Client(_)) => {
                let requests = state.volumes.values().flat_map(|volume| &volume.requests);
                requests.filter(|it| it.id == id).all(|it| {
                    matches!(it.task, Task::Snapshot { .. }) && it.group.iter().all(takes_snapshots)
                })
            }
            (Sender::Owner(session), Role::Client(_)) => {
                let owner = state.sessions.get(&session).map(|session| &*session.owner);
                owner.is_none_or(|owner| owner.starts_with(&own_session(user, "")))
            }
        },
    }
}

/// Removes what the caller may not see. A forbidden volume looks like one that does not exist.
pub(crate) fn hide(caller: &Caller, answer: &mut Answer) {
    let Some(user) = limited(caller) else { return };
    match answer {
        Answer::Volumes { volumes, trash, .. } => { trash.clear();
            volumes.retain(|volume| user.may(volume.id.get(), Access::Read));
        }
        Answer::Volume { volume, .. } => {
            volume.take_if(|volume| !user.may(volume.id.get(), Access::Read));
        }
        Answer::Sessions { sessions, .. } => sessions.clear(),
        Answer::Cluster { .. }
        | Answer::Ring { .. }
        | Answer::Peers { .. }
        | Answer::Group { .. }
        // Such a user cannot ask for these.
        | Answer::Tokens { .. }
        | Answer::Credentials { .. }
        | Answer::Incidents { .. }
        | Answer::Record { .. }
        | Answer::Records { .. }
        | Answer::Audit { .. } => {}
    }
}

/// The same for any reply.
pub(crate) fn hide_from_reply(caller: &Caller, reply: &mut Reply) {
    match (reply, limited(caller)) {
        (Reply::Answer(answer), _) => hide(caller, answer),
        (Reply::Activity(activity), Some(user)) => {
            activity.volumes.retain(|id, _| user.may(id.get(), Access::Read))
        }
        (Reply::Activity(_), None) | (Reply::Response(_) | Reply::KeptAlive(_), _) => {}
    }
}

/// The same for an item of a watch.
pub(crate) fn hide_from_watch(caller: &Caller, item: &mut WatchItem) {
    let Some(user) = limited(caller) else { return };
    match item {
        WatchItem::Listed(answer) => hide(caller, answer),
        WatchItem::Events { events, .. } => events.retain(|event| match event {
            Event::VolumeChanged(volume) => user.may(volume.id.get(), Access::Read),
            Event::VolumeDeleted(volume) => user.may(volume.get(), Access::Read),
            Event::SessionOpened(_) | Event::SessionEnded(_) => false,
            Event::Initialised(_)
            | Event::PeerChanged(_)
            | Event::PeerRemoved(_)
            | Event::RingChanged(_)
            | Event::GroupChanged(_)
            | Event::HealingChanged(_) => true,
        }),
        WatchItem::Progress(_) => {}
    }
}

fn limited(caller: &Caller) -> Option<&User> {
    let user = caller.user.as_deref().map(|(_, user)| user);
    user.filter(|user| matches!(user.role, Role::Client(_)))
}

#[cfg(test)]
mod tests;
