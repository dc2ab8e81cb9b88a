//! The rights of users, as the metadata knows them. The data protocol asks [`ConnectedUser`].

mod commands;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tonic::Status;
use torus_blockstore::VolumeId;
use torus_dial::{Access, Caller, Duty, Name, Quota, User};
use uuid::Uuid;

pub use self::commands::{admit, describe, may_execute};
use crate::clock::now_ms;
use crate::model::{AccessId, CredentialsId, End, Privilege, ProtectedKey, Tenancy, Term, Volume};
pub use crate::outbox::AuditOutbox;
use crate::replica::Replica;
use crate::state::State;

/// Knows whose credentials are valid.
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
    pub fn new(replica: Arc<Replica>) -> Self {
        Self(replica)
    }

    /// Whether credentials are known, and neither revoked nor expired.
    pub fn are_valid(&self, id: Uuid) -> bool {
        self.owner(id).is_some()
    }

    /// The user of [valid](Self::are_valid) credentials.
    pub fn owner(&self, id: Uuid) -> Option<User> {
        let state = &self.0.read().state;
        let valid = state
            .find_credentials(id)
            .filter(|it| state.has_valid_credentials(id) && it.expires_ms > now_ms());
        valid.map(|it| it.user.clone())
    }

    /// Fails if the user with these credentials lacks a privilege. All services of a daemon ask here.
    pub fn check(&self, id: Uuid, user: &User, needs: Privilege) -> Result<(), Forbidden> {
        self.0.check_user(id, user, needs)
    }

    /// The term of a record, as far as this member knows.
    pub fn term(&self, id: AccessId) -> Option<Term> {
        self.0.read().state.term(id).copied()
    }

    /// The credentials of the user with this name that have a password, and that password.
    pub fn password_of(&self, name: &Name) -> Option<(Uuid, ProtectedKey)> {
        self.0.read().state.password_of(name).map(|(id, key)| (id.0, key.clone()))
    }

    pub fn has_record(&self, id: Uuid) -> bool {
        self.0.read().state.find_credentials(id).is_some()
    }

    /// Whether a certificate without a record is valid, and gets one.
    pub fn takes_unknown(&self) -> bool {
        self.0.read().state.takes_unknown()
    }

    /// Lets credentials without a record in, or ends that. It is for the time in which this member cannot catch up.
    pub fn set_provisional(&self, id: Uuid, is_provisional: bool) {
        let mut all = self.0.provisional.lock();
        _ = if is_provisional { all.insert(id) } else { all.remove(&id) };
    }

    pub fn is_provisional(&self, id: Uuid) -> bool {
        self.0.provisional.lock().contains(&id)
    }

    /// What this daemon has yet to add to the audit trail.
    pub fn outbox(&self) -> &AuditOutbox {
        &self.0.outbox
    }

    /// A user who has connected with these credentials.
    pub fn connected(&self, credentials: Arc<(Uuid, User)>) -> ConnectedUser {
        ConnectedUser { credentials, users: self.clone(), valid_at: AtomicU64::new(u64::MAX) }
    }
}

impl ConnectedUser {
    /// Whether the credentials are no longer valid, as far as this member knows.
    pub fn is_revoked(&self) -> bool {
        let ((id, user), replica) = (&*self.credentials, &self.users.0);
        let state = &replica.read().state;
        let revision = state.revision().0;
        // This is asked for every request.
        if self.valid_at.load(Ordering::Relaxed) == revision {
            return false;
        }
        if state.has_valid_credentials(*id) {
            self.valid_at.store(revision, Ordering::Relaxed);
        }
        replica.check_in(state, *id, user, Privilege::Any).is_err()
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
        state
            .find_credentials(self.credentials.0)
            .filter(|it| state.has_valid_credentials(it.id))?
            .user
            .duty
    }

    /// Whether the user may see the whole cluster.
    pub fn is_viewer(&self) -> bool {
        Privilege::Viewer.is_held_by(&self.credentials.1)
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
    #[error(
        "the credentials of {user} have expired; an admin creates new ones with 'torusctl credentials create NAME'"
    )]
    Expired { user: String },
    #[error(
        "the credentials of {user} ended with their authority; an admin creates new ones with \
         'torusctl credentials create NAME'"
    )]
    Superseded { user: String },
    #[error(
        "the cluster has no record of the credentials of {user}; an admin creates new ones with \
         'torusctl credentials create NAME'"
    )]
    Unknown { user: String },
    #[error("{user} may not do this; ask an admin of the cluster")]
    NotAllowed { user: String },
}

impl From<Forbidden> for Status {
    fn from(forbidden: Forbidden) -> Self {
        Self::permission_denied(forbidden.to_string())
    }
}

/// The caller with its quota, its duty and the volumes that it has created. Its certificate has none of these.
pub fn with_stored_rights(state: &State, caller: &Caller) -> Caller {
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
pub fn controls(user: &User, volume: &Volume) -> bool {
    let is_named = |tenancy: &Tenancy| tenancy.controller == user.name;
    user.duty == Some(Duty::Controller) && volume.tenancy.as_ref().is_some_and(is_named)
}

impl Replica {
    /// Fails if the credentials are not valid, or the user lacks the privilege.
    pub fn check_user(&self, id: Uuid, user: &User, needs: Privilege) -> Result<(), Forbidden> {
        self.check_in(&self.read().state, id, user, needs)
    }

    fn check_in(
        &self,
        state: &State,
        id: Uuid,
        user: &User,
        needs: Privilege,
    ) -> Result<(), Forbidden> {
        if state.needs_record(id) && !self.provisional.lock().contains(&id) {
            return Err(Forbidden::Unknown { user: user.to_string() });
        }
        check_user(state, id, user, needs)
    }
}

impl State {
    /// Whether these credentials have no record, and are invalid without one.
    pub(crate) fn needs_record(&self, id: Uuid) -> bool {
        self.find_credentials(id).is_none()
            && !self.takes_unknown()
            && !CredentialsId(id).is_of_key_holder()
    }
}

/// Fails if the record of the credentials has ended, or the user lacks the privilege. [`Replica::check_user`] also
/// demands that there is a record.
pub fn check_user(state: &State, id: Uuid, user: &User, needs: Privilege) -> Result<(), Forbidden> {
    if state.find_credentials(id).is_some() && !state.has_valid_credentials(id) {
        let user = user.to_string();
        return Err(match state.term(AccessId::credentials(id)).and_then(|term| term.end) {
            Some(End::Expired) => Forbidden::Expired { user },
            Some(End::Superseded) => Forbidden::Superseded { user },
            Some(End::Revoked) | None => Forbidden::Revoked { user },
        });
    }
    if needs.is_held_by(user) { Ok(()) } else { Err(forbidden(user)) }
}

pub fn forbidden(user: &User) -> Forbidden {
    Forbidden::NotAllowed { user: user.to_string() }
}
