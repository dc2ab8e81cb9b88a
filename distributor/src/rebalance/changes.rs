//! Watches what a count of copies depends on: the ring, the peers and the volumes.
//!
//! Scripts stop the next host when all peers say that no block is unchecked and none lacks a copy. So a count holds
//! only while [`Changes::confirm_count`] finds that nothing has changed since it began. Only that function reports the
//! blocks as checked, and for which revision. When it returns, they are unchecked again, and a pass follows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::watch;
use torus_blockstore::{BlockRef, PeerId, VolumeId};
use torus_metadata_core::{Known, Mark, Presence, Revision, RingVersion, SessionId, View, Volume};

use super::tally::Outcome;
use super::windows::other_placements;
use crate::service::StoreService;
use crate::{Health, HealthMap};

/// Watches for changes that require a new pass.
pub(super) struct Changes {
    view: View,
    health: watch::Receiver<HealthMap>,
    last_inputs: Inputs,
    last_health: HealthMap,
}

/// What has changed between two counts.
pub(super) struct News {
    pub(super) has_new_ring: bool,
    /// The volumes whose settings give their blocks other places.
    pub(super) volumes: BTreeSet<VolumeId>,
    /// `Some` if peers have come or gone: those that are not as they were.
    pub(super) peers: Option<BTreeSet<PeerId>>,
}

/// What a pass depends on.
#[derive(Default)]
struct Inputs {
    places: Places,
    /// The cold mark of each volume. A new mark loses no copy, so it does not invalidate a count.
    marks: Vec<(VolumeId, Mark)>,
    settings: BTreeMap<VolumeId, Settings>,
    volumes: Option<Revision>,
    revision: Option<Revision>,
}

/// What the places of a volume's blocks depend on, besides the ring. Other copies, classes or homes give the ring a new version.
#[derive(PartialEq)]
struct Settings {
    cold: Option<Mark>,
    is_trashed: bool,
    is_loading: bool,
}

impl Settings {
    fn of(volume: &Volume) -> Self {
        Self {
            cold: volume.cooling.cold,
            is_trashed: volume.trashed.is_some(),
            is_loading: volume.is_loading(),
        }
    }
}

/// What decides where copies are, and where they should be.
#[derive(Default, PartialEq)]
struct Places {
    ring: Option<RingVersion>,
    /// The session of each peer that has had one. A peer that has lost it has no copies now, and one with a new session may have lost some.
    sessions: BTreeMap<PeerId, Option<SessionId>>,
    /// The logs that exclude a peer or use another ring. Nothing else shows their missing copies after they move on.
    logs: Vec<BlockRef>,
}

impl Places {
    fn of(known: &Known) -> Self {
        let peers = known.peers.iter().flat_map(|peers| peers.values());
        let known_peers = peers.filter(|peer| peer.presence != Presence::Unknown);
        let sessions = known_peers.map(|peer| (peer.id, peer.presence.session()));
        let ring = known.ring.as_ref().map(|ring| ring.version);
        let logs =
            known.all.as_ref().zip(ring).map(|(all, ring)| other_placements(all, ring).collect());
        Self { ring, sessions: sessions.collect(), logs: logs.unwrap_or_default() }
    }
}

fn marks(known: &Known) -> Vec<(VolumeId, Mark)> {
    let volumes = known.all.iter().flat_map(|all| all.volumes.values());
    volumes.filter_map(|volume| Some((volume.id, volume.cooling.cold?))).collect()
}

fn settings(known: &Known) -> impl Iterator<Item = (VolumeId, Settings)> {
    let volumes = known.all.iter().flat_map(|all| all.volumes.values());
    volumes.map(|volume| (volume.id, Settings::of(volume)))
}

impl Inputs {
    fn of(known: &Known) -> Self {
        Self {
            places: Places::of(known),
            marks: marks(known),
            revision: known.revision(),
            settings: settings(known).collect(),
            volumes: known.all.as_ref().map(|all| all.revision),
        }
    }

    /// The volumes whose settings give their blocks other places. A pass may have met those that are new, too.
    fn moved(&self, now: &Known) -> BTreeSet<VolumeId> {
        let moved = settings(now).filter(|(id, new)| self.settings.get(id) != Some(new));
        moved.map(|(id, _)| id).collect()
    }
}

impl Changes {
    pub(super) fn new(view: View, health: watch::Receiver<HealthMap>) -> Self {
        Self { view, health, last_inputs: Inputs::default(), last_health: HealthMap::default() }
    }

