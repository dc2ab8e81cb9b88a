//! Which volumes a change of the ring or of their settings would stop. Pure.

use std::collections::BTreeSet;

use torus_blockstore::PeerId;
use torus_metadata_core::{Volume, VolumeState};

use crate::cluster_state::ClusterState;
use crate::verdict::{Cause, VolumeHealth, judge};

/// A cluster and some of its volumes, before or after a change.
#[derive(Clone, Copy)]
pub struct Outlook<'a> {
    pub state: &'a ClusterState,
    pub volumes: &'a [&'a Volume],
}

/// A volume that a change would stop.
#[derive(Debug, PartialEq, Eq)]
pub struct Outage<'a> {
    pub volume: &'a Volume,
    pub cause: Cause,
    /// Whether that happens only once the unreliable peers are down too.
    pub is_latent: bool,
}

impl ClusterState {
    /// The same cluster if these peers were down too.
    #[must_use]
    pub fn without(&self, peers: &BTreeSet<PeerId>) -> Self {
        let mut state = self.clone();
        state.up.retain(|peer| !peers.contains(peer));
        state
    }

    /// For each volume, whether its last census shows that its data would still survive the loss of a host if these peers
    /// were down. Then a new census is not needed. The host to spare covers what has changed since.
    pub fn is_safe_without(&self, peers: &BTreeSet<PeerId>, volumes: &[&Volume]) -> Vec<bool> {
        let is_safe = |verdict: VolumeHealth| {
            let is_sound = |cause: &Cause| cause.state() == VolumeState::Degraded;
            verdict.causes.iter().all(is_sound) && verdict.margin.is_some_and(|it| it.hosts > 0)
        };
        judge(&self.without(peers), volumes.iter().copied()).into_iter().map(is_safe).collect()
    }
}

/// The volumes that work less well `after` a change than `before`: with the peers that are up, or without those of them
/// that are `unreliable`. Both outlooks have the same volumes in the same order.
pub fn outages<'a>(
    before: Outlook<'_>,
    after: Outlook<'a>,
    unreliable: &BTreeSet<PeerId>,
) -> Vec<Outage<'a>> {
    assert_eq!(before.volumes.len(), after.volumes.len(), "the outlooks have other volumes");
    let obstacles = |outlook: Outlook<'_>, down: &BTreeSet<PeerId>| -> Vec<_> {
        let verdicts = judge(&outlook.state.without(down), outlook.volumes.iter().copied());
        verdicts.into_iter().map(obstacle_to_writes).collect()
    };
    let [now, then] = [&BTreeSet::new(), unreliable]
        .map(|down| obstacles(before, down).into_iter().zip(obstacles(after, down)));
    let outage = |(at, (now, then)): (usize, (Pair, Pair))| {
        let volume = after.volumes[at];
        let works = now.0.is_none();
        if let Some(cause) = worsening(now) {
            return Some(Outage { volume, cause, is_latent: false });
        }
        let former_copies = before.volumes[at].copies(&before.state.ring);
        let is_stranded = works && may_strand(after.state, volume, former_copies, unreliable);
        let cause = worsening(then).or(is_stranded.then_some(Cause::PastMargin))?;
        Some(Outage { volume, cause, is_latent: true })
    };
    now.zip(then).enumerate().filter_map(outage).collect()
}

/// What stops writes before and after a change.
type Pair = (Option<Cause>, Option<Cause>);

/// Stored blocks stay where they are until they have their new places, so a change stops only writes at once.
fn obstacle_to_writes(verdict: VolumeHealth) -> Option<Cause> {
    verdict.causes.into_iter().find(|it| matches!(it, Cause::TooFewUp { .. } | Cause::NoSpace))
}

fn worsening((before, after): Pair) -> Option<Cause> {
    after.filter(|after| Some(after.state()) > before.as_ref().map(Cause::state))
}

/// Whether fewer copies could leave all copies of a block on unreliable hosts. Copies are dropped only for others that
/// answer, so the peers that are down do not count.
fn may_strand(
    state: &ClusterState,
    volume: &Volume,
    former_copies: u32,
    unreliable: &BTreeSet<PeerId>,
) -> bool {
    let copies = volume.copies(&state.ring);
    let holders = state.members_for(volume).into_iter();
    let doubted = || holders.filter(|peer| unreliable.contains(peer) && state.up.contains(peer));
    copies < former_copies && state.machines.group(doubted()).len() >= copies as usize
}
