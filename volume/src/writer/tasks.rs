//! Requests from other clients, which the writer finds in the metadata.

use std::collections::{BTreeMap, BTreeSet};

use torus_metadata_core::{
    Command, Revision, Snapshot, Task, Volume, VolumeFormat, WriterRequest, WriterRequestId,
};

use super::group::Group;
use super::resize::Resizing;
use super::{Event, Writer};
use crate::format::Present;
use crate::request::{NewSnapshot, Request, Requester};
use crate::{Error, Prepared};

/// What other clients can request, with the requests that are not finished yet.
#[derive(Default)]
pub(super) struct Tasks {
    /// Requests in the metadata that were started.
    started: BTreeSet<WriterRequestId>,
    prepared: BTreeMap<WriterRequestId, Prepared>,
    pub(super) group: Group,
    /// Who waits until the volume is flat.
    pub(super) flattening: Vec<Requester<()>>,
    pub(super) resizing: Resizing,
}

impl Tasks {
    /// Whether nobody waits for the result any more.
    pub(super) fn is_withdrawn(&self, requester: &Requester<()>) -> bool {
        requester.in_metadata().is_some_and(|request| !self.started.contains(&request))
    }

    /// Drops everything that is not being committed.
    pub(super) fn stop(&mut self) {
        self.group.retain(&BTreeSet::new());
        self.prepared.clear();
        self.flattening.clear();
        self.resizing.shrinking = None;
    }
}

impl Writer {
    /// The metadata of this volume changed, by this writer or by other clients.
    pub(super) fn metadata_changed(&mut self, revision: Revision, volume: Volume) {
        let newest = volume.epoch;
        if newest != self.cluster.identity.epoch || matches!(self.stopped, Some(Error::ReadOnly)) {
            // Either this is from before the writer had the volume, or another one has it now. The requests are
            // for that one. A snapshot never changes.
            if newest > self.cluster.identity.epoch && self.stopped.is_none() {
                self.fail(Error::TakenOver { newest });
            }
            return;
        }
        self.follow_size(revision, volume.size);
        let open: BTreeSet<_> = volume.requests.iter().map(|request| request.id).collect();
        self.tasks.started.retain(|request| open.contains(request));
        self.tasks.prepared.retain(|request, _| open.contains(request));
        self.tasks.group.retain(&open);
        self.reclaimer.metadata_changed(&volume);
        self.follow_history(&volume);
        self.collector.metadata_changed(&volume);
        self.cluster.forwardings.follow(&volume);
        self.adopting.metadata_changed(&volume);
        let former = std::mem::replace(&mut self.format, Present::of(&volume));
        self.status.compressor().switch(volume.compresses());
        if volume.is_compressed && !former.is_compressed && self.stopped.is_none() {
            self.raise_format();
        }
        if volume.format == VolumeFormat::New {
            self.map.allow_patches(self.options.patch_budget());
        }
        for request in &volume.requests {
            if self.stopped.is_none() && self.tasks.started.insert(request.id) {
                self.prepare_request(&volume, request.clone());
            }
            self.tasks.group.follow(request);
        }
    }

    fn prepare_request(&mut self, volume: &Volume, request: WriterRequest) {
        let is_point = matches!(&request.task, Task::Snapshot { name, .. } if name.starts_with(Snapshot::POINT));
        let hook = self.options.snapshot_hook.clone().filter(|_| !is_point);
        match hook.and_then(|hook| hook.prepare(volume, &request)) {
            Some(preparing) => self.start(preparing, |it| Event::Prepared(Box::new(request), it)),
            None => self.begin(request),
        }
    }

    pub(super) fn request_prepared(&mut self, request: WriterRequest, prepared: Option<Prepared>) {
        if let Some(prepared) = prepared
            && self.stopped.is_none()
            && self.tasks.started.contains(&request.id)
        {
            self.tasks.prepared.insert(request.id, prepared);
            self.begin(request.clone());
            self.tasks.group.follow(&request);
        }
    }

    fn begin(&mut self, WriterRequest { id, task, group, .. }: WriterRequest) {
        tracing::info!(volume = %self.cluster.identity.volume, ?task, "received a request");
        match task {
            Task::Snapshot { name, created_ms } => {
                let (requester, is_of_group) = (Requester::Metadata(id), group.len() > 1);
                let snapshot = NewSnapshot { name, created_ms, requester, is_of_group };
                if is_of_group {
                    self.snapshot_of_group(id, group.into_iter().collect(), snapshot);
                } else {
                    self.snapshot(snapshot);
                }
            }
            Task::Resize { size, discard } => {
                let requester = Requester::Metadata(id);
                self.accept_or_queue(Request::Resize { size, discard, requester });
            }
            Task::Flatten => self.flatten(Requester::Metadata(id)),
        }
    }

    /// Answers whoever made a request. The command that committed a result has also answered the
    /// request in the metadata.
    pub(super) fn answer<T>(&self, requester: Requester<T>, result: Result<T, Error>) {
        match (requester, result) {
            (Requester::Handle(reply), result) => {
                // The requester may be gone.
                let _ = reply.send(result);
            }
            (Requester::Metadata(request), Err(error)) => self.reject(request, &error),
            (Requester::Metadata(_), Ok(_)) => {}
        }
    }

    fn reject(&self, request: WriterRequestId, error: &Error) {
        let text = torus_base::chain(error);
        let (volume, epoch) = (self.cluster.identity.volume, self.cluster.identity.epoch);
        tracing::warn!(%volume, error = text, "cannot do what was asked");
        let command = Command::RejectRequest { volume, epoch, request, error: text };
        let cluster = self.cluster.clone();
        // If this fails, the request was withdrawn or the lock is lost, and nobody waits for the
        // answer.
        self.start(async move { cluster.execute(command).await }, |_| Event::Reported);
    }
}
