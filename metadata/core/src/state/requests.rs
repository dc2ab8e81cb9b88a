//! Requests to the writers of volumes, and their results.
//!
//! A request stays open until the writer completes it (with the command that commits its effect),
//! rejects it, or is gone. The result is stored with the volume for the requester.

use std::collections::BTreeSet;

use torus_blockstore::{Epoch, VolumeId};

use super::validation::{check_new_snapshot, check_size};
use super::{Change, State};
use crate::model::{
    Event, FeatureLevel, Outcome, Refusal, Step, Task, Volume, WriterAnswer, WriterRequest,
    WriterRequestId,
};

/// Maximum number of volumes in one request.
const GROUP_MAX: usize = 64;
/// Maximum number of open requests of a volume.
const REQUESTS_MAX: usize = 16;
/// Number of results that a volume stores.
const ANSWERS_MAX: usize = 16;
/// Maximum length of an error text, in bytes.
const ERROR_MAX: usize = 512;
const CLOSED: &str = "the volume was closed before it was done";

impl State {
    pub(super) fn ask_writers(
        &mut self,
        group: Vec<VolumeId>,
        task: Task,
        is_spread: bool,
    ) -> Result<Change, Refusal> {
        check_group(&group, &task)?;
        let volumes: Vec<_> = group.iter().map(|id| self.volume(*id)).collect::<Result<_, _>>()?;
        let mut owner = None;
        for volume in &volumes {
            let Some(lock) = &volume.lock else {
                return Err(Refusal::NoWriter { name: volume.name.clone() });
            };
            if *owner.get_or_insert(&lock.owner) != &lock.owner && !is_spread {
                return Err(Refusal::SeveralWriters);
            }
        }
        for volume in volumes {
            check_task(volume, &task, self.level)?;
            if volume.requests.len() >= REQUESTS_MAX {
                return Err(Refusal::REQUEST_LIMIT);
            }
        }
        let id = WriterRequestId(self.next_revision().0);
        let mut events = Vec::new();
        for volume in &group {
            let steps = is_spread.then(BTreeSet::new);
            let request = WriterRequest { id, task: task.clone(), group: group.clone(), steps };
            let volume = self.volume_mut(*volume)?;
            volume.requests.push(request);
            events.push(Event::VolumeChanged(volume.clone()));
        }
        Change::with(Outcome::Requested(id), events)
    }

    /// The volume may have answered the request already: it needs only the steps of the others for that.
    pub(super) fn take_step(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        id: WriterRequestId,
        group: &[VolumeId],
        step: Step,
    ) -> Result<Change, Refusal> {
        self.volume_of_epoch(volume, epoch)?;
        let mut events = Vec::new();
        for other in group.iter().filter(|other| **other != volume) {
            if let Some(other) = self.volumes.get_mut(other)
                && let Some(request) = other.requests.iter_mut().find(|request| request.id == id)
                && request.group.contains(&volume)
                && request.steps.as_mut().is_some_and(|steps| steps.insert((volume, step)))
            {
                events.push(Event::VolumeChanged(other.clone()));
            }
        }
        if events.is_empty() { Change::nothing() } else { Change::done(events) }
    }

    pub(super) fn withdraw_request(&mut self, request: WriterRequestId) -> Result<Change, Refusal> {
        let mut events = Vec::new();
        for volume in self.volumes.values_mut() {
            if remove(volume, request).is_some() {
                events.push(Event::VolumeChanged(volume.clone()));
            }
        }
        if events.is_empty() { Change::nothing() } else { Change::done(events) }
    }

    pub(super) fn reject_request(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        request: WriterRequestId,
        error: String,
    ) -> Result<Change, Refusal> {
        let volume = self.volume_of_epoch(volume, epoch)?;
        remove(volume, request).ok_or(Refusal::NoSuchRequest)?;
        add_answer(volume, request, Some(error));
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }
}

/// Marks `request` as done, if there is one.
pub(super) fn answer(volume: &mut Volume, request: Option<WriterRequestId>) -> Result<(), Refusal> {
    if let Some(id) = request {
        remove(volume, id).ok_or(Refusal::NoSuchRequest)?;
        add_answer(volume, id, None);
    }
    Ok(())
}

/// Fails all open requests, because the writer is gone.
pub(super) fn fail_all(volume: &mut Volume) {
    for request in std::mem::take(&mut volume.requests) {
        add_answer(volume, request.id, Some(CLOSED.to_owned()));
    }
}

fn remove(volume: &mut Volume, id: WriterRequestId) -> Option<WriterRequest> {
    let index = volume.requests.iter().position(|request| request.id == id)?;
    Some(volume.requests.remove(index))
}

pub(super) fn add_answer(volume: &mut Volume, id: WriterRequestId, mut error: Option<String>) {
    if let Some(error) = &mut error {
        let fits = error.char_indices().map(|(start, c)| start + c.len_utf8());
        error.truncate(fits.take_while(|end| *end <= ERROR_MAX).last().unwrap_or(0));
    }
    volume.answers.push(WriterAnswer { id, error });
    let excess = volume.answers.len().saturating_sub(ANSWERS_MAX);
    volume.answers.drain(..excess);
}

pub(super) fn check_members(group: &[VolumeId]) -> Result<(), Refusal> {
    if !(1..=GROUP_MAX).contains(&group.len()) {
        return Err(Refusal::REQUEST_GROUP_SIZE);
    }
    if group.iter().collect::<BTreeSet<_>>().len() != group.len() {
        return Err(Refusal::REQUEST_GROUP_TWICE);
    }
    Ok(())
}

fn check_group(group: &[VolumeId], task: &Task) -> Result<(), Refusal> {
    check_members(group)?;
    match task {
        Task::Snapshot { .. } => Ok(()),
        Task::Resize { .. } | Task::Flatten if group.len() == 1 => Ok(()),
        Task::Resize { .. } | Task::Flatten => Err(Refusal::REQUEST_GROUP_TASK),
    }
}

fn check_task(volume: &Volume, task: &Task, level: FeatureLevel) -> Result<(), Refusal> {
    match task {
        Task::Snapshot { name, .. } => {
            check_new_snapshot(volume, name, level)?;
            let asked = |request: &WriterRequest| matches!(&request.task, Task::Snapshot { name: n, .. } if n == name);
            if volume.requests.iter().any(asked) {
                let volume = volume.name.clone();
                let snapshot = name.clone();
                return Err(Refusal::SnapshotExists { volume, snapshot });
            }
            Ok(())
        }
        Task::Resize { size, .. } => check_size(*size),
        Task::Flatten => Ok(()),
    }
}
