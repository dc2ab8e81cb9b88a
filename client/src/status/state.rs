//! The state of a daemon and its role in the Raft group. Programs use their names, so these never change.

use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use strum::Display;
use torus_distributor::Refusal;

/// How a daemon is, as seen from this host.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
#[strum(serialize_all = "lowercase")]
pub enum State {
    Up,
    /// It answers other daemons, but not this host.
    Unreachable,
    /// It does not answer, but had a session a few seconds ago.
    Silent,
    /// It answers, but has no session.
    Isolated,
    Down,
    /// This host finds no address for its name.
    Unresolved,
    Slow,
    /// Its store has failed.
    Failed,
    /// It is opening its store.
    Starting,
    /// The ring contains it, but it is not registered.
    Missing,
    /// A daemon of another cluster listens at its address.
    #[strum(to_string = "other cluster")]
    OtherCluster,
    /// Another member of the Raft group does.
    #[strum(to_string = "other member")]
    OtherMember,
    /// A daemon with another store does.
    #[strum(to_string = "other peer")]
    OtherPeer,
    /// A daemon that waits for a cluster does.
    #[strum(to_string = "no member")]
    NoMember,
    /// It waits to replace its damaged metadata.
    Damaged,
    /// Its metadata is older than what it has confirmed. It gets the rest when all other voters answer.
    #[strum(to_string = "rolled back")]
    RolledBack,
    /// It answers a request for its status with an error.
    #[strum(transparent)]
    Refusing(Refusal),
}

impl State {
    /// Whether a daemon in this state works for the others.
    pub fn is_running(&self) -> bool {
        matches!(self, Self::Up | Self::Unreachable | Self::Silent)
    }
}

impl Serialize for State {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The role of a member of the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display, Serialize, JsonSchema)]
#[strum(serialize_all = "lowercase")]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Leader,
    Voter,
    Learner,
}

impl Role {
    pub fn votes(self) -> bool {
        self != Self::Learner
    }
}
