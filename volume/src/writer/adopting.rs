//! [Adopts](crate::adoption) the forwardings of the volume, one after another. A clone also adopts those of its ancestors
//! while it is flattened, as it copies whole blocks.

use std::collections::BTreeMap;
use std::time::Duration;

use torus_blockstore::{INodeIndex, VolumeId};
use torus_metadata_core::{Forwarding, Volume};

use super::{Event, Writer};
use crate::Aging;
use crate::adoption::{Adoption, Need, NextRuns};
use crate::checkpoint::LoadError;
use crate::forwarding::{Moves, marked};

#[derive(Default)]
pub(super) struct Adopting {
    running: Option<(VolumeId, INodeIndex, Adoption)>,
    is_reading: bool,
    /// Whether something has happened that may allow a step.
    pub(super) is_due: bool,
    /// The last forwarding of each ancestor that was adopted.
    foreign: BTreeMap<VolumeId, INodeIndex>,
    /// While forwardings may be missing from the metadata, none is adopted: it must happen in order.
    is_suspended: bool,
    /// Reads that have waited for such a forwarding must find it before it is dropped.
    ticks_to_wait: u32,
}

impl Adopting {
    pub(super) fn metadata_changed(&mut self, volume: &Volume) {
        (self.is_due, self.is_suspended) = (true, volume.compaction.lost_after.is_some());
        if self.is_suspended {
            self.ticks_to_wait = 2;
        }
    }

    pub(super) fn tick(&mut self) {
        self.is_due = true;
        self.ticks_to_wait = self.ticks_to_wait.saturating_sub((!self.is_suspended).into());
    }
}

impl Writer {
    pub(super) fn continue_adoption(&mut self) {
        if !self.adopting.is_due
            || self.adopting.is_reading
            || !self.can_tidy()
            || self.space().free == 0
        {
            return;
        }
        self.adopting.is_due = false;
        let Some((volume, id, adoption)) = &mut self.adopting.running else {
            return self.begin_adoption();
        };
        let Aging { adopted_runs_max, adoption_pause, .. } = self.options.aging;
        match adoption.step(&mut self.map, &self.cluster.cache, adopted_runs_max) {
            Some(Need::Loads) => {}
            Some(Need::Nothing) => self.start(pause(adoption_pause), |()| Event::AdoptionDue),
            Some(Need::Runs(page)) => {
                let map = adoption.moves.map.clone();
                self.adopting.is_reading = true;
                self.start(async move { map.next_runs(page).await }, Event::MovesRead);
            }
            None => {
                if *volume == self.cluster.identity.volume {
                    self.cluster.forwardings.adopt(*volume, *id);
                    self.checkpoints.is_due = true;
                } else {
                    self.adopting.foreign.insert(*volume, *id);
                }
                self.adopting.running = None;
                self.collector.map_changed();
                self.begin_adoption();
            }
        }
    }

    /// The forwarding that is being adopted or is next, with its volume.
    pub(super) fn next_forwarding(&self) -> Option<(VolumeId, Forwarding)> {
        let own = self.cluster.identity.volume;
        let parent = |id: &VolumeId| {
            self.cluster.view.read().volume(*id, |it| Some(it.parent?.volume)).flatten()
        };
        let mut volumes = std::iter::successors(Some(own), |id| {
            parent(id).filter(|_| !self.tasks.flattening.is_empty())
        });
        volumes.find_map(|volume| {
            let is_new = |it: &Forwarding| Some(&it.id) > self.adopting.foreign.get(&volume);
            Some((volume, self.cluster.needed_forwardings(volume).into_iter().find(is_new)?))
        })
    }

    fn begin_adoption(&mut self) {
        if let Some((volume, forwarding)) =
            self.next_forwarding().filter(|_| self.adopting.ticks_to_wait == 0)
        {
            let cluster = self.cluster.clone();
            self.adopting.is_reading = true;
            let opened = async move { cluster.open_moves(volume, forwarding).await };
            self.start(opened, move |moves| Event::MovesOpened(volume, forwarding.id, moves));
        }
    }

    pub(super) fn moves_opened(
        &mut self,
        volume: VolumeId,
        id: INodeIndex,
        moves: Result<Moves, LoadError>,
    ) {
        self.adopting.running = self
            .adoption_read(moves)
            .map(|moves| (volume, id, Adoption::new(moves, marked(volume, id))));
    }

    pub(super) fn moves_read(&mut self, runs: Result<NextRuns, LoadError>) {
        match (self.adoption_read(runs), &mut self.adopting.running) {
            (Some(runs), Some((.., adoption))) => adoption.take_runs(runs),
            _ => self.adopting.running = None,
        }
    }

    /// After an error, the next tick begins again.
    fn adoption_read<T>(&mut self, result: Result<T, LoadError>) -> Option<T> {
        (self.adopting.is_reading, self.adopting.is_due) = (false, result.is_ok());
        let volume = self.cluster.identity.volume;
        result
            .inspect_err(
                |error| tracing::info!(%volume, %error, "cannot read a forwarding; retrying later"),
            )
            .ok()
    }
}

/// Lets other work run. A timer would take a millisecond for no time at all.
async fn pause(time: Duration) {
    if time.is_zero() { tokio::task::yield_now().await } else { tokio::time::sleep(time).await }
}
