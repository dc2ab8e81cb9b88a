//! Objections to stopping daemons: for `ok-to-stop`, and for the maintenance of a host, which announces a stop.
//!
//! A single host, or the home of a single copy, can never stop without an outage. Waiting does not help there, so these
//! objections are only warnings for a maintenance. All others hold unless it is forced.

use std::collections::BTreeSet;

use torus_blockstore::{PeerId, VolumeId};
use torus_health::{Cause, ClusterState, VolumeChecker, judge};
use torus_metadata::{Effect, Force, NodeId, Objection, Volume};

use super::evidence::Evidence;
use super::{uncounted, unsafe_change};
use crate::Failure;
use crate::metadata::{Daemon, Metadata, ids};
use crate::peers::last_copies::{self, at_risk};
use crate::status::causes::demand;
use crate::status::group::Member;
use crate::status::hosts::Hosts;
use crate::status::state::State;
use crate::text::count;

/// Why daemons must not stop.
#[derive(Debug)]
pub(super) struct Obstacle {
    pub(super) reason: String,
    /// Whether it would also exist if all other daemons were well.
    is_permanent: bool,
    volumes: Vec<VolumeId>,
}

pub(super) async fn objections(
    checker: &impl Fn() -> VolumeChecker,
    evidence: &Evidence,
    effect: &Effect,
) -> Vec<Objection> {
    let stopping = stopping(evidence, effect);
    if stopping.is_empty() {
        return Vec::new();
    }
    let mut obstacles = too_few(evidence, &stopping);
    if obstacles.is_empty() {
        obstacles.extend(cut_apart(evidence, &stopping));
    }
    let mut objections = Vec::new();
    match unreadable(checker(), evidence, &stopping).await {
        Ok(found) => obstacles.extend(found),
        Err(failure) => objections.push(uncounted(evidence, &failure, Force::LoseCopies)),
    }
    let remedy = evidence.remedy(|daemon| stopping.contains(daemon));
    let remedy = remedy.unwrap_or_else(|| "first wait until the cluster is healthy".to_owned());
    let objection = |Obstacle { reason, is_permanent, volumes }| match is_permanent {
        true => {
            unsafe_change(reason, "add a host or a copy to avoid that", Some(Force::No), volumes)
        }
        false => unsafe_change(reason, &remedy, Some(Force::LoseCopies), volumes),
    };
    obstacles.into_iter().map(objection).chain(objections).collect()
}

/// Objects to taking a peer that volumes need out of the Raft group alone. It could not open its store again.
pub(super) async fn stranding(
    checker: &impl Fn() -> VolumeChecker,
    evidence: &Evidence,
    effect: &Effect,
) -> Vec<Objection> {
    let metadata = &evidence.store.metadata;
    let is_in_use = |peer: PeerId| match evidence.statuses.get(&peer) {
        Some(Ok(status)) => metadata.is_in_ring(peer) || status.used_blocks > 0,
        _ => false,
    };
    let mut stranded = metadata.daemons();
    stranded.retain(|daemon| {
        daemon.id.is_some_and(|id| effect.leaving.contains(&NodeId(id)))
            && daemon.peer().is_some_and(|it| is_in_use(it) && !effect.forgotten.contains(&it))
    });
    if stranded.is_empty() {
        return Vec::new();
    }
    let obstacles = match unreadable(checker(), evidence, &stranded).await {
        Ok(found) => found.into_iter().chain(too_few_peers(evidence, &stranded)),
        Err(failure) => {
            return vec![Objection {
                overruled_by: None,
                ..uncounted(evidence, &failure, Force::No)
            }];
        }
    };
    let objection = |Obstacle { reason, volumes, .. }| {
        let reason = format!("a disk stops working without the metadata, and {reason}");
        unsafe_change(reason, "use 'torusctl peer remove', which moves its blocks", None, volumes)
    };
    obstacles.map(objection).collect()
}

