//! Asks [`judge`] for the states of volumes. Pure.

use std::collections::BTreeSet;

use torus_blockstore::{PeerId, VolumeId};
pub use torus_health::{Cause, VolumeHealth};
use torus_health::{ClusterState, judge};
use torus_metadata::{FeatureLevel, Gap, Volume, VolumeState, majority};

use super::overview::Store;
use super::peers::Row;
use super::state::State;
use crate::metadata::Metadata;
use crate::text::{count, some_names};

impl Metadata {
    /// It asks no peer, so it knows of a failure when the session has expired, and never of a daemon that only votes.
    pub fn situation(&self) -> ClusterState {
        let mut situation = ClusterState::new(self.ring.clone(), self.peers.clone());
        situation.former_rings.clone_from(&self.former_rings);
        situation.failing_fills.clone_from(&self.failing_fills);
        situation.is_stale = self.is_stale;
        situation.spare_votes = Some(self.spare_votes(&situation));
        situation
    }

    fn spare_votes(&self, situation: &ClusterState) -> usize {
        let voters = self.group.members.iter().filter(|member| member.votes);
        let peers = voters
            .clone()
            .filter_map(|it| self.peers.iter().find(|peer| peer.node == Some(it.node)));
        situation
            .spare_hosts(peers.map(|peer| peer.id).collect(), majority(voters.count()))
            .unwrap_or(0)
    }

    pub fn judge<'a>(&self, volumes: impl IntoIterator<Item = &'a Volume>) -> Vec<VolumeHealth> {
        judge(&self.situation(), volumes)
    }

    pub fn verdict(&self, volume: &Volume) -> VolumeHealth {
        self.judge([volume]).remove(0)
    }

    /// Stands for the volumes that are created without settings. It has no name.
    #[expect(clippy::expect_used, reason = "1 is an ID")]
    pub(crate) fn new_volume() -> Volume {
        Volume::new(VolumeId::new(1).expect("an ID"), String::new(), 0, Default::default())
    }

    pub fn hosts_of(&self, peers: &BTreeSet<PeerId>) -> BTreeSet<&str> {
        self.peers.iter().filter(|peer| peers.contains(&peer.id)).map(|peer| peer.host()).collect()
    }
}

impl Store {
    /// With what the peers have just answered.
    pub fn situation(&self) -> ClusterState {
        let rows = |holds: fn(&&Row) -> bool| {
            self.peers.peers.iter().filter(holds).filter_map(|it| it.daemon.peer()).collect()
        };
        let mut situation = self.metadata.situation();
        situation.is_stale &= !self.peers.has_majority;
        situation.up = rows(|row| row.state.is_running());
        situation.doubtful = rows(|row| row.state == State::Silent);
        situation.starting = rows(|row| row.state == State::Starting && row.is_new);
        situation.full =
            &(&situation.full & &rows(|row| row.used.is_none())) | &rows(|row| row.is_full());
        situation.spare_votes =
            self.peers.has_majority.then(|| self.metadata.spare_votes(&situation));
        situation
    }

    /// Those of all volumes outside of the trash.
    pub fn verdicts(&self) -> Vec<(&Volume, VolumeHealth)> {
        let volumes = &self.metadata.volumes;
        let mut all: Vec<_> = volumes.iter().zip(judge(&self.situation(), volumes)).collect();
        if self.metadata.level < FeatureLevel::STATES {
            for (volume, verdict) in &mut all {
                verdict.causes.extend(self.reported_gap(volume).map(Cause::Gap));
                verdict.causes.sort_by_key(|cause| std::cmp::Reverse(cause.state()));
            }
        }
        all
    }

    /// The line of a status about copies.
    pub fn copies_line(&self) -> String {
        if self.metadata.level < FeatureLevel::STATES {
            return self.peers.safety.line();
        }
        self.peers.safety.line_for(self.verdicts().iter().map(|(_, verdict)| verdict))
    }

    /// The verdict on a volume that would be created now.
    pub(crate) fn verdict_on_new(&self) -> VolumeHealth {
        judge(&self.situation(), [&Metadata::new_volume()]).remove(0)
    }

    /// Until all peers are upgraded, there is no census. Each peer names at most one volume that cannot be read.
    fn reported_gap(&self, volume: &Volume) -> Option<Gap> {
        let mut work = self.peers.peers.iter().filter_map(|row| row.work.as_ref());
        if volume.is_incomplete || work.any(|it| it.damaged_volume == Some(volume.id.get())) {
            Some(Gap::IntactCopy)
        } else if self.peers.safety.redundancy.unreadable_volume == Some(volume.id) {
            Some(Gap::Pieces)
        } else {
            (self.peers.safety.on_one_host > 0).then_some(Gap::SecondHost)
        }
    }
}

/// `38 volumes are healthy, 2 are unavailable: db, mail`. Empty without volumes.
pub fn summary(verdicts: &[(&Volume, VolumeHealth)]) -> String {
    let mut text = String::new();
    for state in VolumeState::ALL {
        let names = verdicts.iter().filter(|(_, it)| it.state() == state).map(|(it, _)| &*it.name);
        let number = names.clone().count();
        text += &match (number, text.is_empty()) {
            (0, _) => continue,
            (_, true) => count(number, "volume"),
            (_, false) => format!("{} {number}", if text.contains(':') { ";" } else { "," }),
        };
        text += if number == 1 { " is " } else { " are " };
        text += in_words(state);
        if state != VolumeState::Healthy {
            text += &format!(": {}", some_names(names));
        }
    }
    text
}

/// What follows "the volume is". A volume that is called full seems to need a larger size, which would not help.
pub(crate) fn in_words(state: VolumeState) -> &'static str {
    match state {
        VolumeState::Unknown => "in an unknown state",
        VolumeState::Full => "out of space",
        state => state.name(),
    }
}

// Its name in earlier releases.
#[doc(hidden)]
pub use self::VolumeHealth as Verdict;
