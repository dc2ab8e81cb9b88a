//! Decides whether a volume can do without a new census when peers stop and return. Pure.
//!
//! A census shows that each needed block exists. If it has a host to spare apart from the peers that have changed since, each
//! block still has a copy on another peer, whose rebalancer counts it. So once no rebalancer finds a copy missing, the volume has
//! all of its copies again, and only the end of its log needs another look.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::PeerId;
use torus_distributor::{Redundancy, Status};
use torus_metadata_core::{Census, Revision, Volume, Window};

use crate::cluster_state::ClusterState;
use crate::verdict::is_unchanged;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortcut {
    /// The peers that have changed are down. Readers subtract them from the margin of the recorded census.
    Keep,
    /// A peer has just stopped answering, or the rebalancers are not done with one that has returned.
    Wait,
    Renew,
}

/// `statuses` are those of the peers that answer. None of them may have damaged copies of the volume.
pub(super) fn shortcut(
    situation: &ClusterState,
    statuses: &BTreeMap<PeerId, Status>,
    volume: &Volume,
) -> Option<Shortcut> {
    let census = volume.census().filter(|census| is_flawless(census) && volume.loss().is_none())?;
    let has_changed = |peer: &PeerId| match statuses.contains_key(peer) {
        true => census.silent.contains(peer) || !is_unchanged(situation, census, *peer),
        false => !census.silent.contains(peer),
    };
    let changed: BTreeSet<_> = situation.peers.iter().map(|it| it.id).filter(has_changed).collect();
    // The recorded margin is too high for writes that have left out another peer, and may be for those of another ring.
    let is_usual = |window: &Window| {
        let is_accounted_for = |peer| changed.contains(peer) || census.silent.contains(peer);
        window.ring == situation.ring.version && window.excluded.iter().all(is_accounted_for)
    };
    if changed.is_empty()
        || !volume.windows.iter().all(is_usual)
        || situation.is_safe_without(&changed, &[volume]) != [true]
    {
        return None;
    }
    // The ID of a session is the revision of its start.
    let sessions = situation.peers.iter().filter_map(|peer| peer.presence.session());
    let newest = sessions.map(|it| Revision(it.0)).max();
    let is_complete = |status: &Status| {
        let Redundancy { incomplete, unreadable, missing_bytes, .. } = status.redundancy;
        let is_current = status.ring == situation.ring.version.0
            && status.counted_revision >= newest
            && status.unchecked_blocks == 0
            && !status.is_unchecked;
        is_current && [incomplete, unreadable, missing_bytes, status.blocks_on_one_host] == [0; 4]
    };
    let is_back = |peer| situation.up.contains(peer) && statuses.contains_key(peer);
    Some(if changed.is_disjoint(&situation.up) {
        Shortcut::Keep
    } else if changed.iter().all(is_back) && statuses.values().all(is_complete) {
        Shortcut::Renew
    } else {
        Shortcut::Wait
    })
}

pub(super) fn is_flawless(census: &Census) -> bool {
    !is_unsettled(census) && census.lost == 0
}

/// Whether the result of the census may change without any change of the metadata.
pub(super) fn is_unsettled(census: &Census) -> bool {
    census.gap.is_some() || census.is_log_exposed || !census.remains.is_empty()
}

#[cfg(test)]
mod tests {
    use torus_metadata_core::{Findings, Gap};

    use super::Shortcut::{Keep, Renew, Wait};
    use super::*;
    use crate::verdict::tests::{counted, id, situation, volume_with};

    /// The words are those of [`situation`], with `?` for a peer that does not answer, `c` for one whose count is from
    /// before the restart, and `m` for one that finds a copy missing.
    fn decide(peers: &str, findings: Findings) -> Option<Shortcut> {
        let status = |word: &str| Status {
            counted_revision: Some(Revision(if word.contains('c') { 10 } else { 11 })),
            redundancy: Redundancy {
                incomplete: word.contains('m').into(),
                ..Redundancy::default()
            },
            ..Status::default()
        };
        let answering = (0..).zip(peers.split(' ')).filter(|(_, word)| !word.contains(['!', '?']));
        let statuses = answering.map(|(number, word)| (id(number), status(word))).collect();
        shortcut(&situation(3, peers), &statuses, &volume_with(Some(findings)))
    }

    #[test]
    fn a_restart_needs_no_census() {
        let steps = ["A B C?", "A B C!", "A Bc C+", "Am B C+", "A B C+"];
        let expected = [Wait, Keep, Wait, Wait, Renew].map(Some);
        assert_eq!(steps.map(|peers| decide(peers, counted(2, 2))), expected);
        assert_eq!(decide("A B C+ C!", counted(2, 2)), Some(Wait));
        assert_eq!(decide("A B C", counted(2, 2)), None, "something else has made it due");
    }

    #[test]
    fn a_flaw_or_the_lack_of_a_spare_host_needs_a_census() {
        assert_eq!(decide("A B+ C+", counted(2, 2)), None);
        assert_eq!(decide("A B C+", counted(1, 1)), None);
        let mut flawed = counted(2, 2);
        flawed.census.gap = Some(Gap::Copies);
        assert_eq!(decide("A B C+", flawed), None);
    }

    #[test]
    fn a_peer_that_was_down_at_the_census_is_not_waited_for() {
        let mut findings = counted(2, 2);
        findings.census.silent.insert(id(3));
        assert_eq!(decide("A B C+ D!", findings), Some(Renew));
    }
}
