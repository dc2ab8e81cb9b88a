//! Which member of which group a node is.

/// The identity of a node. It never changes during the life of its data directory.
///
/// A node ID is never reused. A wiped node that came back under its old ID could vote twice in one
/// term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The application's ID for the replicated state. It stays the same when another group
    /// continues with the state.
    pub cluster: [u8; 16],
    /// The Raft group. The first group has the cluster's ID; a group that was [created from an old
    /// state](crate::RaftNode::create_from_state) has a random one. Members of different groups
    /// reject each other's messages.
    pub group: [u8; 16],
    /// The member, at least 1.
    pub node: u64,
}

impl Identity {
    /// A node of a cluster's first group.
    pub fn first(cluster: [u8; 16], node: u64) -> Self {
        Self { cluster, group: cluster, node }
    }
}
