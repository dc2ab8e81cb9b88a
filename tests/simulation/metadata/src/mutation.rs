//! Planted bugs, which show what kinds of bugs the simulation finds. The numbers continue those
//! of the simulation of volumes.

use torus_simulation::PlantedBug;

use crate::swarm::Swarm;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// M10: a vote is acknowledged before it is on disk.
    UnsyncedVote,
    /// M11: reads return the local state of a member.
    StaleRead,
    /// M14: the fencing token of a lock is the leader's term.
    TermAsEpoch,
    /// M15: a duplicate command is applied again.
    AppliedTwice,
    /// M24: a leader with a full disk keeps leading.
    FullLeader,
    /// M25: members do not pass calls on to the leader.
    NoRelay,
    /// M22: after a removal, one of two voters loses its vote.
    OddVoters,
    /// M28: votes are given without regard to machines and zones.
    VotesByPeer,
    /// M50: only a member that knows that it leads checks the feature level of a command.
    LevelUnchecked,
    /// M51: a leader does not compare its log with those of its followers.
    ForksIgnored,
}

impl PlantedBug for Mutation {
    const ALL: &[Self] = &[
        Self::UnsyncedVote,
        Self::StaleRead,
        Self::TermAsEpoch,
        Self::AppliedTwice,
        Self::FullLeader,
        Self::NoRelay,
        Self::OddVoters,
        Self::VotesByPeer,
        Self::LevelUnchecked,
        Self::ForksIgnored,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::UnsyncedVote => "M10",
            Self::StaleRead => "M11",
            Self::TermAsEpoch => "M14",
            Self::AppliedTwice => "M15",
            Self::FullLeader => "M24",
            Self::NoRelay => "M25",
            Self::OddVoters => "M22",
            Self::VotesByPeer => "M28",
            Self::LevelUnchecked => "M50",
            Self::ForksIgnored => "M51",
        }
    }

    fn is_available(self) -> bool {
        self == Self::UnsyncedVote || cfg!(feature = "planted")
    }

    fn can_show_in(self, seed: u64) -> bool {
        match self {
            Self::LevelUnchecked => Swarm::draw(seed).upgrades_from.is_some(),
            Self::ForksIgnored => Swarm::draw(seed).rolls_back,
            _ => true,
        }
    }
}

impl Mutation {
    /// Activates the bug in the members, unless it is simulated elsewhere.
    pub(crate) fn plant(self) {
        #[cfg(feature = "planted")]
        {
            use torus_metadata::InjectedBug;
            torus_metadata::plant(match self {
                // The simulated disk does this.
                Self::UnsyncedVote => return,
                Self::StaleRead => InjectedBug::StaleRead,
                Self::TermAsEpoch => InjectedBug::TermAsEpoch,
                Self::AppliedTwice => InjectedBug::AppliedTwice,
                Self::FullLeader => InjectedBug::FullLeader,
                Self::NoRelay => InjectedBug::NoRelay,
                Self::OddVoters => InjectedBug::OddVoters,
                Self::VotesByPeer => InjectedBug::VotesByPeer,
                Self::LevelUnchecked => InjectedBug::LevelUnchecked,
                Self::ForksIgnored => InjectedBug::ForksIgnored,
            });
        }
    }
}
