//! What the admission check is asked about a change.
//!
//! The state machine cannot know which peers answer or which blocks they have. So the leader decides before it proposes a
//! change, and none of these types gets into the log.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use torus_blockstore::PeerId;

use super::{Command, Force, NodeId, Peer, Ring, Volume};

impl Force {
    /// Programs up to version 0.3.0 send the same commands with and without `--force`, after checks of their own. So their
    /// removals get the highest level that the user could have asked for.
    pub fn of_older_program(command: &Command, is_admin: bool) -> Self {
        let removes = matches!(
            command,
            Command::SetRing(_) | Command::RemovePeer(_) | Command::GiveUpPeer(_)
        );
        Self::of(removes, is_admin)
    }
}

/// How the cluster would differ after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Effect {
    #[n(0)]
    pub ring: Option<Ring>,
    /// The volumes that get other settings, with these.
    #[n(1)]
    pub volumes: Vec<Volume>,
    /// A member of the new ring whose daemon is yet to be started.
    #[n(2)]
    pub successor: Option<Peer>,
    /// The peers whose registrations are deleted.
    #[n(3)]
    pub forgotten: Vec<PeerId>,
    /// The members that leave the Raft group.
    #[n(4)]
    pub leaving: Vec<NodeId>,
    /// The new voters. Only the leader can choose them.
    #[n(5)]
    pub voters: Option<BTreeSet<NodeId>>,
    /// The hosts whose maintenance begins.
    #[n(6)]
    pub announced: Vec<String>,
    /// The addresses of the daemons that are stopped.
    #[n(7)]
    pub stopping: Vec<String>,
}

impl Effect {
    /// Whether it only stops daemons, which needs no rights in the cluster.
    pub fn only_stops(&self) -> bool {
        *self == Self { stopping: self.stopping.clone(), ..Self::default() }
    }
}

/// A change that is checked, but not made.
#[derive(Clone, Debug, Encode, Decode)]
pub enum DryRun {
    #[n(0)]
    Command(#[n(0)] Command),
    /// For an operation of several steps, or one outside of the metadata.
    #[n(1)]
    Effect(#[n(0)] Effect),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn older_programs_may_force_only_removals_and_only_admins_lose_data() {
        let ring = Command::SetRing(fixtures::ring(2, &[1]));
        let maintenance = Command::SetMaintenance { host: "a".to_owned(), until_ms: Some(1) };
        assert_eq!(Force::of_older_program(&ring, true), Force::LoseData);
        assert_eq!(Force::of_older_program(&ring, false), Force::LoseCopies);
        assert_eq!(Force::of_older_program(&maintenance, true), Force::No);
    }
}
