//! What all parts of the writer work on: the cluster, the log and the map, and the way of the log to its peers.

use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::{Epoch, VolumeId};
use torus_metadata_core::Command;

use super::event::{Event, Sent};
use super::flight::Flight;
use super::operations::Operations;
use super::seals::{HELD_FOR, Seals};
use crate::cluster::Cluster;
use crate::log::{Log, PoolOp};
use crate::map::Map;
use crate::request::Requester;
use crate::status::Status;
use crate::{Error, Options};

/// The times of smaller appends say little about the link.
const MEASURED_BYTES_MIN: usize = 32 << 10;

pub(super) struct Context {
    pub(super) cluster: Cluster,
    pub(super) options: Options,
    pub(super) status: Status,
    pub(super) log: Log,
    pub(super) map: Map,
    pub(super) operations: Operations,
    flight: Flight,
    seals: Seals,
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
            flight: Flight::new(options.buffer_bytes / 2),
            seals: Seals::new(options.buffer_bytes, cluster.identity.block_size),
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

    pub(super) fn tick(&mut self) {
        self.flight.restart();
    }

    /// Sends an append, or holds a seal back.
    pub(super) fn send(&mut self, op: PoolOp) {
        match op {
            PoolOp::Append { peers, append, end } => {
                if append.sync {
                    // They go first, so that they share its sync.
                    self.send_seals();
                }
                let sent = Sent {
                    index: append.block.index,
                    end,
                    sync: append.sync,
                    bytes: append.data.length(),
                    at: Instant::now(),
                };
                let appended = self.cluster.pool.append(peers, append);
                self.operations.start(appended, |result| Event::Appended(sent, result));
            }
            PoolOp::Seal { peers, block, seal } => self.seals.hold(peers, block, seal),
        }
    }

    /// All peers have acknowledged an append.
    pub(super) fn appended(&mut self, sent: &Sent) {
        if !sent.sync && sent.bytes >= MEASURED_BYTES_MIN {
            self.flight.acknowledged(sent.bytes, sent.at.elapsed(), self.log.unacknowledged());
        }
        self.log.acknowledged(sent.index, sent.end, sent.sync);
    }

    /// Whether more bytes may be on their way to the peers.
    pub(super) fn has_room_in_flight(&self) -> bool {
        self.log.unacknowledged() < self.flight.limit()
    }

    /// By how many bytes the unsealed blocks exceed their limit.
    pub(super) fn unsealed_excess(&self) -> usize {
        self.seals.excess(&self.log) * self.block_size() as usize
    }

    /// Sends the seals that are held back if there are enough, and otherwise starts their timer.
    pub(super) fn continue_seals(&mut self) {
        if self.seals.are_due(&self.log) {
            self.send_seals();
        } else if !self.seals.is_empty() {
            self.operations.wake_after(HELD_FOR, Event::SealsDue);
        }
    }

    pub(super) fn send_seals(&mut self) {
        for (peers, block, seal) in self.seals.take() {
            let sealed = self.cluster.pool.seal(peers, block, self.epoch(), seal);
            self.operations.start(sealed, move |result| Event::Sealed(block.index, result));
        }
    }

    /// For a log that moves, as that seals its blocks, or that has failed.
    pub(super) fn drop_held_seals(&mut self) {
        self.seals.take();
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