/// A maintenance changes nothing for daemons that are down or announced already.
pub(super) fn stopping(evidence: &Evidence, effect: &Effect) -> Vec<Daemon> {
    let hosts = Hosts::of(&evidence.store.metadata);
    let announced: BTreeSet<_> = effect.announced.iter().flat_map(|it| hosts.machine(it)).collect();
    let rows = evidence.store.peers.peers.iter().filter(|row| {
        let daemon = &row.daemon;
        let is_named = daemon.address.as_ref().is_some_and(|it| effect.stopping.contains(it));
        // One whose store has failed, or is being opened, still votes.
        let votes = |member: &Member| Some(member.id) == daemon.id && member.state == State::Up;
        let is_newly_announced = daemon.host().is_some_and(|host| announced.contains(host))
            && (row.state != State::Down || evidence.group.members.iter().any(votes))
            && !evidence.is_announced(daemon);
        is_named || is_newly_announced
    });
    rows.map(|row| row.daemon.clone()).collect()
}

/// The obstacles that follow from the number of voters, peers and hosts that would be left.
pub(super) fn too_few(evidence: &Evidence, stopping: &[Daemon]) -> Vec<Obstacle> {
    let mut obstacles = too_few_voters(evidence, stopping);
    obstacles.extend(too_few_peers(evidence, stopping));
    obstacles
}

fn too_few_peers(evidence: &Evidence, stopping: &[Daemon]) -> Vec<Obstacle> {
    let mut obstacles: Vec<Obstacle> = Vec::new();
    let new = Metadata::new_volume();
    let volumes = || evidence.store.metadata.volumes.iter().chain([&new]);
    let now = evidence.store.situation();
    let stopping: BTreeSet<_> = ids(stopping).into_iter().collect();
    let then = now.without(&(&stopping | &evidence.unreliable()));
    let verdicts = judge(&now, volumes()).into_iter().zip(judge(&then, volumes()));
    let ideal = judge(&at_best(&now).without(&stopping), volumes());
    for ((volume, (before, after)), ideal) in volumes().zip(verdicts).zip(ideal) {
        let is_bound = volume.layout(&now.ring).only_host().is_some();
        // Peers of other classes and homes may stop, however this volume is.
        let is_affected = !stopping.is_disjoint(&after.awaited);
        let reason = after.causes.iter().find_map(|cause| match cause {
            Cause::TooFewUp { .. } if is_bound => (is_affected && !before.causes.contains(cause))
                .then(|| format!("volume {} has only one copy, on its home", volume.name)),
            Cause::TooFewUp { class, found, needed } if class.is_none() || is_affected => {
                let (needed, left) = demand(class.as_ref(), *found, *needed);
                Some(format!("volumes need {needed}, and {left} would be left"))
            }
            Cause::NoSpace if !before.causes.contains(cause) => {
                Some("the other disks are too full for writes".to_owned())
            }
            _ => None,
        });
        let Some(reason) = reason else { continue };
        let is_permanent = ideal.causes.iter().any(|it| matches!(it, Cause::TooFewUp { .. }));
        match obstacles.iter_mut().find(|known| known.reason == reason) {
            Some(known) => known.is_permanent &= is_permanent,
            None => {
                let volumes = Vec::from_iter(is_bound.then_some(volume.id));
                obstacles.push(Obstacle { reason, is_permanent, volumes });
            }
        }
    }
    obstacles
}

/// The cluster if all its members were up.
fn at_best(state: &ClusterState) -> ClusterState {
    let mut state = state.clone();
    state.ring.members.iter_mut().for_each(|member| member.is_away = false);
    state.up = state.ring.present().into_iter().collect();
    state
}

