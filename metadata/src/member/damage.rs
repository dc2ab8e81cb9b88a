//! A member whose folder is damaged. It joins its cluster again, as a new member: that one has given no vote and has
//! confirmed no entry, so it can forget none.
//!
//! The folder stays as it is until a majority has accepted the new member. Without a majority it may be the best that is
//! left, for `torusctl recover`.

use futures::future::join_all;
use torus_base::chain;
use torus_raft::{RaftNode, Roster};

use super::core::Core;
use super::{StartError, incident};
use crate::client::admin::AdminClient;
use crate::model::Incident;

/// What is known of a damaged folder.
pub(super) struct Damage {
    why: String,
    roster: Option<Roster>,
}

/// Why there is nobody to ask.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unwelcome {
    #[error("no member of its cluster answers")]
    NoAnswer,
    #[error(
        "the cluster no longer lists this peer: after a recovery, restart it with --join; if it was removed, stop it"
    )]
    Removed,
}

impl Damage {
    /// Returns the `error` of a start again unless it is damage, and there are members to ask. They become the
    /// [targets](Core::targets) of `core`.
    pub(super) fn of(core: &Core, error: torus_raft::Error) -> Result<Self, StartError> {
        let options = &core.options;
        let failed = |source| StartError::Raft { dir: options.dir.clone(), source };
        if !error.is_damage() {
            return Err(failed(error));
        }
        let roster = RaftNode::roster(&options.dir).map_err(failed)?;
        // It may be a copy, which must not take the place of the original.
        if let Some(Roster { own, .. }) = &roster
            && *own != options.address
            && !options.has_moved
        {
            return Err(StartError::Address { known: own.clone(), given: options.address.clone() });
        }
        core.former_members
            .get_or_init(|| roster.iter().flat_map(|it| it.others.clone()).collect());
        if core.targets().is_empty() {
            return Err(failed(error));
        }
        let damage = Self { why: chain(&error), roster };
        damage.explain();
        Ok(damage)
    }

    /// Logs what the daemon waits for.
    pub(super) fn explain(&self) {
        tracing::warn!(
            "the metadata of this daemon is damaged: {}; it gets it again as soon as a majority of the voters \
             runs without it; if they are lost, run 'torusctl recover' on the peer with the highest revision, and \
             restart the others with --join",
            self.why
        );
    }

    /// Those of `targets` that may be asked. An address that only the roster names may be another cluster's by now, or the
    /// cluster may have removed this daemon.
    pub(super) async fn trusted(
        &self,
        core: &Core,
        targets: &[String],
    ) -> Result<Vec<String>, Unwelcome> {
        let check = async |target: &String| {
            let Some(roster) = self.roster.as_ref().filter(|it| it.others.contains(target)) else {
                return Ok(target.clone());
            };
            let found = AdminClient::probe(&core.tuning.dial, target).await.and_then(Result::ok);
            let found = found.filter(|it| *it.cluster.as_bytes() == roster.cluster);
            let members = found.ok_or(Unwelcome::NoAnswer)?.members;
            let addresses = [&roster.own, &core.options.address];
            let is_expected = !core.options.join.is_empty()
                || members.iter().any(|member| addresses.contains(&&member.address));
            is_expected.then(|| target.clone()).ok_or(Unwelcome::Removed)
        };
        let checks: Vec<_> = targets.iter().map(check).collect();
        let answers = join_all(checks).await;
        let is_removed = answers.contains(&Err(Unwelcome::Removed));
        let trusted: Vec<_> = answers.into_iter().flatten().collect();
        match (trusted.is_empty(), is_removed) {
            (false, _) => Ok(trusted),
            (true, false) => Err(Unwelcome::NoAnswer),
            (true, true) => Err(Unwelcome::Removed),
        }
    }

    /// Makes room for the new member, which the cluster has accepted.
    pub(super) fn set_aside(self, core: &Core) -> Result<Incident, torus_raft::Error> {
        let kept = RaftNode::set_aside(&core.raft_options())?;
        let message = format!(
            "the daemon at {} has replaced its damaged metadata by that of the others: {}; check its disk; {} has \
             what was left, and can be deleted",
            core.options.address,
            self.why,
            kept.display()
        );
        Ok(incident::note(core, "metadata-damaged", message))
    }
}
