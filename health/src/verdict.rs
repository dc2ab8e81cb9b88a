//! Decides the states of volumes. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use torus_blockstore::{DiskClass, PeerId, Spread};
use torus_metadata_core::{Census, Feed, Gap, Margin, Presence, Volume, VolumeState};

use crate::cluster_state::{Capacities, Capacity, ClusterState, Shortage};
use crate::exposure::is_exposed;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeHealth {
    /// Why the volume is not healthy, worst cause first. Empty for a healthy volume.
    pub causes: Vec<Cause>,
    /// When the state began. `None` until a peer has confirmed it.
    pub since_ms: Option<u64>,
    /// The peers whose return would help.
    pub awaited: BTreeSet<PeerId>,
    /// How many failures the volume's data survives. `None` without a census.
    pub margin: Option<Margin>,
    /// How many more arbitrary hosts may fail while the volume can still be opened and written.
    pub spare_hosts: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// See [`Volume::loss`].
    Loss,
    /// The metadata has no majority.
    NoMajority,
    /// Too few peers or hosts are up to accept writes.
    TooFewUp {
        class: Option<DiskClass>,
        found: Spread,
        needed: Spread,
    },
    Gap(Gap),
    /// The peers that are up cannot prove that they have the whole log. Listed before [`Gap::LastWrites`].
    EndInDoubt,
    /// More peers have failed since the census than the lowest margin of the blocks allows.
    PastMargin,
    /// The client's requests get no answers, and no other cause explains it.
    Stalled,
    /// The restore or import of the volume is failing, and reads of the missing data wait for it.
    FillFails,
    NoSpace,
    /// Some blocks have only damaged copies, although their needed pages can all be read.
    Unsound,
    Shortage(Shortage),
    /// The end of the log has fewer copies than the peers could store.
    Exposed,
    /// The restore or import of the volume has not built the map yet.
    Preparing,
    /// The volume is being cloned from a history, or rewound.
    Replaying,
    /// No census was taken since the peers last changed.
    Uncounted,
    /// No majority has confirmed the metadata.
    Stale,
    /// The volume needs peers that have just been started, and are opening their stores.
    Starting,
}

/// The verdict on each of these volumes.
pub fn judge<'a>(
    situation: &ClusterState,
    volumes: impl IntoIterator<Item = &'a Volume>,
) -> Vec<VolumeHealth> {
    let volumes = Vec::from_iter(volumes);
    let mut verdicts = judge_as_it_is(situation, &volumes);
    if situation.starting.is_empty() {
        return verdicts;
    }
    // An outage that ends as soon as these peers are up needs nobody.
    let started = ClusterState { up: &situation.up | &situation.starting, ..situation.clone() };
    let is_outage = |cause: &Cause| cause.state() == VolumeState::Unavailable;
    for (now, then) in verdicts.iter_mut().zip(judge_as_it_is(&started, &volumes)) {
        if now.causes.iter().any(is_outage) && !then.causes.iter().any(is_outage) {
            now.causes.retain(|cause| cause.state().is_critical() && !is_outage(cause));
            now.causes.push(Cause::Starting);
            now.since_ms = None;
        }
    }
    verdicts
}

fn judge_as_it_is(situation: &ClusterState, volumes: &[&Volume]) -> Vec<VolumeHealth> {
    let mut capacities = Capacities::default();
    let of_volume = |volume: &Volume| {
        let mut verdict = VolumeHealth::default();
        let capacity = capacities.of(situation, volume);
        verdict.add(volume.loss().is_some_and(|loss| !loss.is_acknowledged), Cause::Loss);
        verdict.add(situation.spare_votes.is_none(), Cause::NoMajority);
        verdict.add(situation.is_stale, Cause::Stale);
        let fill_fails = volume.feed.is_some() && situation.failing_fills.contains(&volume.id);
        verdict.add(fill_fails, Cause::FillFails);
        verdict.add_writes(volume, capacity);
        verdict.add_data(situation, volume, capacity);
        verdict.add(!capacity.missed.is_empty(), Cause::Gap(Gap::Copies));
        verdict.add(is_exposed(situation, volume), Cause::Exposed);
        let is_stalled = volume.lock.as_ref().is_some_and(|lock| lock.is_stalled == Some(true));
        verdict.add(is_stalled && !verdict.state().is_critical(), Cause::Stalled);
        verdict.causes.sort_by_key(|cause| Reverse(cause.state()));
        if !verdict.causes.iter().any(Cause::stops_work) {
            verdict.spare_hosts = capacity.spare_hosts.min(situation.spare_votes.unwrap_or(0));
        }
        if situation.is_stale {
            verdict.causes.retain(|cause| cause.state() != VolumeState::Degraded);
            verdict.margin = None;
        }
        if verdict.causes.contains(&Cause::Exposed) {
            verdict.margin = Some(Margin::default());
        }
        let since = volume.findings.as_ref().and_then(|findings| findings.since);
        verdict.since_ms = since.filter(|(state, _)| *state == verdict.state()).map(|(_, ms)| ms);
        verdict
    };
    volumes.iter().copied().map(of_volume).collect()
}

