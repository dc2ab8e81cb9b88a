//! This volume's part in a snapshot of several volumes. See [`groups`](crate::groups).

use std::collections::BTreeSet;

use torus_blockstore::VolumeId;
use torus_metadata_core::{Command, Step, Volume, WriterRequest, WriterRequestId};

use super::context::Context;
use super::event::Event;
use crate::Error;
use crate::groups::Groups;
use crate::request::NewSnapshot;

/// The group snapshot whose content is not fixed yet.
pub(super) struct Group {
    /// Where this volume meets the others.
    groups: Groups,
    joined: Option<Joined>,
}

struct Joined {
    request: WriterRequestId,
    members: BTreeSet<VolumeId>,
    snapshot: NewSnapshot,
    /// The last step that this volume has taken.
    step: Option<Step>,
    /// The steps that the metadata knows, if other processes take part.
    reported: Option<BTreeSet<(VolumeId, Step)>>,
}

impl Group {
    pub(super) fn new(groups: Groups) -> Self {
        Self { groups, joined: None }
    }

    /// Whether writes are paused for it.
    pub(super) fn is_paused(&self) -> bool {
        self.joined.as_ref().is_some_and(|joined| joined.step == Some(Step::Paused))
    }

    /// Leaves the group if its request was answered or withdrawn.
    pub(super) fn metadata_changed(&mut self, volume: &Volume) {
        self.joined.take_if(|joined| volume.requests.iter().all(|open| open.id != joined.request));
    }

    pub(super) fn stop(&mut self) {
        self.joined = None;
    }

    /// The metadata has this version of a request now.
    pub(super) fn follow(&mut self, request: &WriterRequest) {
        if let Some(joined) = self.joined.as_mut().filter(|joined| joined.request == request.id) {
            joined.reported.clone_from(&request.steps);
            self.note_reported();
        }
    }

    fn note_reported(&self) {
        let Some(joined) = &self.joined else { return };
        for (volume, step) in joined.reported.iter().flatten() {
            self.groups.note(joined.request, *step, *volume);
        }
    }

    /// Another client requests a snapshot of these volumes.
    pub(super) fn join(
        &mut self,
        cx: &Context,
        request: WriterRequestId,
        members: BTreeSet<VolumeId>,
        snapshot: NewSnapshot,
    ) {
        if self.joined.is_some() {
            return cx.answer(snapshot.requester, Err(Error::Busy));
        }
        self.joined = Some(Joined { request, members, snapshot, step: None, reported: None });
    }

    /// Whether this volume has joined a group, and has not reported yet that it is ready.
    pub(super) fn is_joining(&self) -> bool {
        self.joined.as_ref().is_some_and(|joined| joined.step.is_none())
    }

    pub(super) fn report_ready(&mut self, cx: &Context) {
        self.take_step(cx, Step::Ready);
    }

    fn take_step(&mut self, cx: &Context, step: Step) {
        let Some(joined) = &mut self.joined else { return };
        joined.step = Some(step);
        let request = joined.request;
        let members = joined.members.clone();
        let volume = cx.volume();
        if joined.reported.is_some() {
            let group = members.iter().copied().collect();
            // If this fails, the others time out.
            cx.report(Command::TakeStep { volume, epoch: cx.epoch(), request, group, step });
        }
        let arrived = self.groups.arrive(request, step, volume, members);
        self.note_reported();
        cx.operations.start(arrived, move |result| Event::GroupArrived(request, step, result));
    }

    /// All volumes of the group have taken a step, or the group timed out. Returns the snapshot when it must be taken.
    pub(super) fn arrived(
        &mut self,
        cx: &Context,
        request: WriterRequestId,
        step: Step,
        result: Result<(), Error>,
    ) -> Option<NewSnapshot> {
        // It may have been withdrawn.
        let joined = self.joined.take_if(|joined| joined.request == request)?;
        match (result, step) {
            (Ok(()), Step::Ready) => {
                self.joined = Some(joined);
                self.take_step(cx, Step::Paused);
            }
            // Writes stay paused until the checkpoint is prepared.
            (Ok(()), Step::Paused) => return Some(joined.snapshot),
            (Err(error), _) => cx.answer(joined.snapshot.requester, Err(error)),
        }
        None
    }
}