    /// Records the inputs of the next count. A log that has moved is no news, as it matters only for new blocks.
    pub(super) fn record(&mut self, this_peer: PeerId) -> News {
        let (volumes, last) = {
            let known = self.view.read();
            (
                self.last_inputs.moved(&known),
                std::mem::replace(&mut self.last_inputs, Inputs::of(&known)),
            )
        };
        let (last_health, has_flickered) = {
            let health = self.health.borrow_and_update();
            (std::mem::replace(&mut self.last_health, Arc::clone(&health)), health.has_changed())
        };
        let places = &self.last_inputs.places;
        let has_new_session =
            |peer: &_| places.sessions.get(peer) != last.places.sessions.get(peer);
        // A peer that was cut off may have missed anything.
        let has_changed = |peer: &PeerId| {
            self.last_health.get(peer) != last_health.get(peer)
                || has_new_session(peer)
                || has_new_session(&this_peer)
        };
        let peers: BTreeSet<_> = self.last_health.keys().copied().filter(has_changed).collect();
        News {
            has_new_ring: places.ring != last.places.ring,
            volumes,
            // A peer may have come and gone again, and answered in between.
            peers: (has_flickered || !peers.is_empty()).then_some(peers),
        }
    }

    /// The peers that were up when the inputs were recorded.
    pub(super) fn up(&self) -> BTreeSet<PeerId> {
        let up = self.last_health.iter().filter(|(_, health)| matches!(health, Health::Up { .. }));
        up.map(|(peer, _)| *peer).collect()
    }

    /// The volumes whose settings differ from the recorded ones, so that their blocks may have other places.
    pub(super) fn moved(&self) -> BTreeSet<VolumeId> {
        self.last_inputs.moved(&self.view.read())
    }

    /// Whether the last count holds for what is known now.
    fn is_count_valid(&self, known: &Known) -> bool {
        // A peer that has reconnected has another `since`, so its health differs too.
        Places::of(known) == self.last_inputs.places && *self.health.borrow() == self.last_health
    }

    /// Reports the last count as valid until it is outdated. The count of an interrupted pass is never reported.
    pub(super) async fn confirm_count(&self, service: &StoreService, last: &Outcome) {
        let is_outdated = |known: &Known| {
            if !self.is_count_valid(known) {
                return Some(());
            }
            if !last.is_interrupted {
                let mut progress = service.progress();
                progress.ring = self.last_inputs.places.ring.unwrap_or_default().0;
                progress.unchecked_blocks = 0;
                // A caller that waits for the blocks to be in place must also wait for the pass that a new mark starts.
                progress.counted_revision = match marks(known) == self.last_inputs.marks {
                    true => known.revision(),
                    false => progress.counted_revision.max(self.last_inputs.revision),
                };
            }
            None
        };
        let mut health = self.health.clone();
        tokio::select! {
            biased;
            () = self.view.wait_for(is_outdated) => {}
            _ = health.wait_for(|health| *health != self.last_health) => {}
        }
        service.progress().unchecked_blocks = service.store().stored_blocks();
    }

    /// Waits for a change of the volumes that gives a pass something to do.
    pub(super) async fn wait_for_volumes(&self, last: &Outcome) {
        let changed = |known: &Known| {
            let all = known.all.as_ref();
            let has_changed = all.map(|all| all.revision) != self.last_inputs.volumes;
            let has_cooled = || marks(known) != self.last_inputs.marks;
            (has_changed && (last.waits_for_volumes() || has_cooled())).then_some(())
        };
        self.view.wait_for(changed).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;
    use torus_metadata::TempService;
    use torus_metadata_core::Scope;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_reconnected_or_went_down_outdates_the_count() {
        let [peer, this_peer] = [[1; 16], [2; 16]].map(PeerId::decode);
        let (health, receiver) = watch::channel(HealthMap::default());
        let view = View::new(Arc::new(TempService::new()), Scope::InUse);
        let mut changes = Changes::new(view, receiver);
        let set = |found| {
            health.send_replace(Arc::new([(peer, found)].into()));
        };
        let is_valid = |changes: &Changes| changes.is_count_valid(&changes.view.read());
        set(Health::Up { since: Instant::now() });
        changes.record(this_peer);
        assert!(is_valid(&changes));
        tokio::time::advance(Duration::from_millis(50)).await;
        // The outage is over before the health is checked again.
        set(Health::Down);
        set(Health::Up { since: Instant::now() });
        assert!(!is_valid(&changes));
        changes.record(this_peer);
        set(Health::Down);
        assert!(!is_valid(&changes));
        assert_eq!(changes.record(this_peer).peers, Some([peer].into()));
        assert_eq!(changes.record(this_peer).peers, None);
        set(Health::Up { since: Instant::now() });
        set(Health::Down);
        assert_eq!(
            changes.record(this_peer).peers,
            Some([].into()),
            "the peer may have answered meanwhile"
        );
    }
}