impl VolumeHealth {
    pub fn state(&self) -> VolumeState {
        self.causes.iter().map(Cause::state).max().unwrap_or(VolumeState::Healthy)
    }

    /// How many more hosts may fail while the volume can be opened, read and written. `None` if unknown.
    pub fn may_fail(&self) -> Option<usize> {
        self.margin.map(|margin| margin.hosts.min(self.spare_hosts))
    }

    fn add(&mut self, holds: bool, cause: Cause) {
        if holds && !self.causes.contains(&cause) {
            self.causes.push(cause);
        }
    }

    fn add_writes(&mut self, volume: &Volume, capacity: &Capacity) {
        let Capacity { found, needed, .. } = *capacity;
        let are_too_few = found.hosts < needed.hosts || found.copies < needed.copies;
        self.add(
            are_too_few,
            Cause::TooFewUp { class: volume.classes.class.clone(), found, needed },
        );
        self.add(capacity.is_full && !are_too_few, Cause::NoSpace);
        self.causes.extend(capacity.shortages.iter().cloned().map(Cause::Shortage));
        self.awaited.extend(&capacity.missed);
    }

    fn add_data(&mut self, situation: &ClusterState, volume: &Volume, capacity: &Capacity) {
        self.add(volume.feed == Some(Feed::Preparing), Cause::Preparing);
        self.add(volume.replay().is_some(), Cause::Replaying);
        let has_data = volume.head.is_some();
        let Some(census) = volume.census() else { return self.add(has_data, Cause::Uncounted) };
        let is_down =
            |peer: &PeerId| !situation.up.contains(peer) && situation.peer(*peer).is_some();
        // Any of these peers may have lost copies since the census.
        let holders = capacity.members.union(&census.strays).copied();
        let holders = holders.filter(|peer| has_data && !census.silent.contains(peer));
        let unsure: Vec<_> =
            holders.filter(|peer| !is_unchanged(situation, census, *peer)).collect();
        let failed: Vec<_> = unsure.iter().copied().filter(is_down).collect();
        let is_current = census.ring == situation.ring.version
            && unsure == failed
            && census.silent.iter().all(is_down);
        self.add(has_data && !is_current, Cause::Uncounted);

        let awaited: Vec<_> = census.awaited.iter().copied().filter(is_down).collect();
        let gap = census.gap.filter(|_| is_current || !awaited.is_empty());
        self.add(gap == Some(Gap::LastWrites) && volume.is_end_in_doubt(), Cause::EndInDoubt);
        self.causes.extend(gap.map(Cause::Gap));
        let is_known_out = self.causes.iter().any(|it| it.state() == VolumeState::Unavailable);
        self.add(
            !is_known_out && situation.machines.without(census.margin, &failed).is_none(),
            Cause::PastMargin,
        );
        self.add(!census.remains.is_empty() && volume.loss().is_none(), Cause::Unsound);
        self.add(census.is_log_exposed && !volume.windows.is_empty(), Cause::Exposed);
        self.add(!failed.is_empty(), Cause::Gap(Gap::Copies));
        self.awaited.extend(awaited.into_iter().chain(failed));
        // A change of the ring may have removed copies.
        let margin = situation
            .machines
            .without(census.margin, &unsure)
            .filter(|_| census.remains.is_empty())
            .unwrap_or_default();
        self.margin = (census.ring == situation.ring.version).then_some(margin);
    }
}

/// Whether a peer has been up since before the census. The ID of a session is the revision of its start.
pub(crate) fn is_unchanged(situation: &ClusterState, census: &Census, peer: PeerId) -> bool {
    let presence = situation.peer(peer).map(|peer| peer.presence);
    situation.is_reliable(peer)
        && !matches!(presence, Some(Presence::Present(it)) if it.0 > census.revision.0)
}

impl Cause {
    pub fn state(&self) -> VolumeState {
        match self {
            Self::Loss => VolumeState::Damaged,
            Self::NoMajority
            | Self::TooFewUp { .. }
            | Self::EndInDoubt
            | Self::PastMargin
            | Self::Stalled
            | Self::FillFails => VolumeState::Unavailable,
            Self::Gap(gap) if gap.is_outage() => VolumeState::Unavailable,
            Self::NoSpace => VolumeState::Full,
            Self::Gap(_) | Self::Unsound | Self::Shortage(_) | Self::Exposed => {
                VolumeState::Degraded
            }
            Self::Preparing | Self::Replaying | Self::Uncounted | Self::Stale | Self::Starting => {
                VolumeState::Unknown
            }
        }
    }

    /// Whether this cause makes requests wait or fail even if they touch no lost data.
    pub fn stops_work(&self) -> bool {
        matches!(self.state(), VolumeState::Full | VolumeState::Unavailable)
            || *self == Self::Starting
    }
}

#[cfg(test)]
pub(crate) mod tests;
