//! Tracks the requests that other clients have made through the metadata, and prepares guests for their snapshots.

use std::collections::{BTreeMap, BTreeSet};

use torus_metadata_core::{Snapshot, Task, Volume, WriterRequest, WriterRequestId};

use super::context::Context;
use super::event::Event;
use crate::Prepared;
use crate::request::Requester;

#[derive(Default)]
pub(super) struct Tasks {
    /// The open requests that were started.
    started: BTreeSet<WriterRequestId>,
    /// The results of the snapshot hook. Dropping one lets the guest go on.
    prepared: BTreeMap<WriterRequestId, Prepared>,
}

impl Tasks {
    /// Whether nobody waits for the result any more.
    pub(super) fn is_withdrawn(&self, requester: &Requester<()>) -> bool {
        requester.in_metadata().is_some_and(|request| !self.started.contains(&request))
    }

    /// Forgets the requests that were answered or withdrawn.
    pub(super) fn metadata_changed(&mut self, volume: &Volume) {
        let is_open = |id: &WriterRequestId| volume.requests.iter().any(|open| open.id == *id);
        self.started.retain(is_open);
        self.prepared.retain(|id, _| is_open(id));
    }

    /// Runs the snapshot hook for a new request. Returns whether the request is new and can begin at once.
    pub(super) fn prepare(
        &mut self,
        cx: &Context,
        volume: &Volume,
        request: &WriterRequest,
    ) -> bool {
        if !self.started.insert(request.id) {
            return false;
        }
        let hook = match &request.task {
            Task::Snapshot { name, .. } if name.starts_with(Snapshot::POINT) => None,
            _ => cx.options.snapshot_hook.clone(),
        };
        let Some(preparing) = hook.and_then(|hook| hook.prepare(volume, request)) else {
            return true;
        };
        let request = Box::new(request.clone());
        cx.operations.start(preparing, |prepared| Event::Prepared(request, prepared));
        false
    }

    /// The hook has run. Returns whether the request is still open, and can begin.
    pub(super) fn prepared(&mut self, request: WriterRequestId, prepared: Prepared) -> bool {
        let is_open = self.started.contains(&request);
        if is_open {
            self.prepared.insert(request, prepared);
        }
        is_open
    }

    pub(super) fn stop(&mut self) {
        self.prepared.clear();
    }
}
