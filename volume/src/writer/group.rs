//! This volume's part in a snapshot of several volumes. See [`groups`](crate::groups).

use std::collections::BTreeSet;

use torus_blockstore::VolumeId;
use torus_metadata_core::{Command, Step, WriterRequest, WriterRequestId};

use super::{Event, Writer};
use crate::Error;
use crate::groups::Groups;
use crate::request::NewSnapshot;

/// The group snapshot whose content is not fixed yet.
#[derive(Default)]
pub(super) struct Group {
    /// Where this volume meets the others.
    pub(super) groups: Groups,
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
    /// Whether writes are paused for it.
    pub(super) fn is_paused(&self) -> bool {
        self.joined.as_ref().is_some_and(|joined| joined.step == Some(Step::Paused))
    }

    /// Leaves the group unless its request is one of `open`.
    pub(super) fn retain(&mut self, open: &BTreeSet<WriterRequestId>) {
        self.joined.take_if(|joined| !open.contains(&joined.request));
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
}

impl Writer {
    /// Another client requests a snapshot of these volumes.
    pub(super) fn snapshot_of_group(
        &mut self,
        request: WriterRequestId,
        members: BTreeSet<VolumeId>,
        snapshot: NewSnapshot,
    ) {
        if self.tasks.group.joined.is_some() {
            return self.answer(snapshot.requester, Err(Error::Busy));
        }
        self.tasks.group.joined =
            Some(Joined { request, members, snapshot, step: None, reported: None });
    }

    /// Reports that this volume is ready for its group snapshot. It is not while the log moves or a
    /// checkpoint is stored: the snapshot needs the next checkpoint, and writes would be paused
    /// until then.
    pub(super) fn join_group(&mut self) {
        let is_busy = self.windows.is_moving() || self.checkpoints.is_running();
        if !is_busy && self.tasks.group.joined.as_ref().is_some_and(|it| it.step.is_none()) {
            self.take_step(Step::Ready);
        }
    }

    fn take_step(&mut self, step: Step) {
        let Some(joined) = &mut self.tasks.group.joined else { return };
        joined.step = Some(step);
        let (request, members) = (joined.request, joined.members.clone());
        let (volume, epoch) = (self.cluster.identity.volume, self.cluster.identity.epoch);
        if joined.reported.is_some() {
            let (cluster, group) = (self.cluster.clone(), members.iter().copied().collect());
            let report = Command::TakeStep { volume, epoch, request, group, step };
            // If this fails, the others time out.
            self.start(async move { cluster.execute(report).await }, |_| Event::Reported);
        }
        let arrived = self.tasks.group.groups.arrive(request, step, volume, members);
        self.tasks.group.note_reported();
        self.start(arrived, move |result| Event::GroupArrived(request, step, result));
    }

    /// All volumes of the group have taken a step, or the group timed out.
    pub(super) fn group_arrived(
        &mut self,
        request: WriterRequestId,
        step: Step,
        result: Result<(), Error>,
    ) {
        // It may have been withdrawn.
        let Some(joined) = self.tasks.group.joined.take_if(|it| it.request == request) else {
            return;
        };
        match (result, step) {
            (Ok(()), Step::Ready) => {
                self.tasks.group.joined = Some(joined);
                self.take_step(Step::Paused);
            }
            // Writes stay paused until the checkpoint is prepared.
            (Ok(()), Step::Paused) => self.snapshot(joined.snapshot),
            (Err(error), _) => self.answer(joined.snapshot.requester, Err(error)),
        }
    }
}
