//! Which roles may make a call, whichever volume it is about.

use torus_dial::{Access, Duty, Role, User};

/// What a call needs that is not about a volume. Their order means nothing: only [`is_held_by`](Self::is_held_by) decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Privilege {
    Any,
    /// To change anything at all. Only the metadata knows the quota and the duty of a client, which count for this.
    Writer,
    /// To delete any data at all.
    Deleter,
    /// To see the whole cluster.
    Viewer,
    /// To create and change all volumes.
    VolumeOperator,
    /// To delete their data too.
    VolumeAdmin,
    Operator,
    Admin,
    /// Only daemons make this call.
    Peer,
}

impl Privilege {
    pub fn is_held_by(self, user: &User) -> bool {
        match (self, &user.role) {
            (Self::Peer, _) => false,
            (Self::Any, _) | (_, Role::Admin) => true,
            (Self::Writer | Self::Deleter, Role::Client(volumes)) => {
                volumes.values().any(|access| *access == Access::Write)
                    || !user.backs_up.is_empty()
                    || user.quota.is_some()
                    || user.duty == Some(Duty::Controller)
            }
            (_, Role::Client(_)) | (Self::Admin, _) => false,
            (_, Role::Viewer) => self == Self::Viewer,
            (_, Role::Automation) => self != Self::Operator,
            (_, Role::Operator) => !matches!(self, Self::Deleter | Self::VolumeAdmin),
        }
    }
}
