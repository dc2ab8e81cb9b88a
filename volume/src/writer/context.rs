//! What all parts of the writer work on: the cluster, the log and the map, and the way of the log to its peers.

use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::{Epoch, VolumeId};
use torus_metadata_core::Command;

use super::event::Event;
use super::operations::Operations;
use super::outgoing::Outgoing;
use crate::cluster::Cluster;
use crate::log::Log;
use crate::map::Map;
use crate::request::Requester;
use crate::status::Status;
use crate::{Error, Options};

pub(super) struct Context {
    pub(super) cluster: Cluster,
    pub(super) options: Options,
    pub(super) status: Status,
    pub(super) log: Log,
    pub(super) map: Map,
    pub(super) operations: Operations,
    pub(super) outgoing: Outgoing,
    last_request: Option<Instant>,
}

impl Context {
    pub(super) fn new(
        cluster: Cluster,
        options: Options,
        status: Status,
        log: Log,
        map: Map,
    ) -> Self {
        Self {
            outgoing: Outgoing::new(&options, cluster.identity.block_size),
            operations: Operations::new(),
            last_request: None,
            cluster,
            options,
            status,
            log,
            map,
        }
    }

    pub(super) fn volume(&self) -> VolumeId {
        self.cluster.identity.volume
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.cluster.identity.epoch
    }

    /// In bytes.
    pub(super) fn block_size(&self) -> u32 {
        self.cluster.identity.block_size
    }

    /// Seconds since 1970.
    pub(super) fn second(&self) -> u64 {
        (self.options.wall_clock)() / 1000
    }

    pub(super) fn note_requests(&mut self) {
        self.last_request = Some(Instant::now());
    }

    /// Whether no client has made a request for this long.
    pub(super) fn is_quiet_for(&self, time: Duration) -> bool {
        self.last_request.is_none_or(|last| last.elapsed() >= time)
    }

    /// Answers a request. The command that committed a result has also answered the request in the metadata.
    pub(super) fn answer<T>(&self, requester: Requester<T>, result: Result<T, Error>) {
        match (requester, result) {
            // The requester may be gone.
            (Requester::Handle(reply), result) => _ = reply.send(result),
            (Requester::Metadata(_), Ok(_)) => {}
            (Requester::Metadata(request), Err(error)) => {
                let volume = self.volume();
                let error = torus_base::chain(&error);
                tracing::warn!(%volume, error, "cannot do what was asked");
                // If this fails, the request was withdrawn or the lock is lost, and nobody waits for the answer.
                self.report(Command::RejectRequest { volume, epoch: self.epoch(), request, error });
            }
        }
    }

    /// Sends a command whose result does not matter to this writer.
    pub(super) fn report(&self, command: Command) {
        let cluster = self.cluster.clone();
        self.operations.start(async move { cluster.execute(command).await }, |_| Event::Reported);
    }
}
