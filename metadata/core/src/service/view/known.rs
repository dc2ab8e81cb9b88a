//! The content of a view, and what its watch must ask for. No I/O and no clock.
//!
//! A volume enters the view with a query. The watch may be ahead of that, and has not asked for the volume. So a new
//! watch starts at the revision of the query. Nothing goes back to an older state when changes come twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;
use torus_blockstore::{PeerId, VolumeId};

use crate::model::{
    Answer, Event, EventKind, FeatureLevel, Healing, Peer, Revision, Ring, Volume, VolumeList,
};
use crate::service::{Filter, WatchItem};

/// Which volumes a view has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// Those that are [followed](super::View::follow): for clients.
    #[default]
    InUse,
    /// For peers, which store blocks of all volumes.
    All,
}

/// The registered peers that store blocks.
pub type PeerMap = Arc<BTreeMap<PeerId, Peer>>;

/// What a process knows of its cluster. `None`: it was not read yet.
#[derive(Debug, Default)]
pub struct Known {
    pub ring: Option<Arc<Ring>>,
    pub peers: Option<PeerMap>,
    pub healing: Healing,
    /// At the time of the last listing. It may have risen since.
    pub level: Option<FeatureLevel>,
    /// Only with [`Scope::All`].
    pub all: Option<VolumeList>,
    scope: Scope,
    /// The volumes in use. One that is deleted keeps its last state.
    followed: BTreeMap<VolumeId, watch::Sender<(Revision, Volume)>>,
    /// The revision of the public fields. `None` until the lists are complete.
    revision: Option<Revision>,
    /// How far the watch is.
    position: Option<Revision>,
    /// The oldest revision of the volumes that were added since the watch began.
    added: Option<Revision>,
}

impl Known {
    pub(super) fn new(scope: Scope) -> Self {
        Self { scope, ..Self::default() }
    }

    /// The revision up to which all changes are known. `None` until the lists are complete.
    pub fn revision(&self) -> Option<Revision> {
        self.revision
    }

    /// Reads from the metadata of a volume, if the view has it.
    pub fn volume<T>(&self, id: VolumeId, read: impl FnOnce(&Volume) -> T) -> Option<T> {
        match self.followed.get(&id) {
            Some(newest) => Some(read(&newest.borrow().1)),
            None => self.all.as_ref()?.volumes.get(&id).map(read),
        }
    }

    pub(super) fn follow(
        &mut self,
        (revision, volume): (Revision, Volume),
    ) -> watch::Receiver<(Revision, Volume)> {
        self.update(revision, &volume);
        let newest = self.followed.entry(volume.id).or_insert_with(|| {
            self.added = Some(self.added.map_or(revision, |added| added.min(revision)));
            watch::Sender::new((revision, volume))
        });
        newest.subscribe()
    }

    /// Whether other volumes are in use than when the watch began. Lists are not interrupted.
    pub(super) fn needs_new_watch(&self) -> bool {
        let has_unused = self.followed.values().any(watch::Sender::is_closed);
        self.position.is_some() && (has_unused || self.added.is_some())
    }

    pub(super) fn begin_watch(&mut self) -> (Option<Revision>, Filter) {
        self.followed.retain(|_, newest| !newest.is_closed());
        if let Some(added) = self.added.take() {
            self.position = self.position.map(|position| position.min(added));
        }
        let kinds = vec![EventKind::Cluster, EventKind::Peer, EventKind::Ring, EventKind::Volume];
        let volumes = (self.scope == Scope::InUse).then(|| self.followed.keys().copied().collect());
        (self.position, Filter { kinds, volumes })
    }

    pub(super) fn apply(&mut self, item: WatchItem) {
        match item {
            WatchItem::Listed(answer) => self.apply_list(answer),
            WatchItem::Progress(revision) => self.position = Some(revision),
            WatchItem::Events { revision, events } => {
                self.position = Some(revision);
                // One command can change a volume twice, and the last state counts.
                for event in events.iter().rev() {
                    if let Event::VolumeChanged(volume) = event {
                        self.update(revision, volume);
                    }
                }
                events.into_iter().for_each(|event| self.apply_event(revision, event));
            }
        }
        self.revision = self.revision.max(self.position);
    }

    fn apply_list(&mut self, answer: Answer) {
        self.position = None;
        self.revision = None;
        match answer {
            Answer::Cluster { healing, level, .. } => {
                (self.healing, self.level) = (healing, Some(level))
            }
            Answer::Peers { peers, .. } => {
                let storing = peers.into_iter().filter(Peer::stores_blocks);
                self.peers = Some(Arc::new(storing.map(|peer| (peer.id, peer)).collect()));
            }
            Answer::Ring { ring, .. } => self.ring = ring.map(Arc::new),
            // The last list.
            Answer::Volumes { volumes, last_volume_id, lost, revision, trash } => {
                self.position = Some(revision);
                volumes.iter().for_each(|volume| self.update(revision, volume));
                let all = || {
                    VolumeList::new(
                        volumes.into_iter().chain(trash),
                        last_volume_id,
                        lost,
                        revision,
                    )
                };
                self.all = (self.scope == Scope::All).then(all);
            }
            _ => {}
        }
    }

    fn apply_event(&mut self, revision: Revision, event: Event) {
        if Some(revision) <= self.revision {
            return;
        }
        let peers = self.peers.get_or_insert_default();
        match (event, &mut self.all) {
            (Event::HealingChanged(healing), _) => self.healing = healing,
            (Event::RingChanged(ring), _) => self.ring = Some(Arc::new(ring)),
            (Event::PeerChanged(peer), _) if peer.stores_blocks() => {
                Arc::make_mut(peers).insert(peer.id, peer);
            }
            (Event::PeerChanged(Peer { id, .. }) | Event::PeerRemoved(id), _) => {
                Arc::make_mut(peers).remove(&id);
            }
            (Event::VolumeChanged(volume), Some(all)) => {
                all.revision = revision;
                all.last_id = all.last_id.max(volume.id.get());
                all.insert(volume);
            }
            (Event::VolumeDeleted(id), Some(all)) => {
                all.revision = revision;
                all.remove(id);
                // Lost IDs are forgotten with one event for each range.
                all.lost.retain(|ids| *ids.start() != id.get());
            }
            _ => {}
        }
    }

    /// Passes on the metadata of a volume in use, unless newer metadata is known.
    fn update(&self, revision: Revision, volume: &Volume) {
        if let Some(newest) = self.followed.get(&volume.id).filter(|it| it.borrow().0 < revision) {
            newest.send_replace((revision, volume.clone()));
        }
    }
}
