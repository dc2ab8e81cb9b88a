//! The members of a Raft group. They are here because `raft` and `metadata/core` both need them, and neither uses the other.

/// One member of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: u64,
    pub address: String,
    pub role: Role,
    /// On the leader: index up to which this member's log is known to match the leader's.
    pub matched: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Voter,
    /// Receives the log but does not vote.
    Learner,
}