fn too_few_voters(evidence: &Evidence, stopping: &[Daemon]) -> Vec<Obstacle> {
    let group = &evidence.group;
    let mut obstacles = Vec::new();
    if group.joint {
        let reason = "the voters are changing, and the former ones are still needed".to_owned();
        obstacles.push(Obstacle { reason, is_permanent: false, volumes: Vec::new() });
    }
    let stops = |id: u64| stopping.iter().any(|daemon| daemon.id == Some(id));
    let others = || group.members.iter().filter(|member| member.role.votes() && !stops(member.id));
    let left = others().filter(|member| evidence.is_reliable(member)).count();
    let (_, _, needed) = group.votes();
    if left < needed {
        let is_any_full = group.members.iter().any(|it| it.role.votes() && it.is_exhausted);
        let with_room = if is_any_full { " with free space" } else { "" };
        let voters = count(needed, "running voter");
        let reason = format!("the metadata needs {voters}{with_room}, and {left} would be left");
        let is_permanent = others().count() < needed;
        obstacles.push(Obstacle { reason, is_permanent, volumes: Vec::new() });
    }
    obstacles
}

/// Two hosts that cannot reach each other work together only through a third. Without that, one of them must be
/// dispensable.
pub(super) fn cut_apart(evidence: &Evidence, stopping: &[Daemon]) -> Option<Obstacle> {
    let is_needed = |host: &String| {
        let daemons = evidence.store.metadata.daemons().into_iter();
        let own = daemons.filter(|daemon| daemon.host() == Some(host));
        !too_few(evidence, &Vec::from_iter(own.chain(stopping.to_vec()))).is_empty()
    };
    let [one, other] = evidence.store.cuts().into_iter().find(|it| it.iter().all(is_needed))?;
    let reason =
        format!("hosts {one} and {other} would both be needed, and cannot reach each other");
    Some(Obstacle { reason, is_permanent: false, volumes: Vec::new() })
}

/// The volumes that could not be read. Those with a single copy, and their clones, are an obstacle of their own.
async fn unreadable(
    checker: VolumeChecker,
    evidence: &Evidence,
    stopping: &[Daemon],
) -> Result<Vec<Obstacle>, Failure> {
    let metadata = &evidence.store.metadata;
    let stopping: BTreeSet<PeerId> = ids(stopping).into_iter().collect();
    let unreliable = evidence.unreliable();
    let now = evidence.store.situation();
    let ideal = at_best(&now).without(&stopping);
    let volume = |id| metadata.volumes.iter().find(|volume| volume.id == id);
    // A single copy whose home is down cannot be looked at, and is unavailable in any case.
    let has_no_home_up = |volume: &Volume| {
        let layout = volume.layout(&now.ring);
        let stops = |peer: &PeerId| now.up.contains(peer) && stopping.contains(peer);
        let is_down = |peer: &PeerId| !now.up.contains(peer) || unreliable.contains(peer);
        let home = now.ring.present_in(&layout);
        layout.only_host().is_some() && home.iter().all(is_down) && !home.iter().any(stops)
    };
    let mut found = at_risk(checker, &evidence.store, &(&stopping | &unreliable)).await?;
    found.retain(|it| !it.is_trashed && !volume(it.volume).is_some_and(has_no_home_up));
    let (permanent, passing): (Vec<_>, Vec<_>) = found.into_iter().partition(|it| {
        let own = volume(it.volume).into_iter();
        let mut owners = own.flat_map(|it| metadata.ancestors(it).chain([it]));
        owners.any(|it| it.copies(&now.ring) == 1) || ideal.up.is_empty()
    });
    let pieces = if metadata.codings().is_empty() { "" } else { " or a needed piece" };
    let groups = [(passing, false), (permanent, true)].into_iter();
    let obstacles = groups.filter(|(found, _)| !found.is_empty()).map(|(found, is_permanent)| {
        let names = last_copies::list(&found);
        let reason = format!("only these disks have a copy{pieces} of blocks of volume {names}");
        Obstacle { reason, is_permanent, volumes: found.iter().map(|it| it.volume).collect() }
    });
    Ok(obstacles.collect())
}
