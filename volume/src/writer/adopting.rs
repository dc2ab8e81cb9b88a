//! [Adopts](crate::adoption) the forwardings of the volume, one after another. A clone also adopts those of its ancestors
//! while it is flattened, as it copies whole blocks.

use std::collections::BTreeMap;
use std::time::Duration;

use torus_blockstore::{INodeIndex, VolumeId};
use torus_metadata_core::{Forwarding, Volume};

use super::context::Context;
use super::event::{Event, EventKind};
use crate::Aging;
use crate::adoption::{Adoption, Need, NextRuns};
use crate::checkpoint::LoadError;
use crate::forwarding::{Moves, marked};

#[derive(Default)]
pub(super) struct Adopting {
    running: Option<(VolumeId, INodeIndex, Adoption)>,
    is_due: bool,
    /// The last forwarding of each ancestor that was adopted.
    foreign: BTreeMap<VolumeId, INodeIndex>,
    /// While forwardings may be missing from the metadata, none is adopted: it must happen in order.
    is_suspended: bool,
    /// The delay after that. Reads that have waited for such a forwarding must find it before it is dropped.
    ticks_to_wait: u32,
}

/// Whose forwarding the map has adopted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Adopted {
    Own,
    OfAncestor,
}

impl Context {
    /// Whether the volume has a forwarding of its own that the map has not adopted.
    pub(super) fn awaits_adoption(&self) -> bool {
        !self.cluster.needed_forwardings(self.volume()).is_empty()
    }
}

impl Adopting {
    /// Something has happened that may allow a step.
    pub(super) fn wake(&mut self) {
        self.is_due = true;
    }

    pub(super) fn is_due(&self, cx: &Context) -> bool {
        let reads = [EventKind::MovesOpened, EventKind::MovesRead];
        self.is_due && !reads.into_iter().any(|kind| cx.operations.is_running(kind))
    }

    pub(super) fn metadata_changed(&mut self, volume: &Volume) {
        self.is_due = true;
        self.is_suspended = volume.compaction.lost_after.is_some();
        if self.is_suspended {
            self.ticks_to_wait = 2;
        }
    }

    pub(super) fn tick(&mut self) {
        self.is_due = true;
        self.ticks_to_wait = self.ticks_to_wait.saturating_sub((!self.is_suspended).into());
    }

    /// Takes the next step. Returns a result if that has completed a forwarding.
    pub(super) fn step(&mut self, cx: &mut Context, is_flattening: bool) -> Option<Adopted> {
        self.is_due = false;
        let Some((volume, id, adoption)) = &mut self.running else {
            self.begin(cx, is_flattening);
            return None;
        };
        let Aging { adopted_runs_max, adoption_pause, .. } = cx.options.aging;
        match adoption.step(&mut cx.map, &cx.cluster.cache, adopted_runs_max) {
            Some(Need::Loads) => {}
            Some(Need::Nothing) => {
                cx.operations.start(pause(adoption_pause), |()| Event::AdoptionDue)
            }
            Some(Need::Runs(page)) => {
                let map = adoption.moves.map.clone();
                let read = async move { map.next_runs(page).await };
                cx.operations.start_exclusive(EventKind::MovesRead, read, Event::MovesRead);
            }
            None => {
                let adopted = if *volume == cx.volume() {
                    cx.cluster.forwardings.adopt(*volume, *id);
                    Adopted::Own
                } else {
                    self.foreign.insert(*volume, *id);
                    Adopted::OfAncestor
                };
                self.running = None;
                self.begin(cx, is_flattening);
                return Some(adopted);
            }
        }
        None
    }

    /// The forwarding that is being adopted or is next, with its volume.
    pub(super) fn next(&self, cx: &Context, is_flattening: bool) -> Option<(VolumeId, Forwarding)> {
        let own = cx.volume();
        let parent = |id: &VolumeId| {
            cx.cluster.view.read().volume(*id, |it| Some(it.parent?.volume)).flatten()
        };
        let mut volumes =
            std::iter::successors(Some(own), |id| parent(id).filter(|_| is_flattening));
        volumes.find_map(|volume| {
            let is_new = |it: &Forwarding| Some(&it.id) > self.foreign.get(&volume);
            Some((volume, cx.cluster.needed_forwardings(volume).into_iter().find(is_new)?))
        })
    }

    fn begin(&self, cx: &mut Context, is_flattening: bool) {
        if let Some((volume, forwarding)) =
            self.next(cx, is_flattening).filter(|_| self.ticks_to_wait == 0)
        {
            let cluster = cx.cluster.clone();
            let opened = async move { cluster.open_moves(volume, forwarding).await };
            let event = move |moves| Event::MovesOpened(volume, forwarding.id, moves);
            cx.operations.start_exclusive(EventKind::MovesOpened, opened, event);
        }
    }

    pub(super) fn opened(
        &mut self,
        cx: &Context,
        volume: VolumeId,
        id: INodeIndex,
        moves: Result<Moves, LoadError>,
    ) {
        self.running = self
            .take_result(cx, moves)
            .map(|moves| (volume, id, Adoption::new(moves, marked(volume, id))));
    }

    pub(super) fn runs_read(&mut self, cx: &Context, runs: Result<NextRuns, LoadError>) {
        match (self.take_result(cx, runs), &mut self.running) {
            (Some(runs), Some((.., adoption))) => adoption.take_runs(runs),
            _ => self.running = None,
        }
    }

    /// After an error, the next tick begins again.
    fn take_result<T>(&mut self, cx: &Context, result: Result<T, LoadError>) -> Option<T> {
        self.is_due = result.is_ok();
        let volume = cx.volume();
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
