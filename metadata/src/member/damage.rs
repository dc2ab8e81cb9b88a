//! A member whose folder is damaged. It joins its cluster again, as a new member: that one has given no vote and has
//! confirmed no entry, so it can forget none.
//!
//! The folder stays as it is until a majority has accepted the new member. Without a majority it may be the best that is
//! left, for `torusctl recover`.

use torus_base::chain;
use torus_raft::RaftNode;

use super::core::Core;
use super::incident;
use crate::model::Incident;

/// Why the folder counts as damaged.
pub(super) struct Damage {
    why: String,
}

impl Damage {
    /// Returns the `error` of a start again unless it is damage, and there are members to ask. They become the
    /// [targets](Core::targets) of `core`.
    pub(super) fn of(core: &Core, error: torus_raft::Error) -> Result<Self, torus_raft::Error> {
        if !error.is_damage() {
            return Err(error);
        }
        let members = RaftNode::former_members(&core.options.dir)?;
        core.former_members.get_or_init(|| members);
        if core.targets().is_empty() {
            return Err(error);
        }
        let damage = Self { why: chain(&error) };
        damage.explain();
        Ok(damage)
    }

    /// Logs what the daemon waits for.
    pub(super) fn explain(&self) {
        tracing::warn!(
            "the metadata of this daemon is damaged: {}; it gets it again as soon as a majority of the voters \
             runs without it; if they are lost, run 'torusctl recover' on the peer with the best metadata",
            self.why
        );
    }

    /// Makes room for the new member, which the cluster has accepted.
    pub(super) fn set_aside(self, core: &Core) -> Result<Incident, torus_raft::Error> {
        let kept = RaftNode::set_aside(&core.raft_options())?;
        let message = format!(
            "the peer at {} has replaced its damaged metadata by that of the others: {}; check its disk; {} has \
             what was left, and can be deleted",
            core.options.address,
            self.why,
            kept.display()
        );
        Ok(incident::note(core, "metadata-damaged", message))
    }
}
