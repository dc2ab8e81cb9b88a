//! Holds back the requests of volumes whose epoch is not durable yet, while those of other volumes go on.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::{JoinSet, spawn_blocking};
use torus_blockstore::{Append, Epoch, Gather, VolumeId};

use super::{PeerServer, Responder};
use crate::Request;

type Queues = Mutex<BTreeMap<VolumeId, VecDeque<(Request, Responder)>>>;

/// The parked requests of one connection. They are dropped with it.
#[derive(Default)]
pub(super) struct Parking {
    /// A volume has a queue until its last parked request was executed, so that no later one overtakes it.
    queues: Arc<Queues>,
    tasks: JoinSet<()>,
}

impl Parking {
    /// Parks a request, or returns it if it need not wait.
    pub(super) fn offer(
        &mut self,
        server: &PeerServer,
        request: Request,
        responder: Responder,
    ) -> Option<(Request, Responder)> {
        let Some(volume) = volume_of(&request) else { return Some((request, responder)) };
        let mut queues = self.queues.lock();
        if !queues.contains_key(&volume) {
            if unseen_epoch(server, &request).is_none() {
                return Some((request, responder));
            }
            while self.tasks.try_join_next().is_some() {}
            self.tasks.spawn(execute(server.clone(), Arc::clone(&self.queues), volume));
        }
        queues.entry(volume).or_default().push_back((request, responder));
        None
    }
}

/// The volume of a request whose result may depend on earlier appends that have no reply yet.
fn volume_of(request: &Request) -> Option<VolumeId> {
    match request {
        Request::Append(Append { block, .. })
        | Request::Gather(Gather { block, .. })
        | Request::Seal { block, .. }
        | Request::Put { block, .. }
        | Request::Read { block, .. }
        | Request::Fetch { block }
        | Request::SyncedLength(block) => Some(block.volume),
        Request::Fence { volume, .. } => Some(*volume),
        Request::Delete { blocks, .. } => Some(blocks.first()?.volume),
        _ => None,
    }
}

/// Only appends run on the connection's task although they may have to raise a fence.
fn unseen_epoch(server: &PeerServer, request: &Request) -> Option<Epoch> {
    let Request::Append(Append { block, epoch, .. }) = request else { return None };
    server.service().is_unseen_epoch(block.volume, *epoch).then_some(*epoch)
}

async fn execute(server: PeerServer, queues: Arc<Queues>, volume: VolumeId) {
    let next = || {
        let mut queues = queues.lock();
        let next = queues.get_mut(&volume)?.pop_front();
        if next.is_none() {
            queues.remove(&volume);
        }
        next
    };
    while let Some((request, responder)) = next() {
        if let Some(epoch) = unseen_epoch(&server, &request) {
            let service = Arc::clone(server.service());
            // If this fails, the append itself fails with the same error.
            drop(spawn_blocking(move || service.fence(volume, epoch)).await);
        }
        let outbox = responder.outbox();
        let appending = server.dispatch(request, responder);
        server.inner.syncer.begin();
        outbox.inspect(|outbox| outbox.flush());
        if let Some(appending) = appending {
            drop(appending.await);
        }
    }
}
