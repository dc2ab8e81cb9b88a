//! Everything that can happen to the writer of a volume, and which part takes it. `TORUS_LOG=torus_volume::writer=trace` logs
//! each event.

#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use torus_blockstore::VolumeId;
use torus_blockstore::{
    BlockIndex, BlockRef, Delegated, Epoch, INodeIndex, PeerId, ReplicationError,
};
use torus_metadata_core::{
    Head, Revision, SnapshotId, Step, Volume, WriterRequest, WriterRequestId,
};

use super::Writer;
use super::rules::Work;
use crate::adoption::NextRuns;
use crate::checkpoint::LoadError;
use crate::compression::{Frames, Original};
use crate::forwarding::Moves;
use crate::log::WindowBlocks;
use crate::map::ObjectName;
use crate::planted::{InjectedBug, is_planted};
use crate::reach::Reach;
use crate::record::Header;
use crate::request::{Reply, Request, Requester};
use crate::sweep::Swept;
use crate::{Error, Prepared};

/// The first three come from outside. Each other one ends an operation that the writer has started.
#[derive(strum::IntoStaticStr, strum::EnumDiscriminants)]
#[strum_discriminants(name(EventKind), vis(pub(super)), derive(strum::EnumCount))]
pub(super) enum Event {
    Request(Request),
    MetadataChanged(Box<(Revision, Volume)>),
    /// Five seconds have passed.
    Tick,
    LockLost(Error),
    /// Other tasks have run, so the next part of the buffer can be compressed or sent.
    Yielded,
    LingerOver,
    SealsDue,
    SpaceCheckDue,
    /// An unaligned write has its whole pages now: the first one, and their content.
    PagesMerged {
        pages: Result<(u64, Bytes), Error>,
        fua: bool,
        reply: Reply<()>,
    },
    /// The peers have answered an append.
    Appended(Sent, Result<(), ReplicationError>),
    Delegated(BlockIndex, Delegated),
    /// The bytes of a gathered append, for the peers that have missed it.
    CopiesRead(BlockIndex, Vec<PeerId>, Result<Bytes, Error>),
    Sealed(BlockIndex, Result<(), ReplicationError>),
    /// The reach that a new window would have, if it is wider.
    PeersCounted(Option<Reach>),
    /// The highest epoch that the peers of a block have seen, if all have answered.
    FencesRead(Option<Epoch>, Reply<bool>),
    PastChecked(Result<(), Error>),
    WindowCommitted(Result<WindowBlocks, Error>),
    /// These closed blocks have all their copies again, or this head covers them. The log goes on in the window.
    LogMoved(Vec<BlockIndex>, Option<Head>, Result<WindowBlocks, Error>),
    MapLoaded(ObjectName, Result<Bytes, LoadError>),
    INodesReserved(Result<Vec<INodeIndex>, Error>),
    /// Other tasks have run, so the next part of the checkpoint can be encoded.
    EncodingDue,
    /// The checkpoint is the head. The list has the results of its snapshots.
    CheckpointStored(Result<Vec<Result<SnapshotId, Error>>, Error>),
    PointTaken(Result<SnapshotId, Error>),
    Prepared(Box<WriterRequest>, Option<Prepared>),
    GroupArrived(WriterRequestId, Step, Result<(), Error>),
    Resized(Requester<()>, Result<(u64, Revision), Error>),
    Flattened(Vec<Requester<()>>, Result<(), Error>),
    /// The metadata knows of a rejected request, or of a step of a group.
    Reported,
    /// The metadata has answered the request for a higher format.
    FormatRaised,
    /// Other tasks have run, so a survey or an adoption can take its next step.
    SurveyDue,
    AdoptionDue,
    /// The forwarding with this ID was opened. It belongs to this volume or to an ancestor.
    MovesOpened(VolumeId, INodeIndex, Result<Moves, LoadError>),
    MovesRead(Result<NextRuns, LoadError>),
    ReadAhead,
    /// The scattered pages of the chunk with this number.
    ChunkRead(u64, Vec<Original>, Frames),
    /// Closing has waited long enough for a sweep.
    SweepOverdue,
    VictimRead(Victim, Duration),
    VictimCompressed(Victim),
    RestOver,
    /// This many blocks were deleted, except on some peers.
    Deleted(u64, Result<Vec<PeerId>, Error>),
    /// The peers have reported the space of this many deleted blocks.
    SpaceReported(u64),
    /// `None` if a sweep is not useful yet.
    Swept(Result<Option<Swept>, Error>),
}

/// An append that ends at offset `end` of a block.
pub(super) struct Sent {
    pub(super) index: BlockIndex,
    pub(super) end: u32,
    pub(super) sync: bool,
    pub(super) bytes: usize,
    pub(super) at: Instant,
}

/// A block that was read to copy its live pages.
pub(super) struct Victim {
    pub(super) number: u32,
    /// Identifies the block: its number may be reused while it is read.
    pub(super) block: BlockRef,
    /// `None` if no intact copy can be read now.
    pub(super) content: Option<(Vec<Header>, Pages)>,
    /// Set when its live pages were compressed.
    pub(super) frames: Option<Frames>,
}

/// Where the pages of a victim are.
pub(super) enum Pages {
    /// The whole block, decrypted.
    Here(Bytes),
    /// This peer has verified them.
    With(PeerId),
}

impl Writer {
    /// Takes one event. [`pump`](Self::pump) starts what follows from it.
    pub(super) fn step(&mut self, event: Event) {
        tracing::trace!(volume = %self.cx.volume(), event = <&str>::from(&event));
        self.cx.operations.ended(&event);
        match event {
            Event::LockLost(error)
            | Event::PastChecked(Err(error))
            | Event::WindowCommitted(Err(error))
            | Event::LogMoved(.., Err(error))
            | Event::INodesReserved(Err(error))
            | Event::CheckpointStored(Err(error))
            | Event::Deleted(_, Err(error)) => self.fail(error),
            // These only end an exclusive operation, or give `pump` a turn.
            Event::Yielded
            | Event::SpaceCheckDue
            | Event::PastChecked(Ok(()))
            | Event::Reported
            | Event::FormatRaised
            | Event::SurveyDue
            | Event::ReadAhead
            | Event::SweepOverdue => {}
            Event::Request(request) => self.request(request),
            Event::MetadataChanged(newest) => self.metadata_changed(newest.0, &newest.1),
            Event::Tick => self.tick(),
            Event::LingerOver => self.buffer.end_linger(),
            Event::SealsDue => self.cx.send_ready_seals(),
            Event::PagesMerged { pages: Err(error), reply, .. } => _ = reply.send(Err(error)),
            Event::PagesMerged { pages: Ok((page, data)), fua, reply } => {
                if self.phase.takes_changes() {
                    self.accept_pages(page, data.into(), fua, reply);
                }
            }
            Event::Appended(sent, Ok(())) => self.cx.appended(&sent),
            Event::Delegated(index, outcome) => self.cx.delegated(index, outcome),
            Event::CopiesRead(index, lacking, bytes) => self.copies_read(index, lacking, bytes),
            Event::Sealed(index, Ok(())) => self.cx.log.sealed(index),
            Event::Appended(Sent { index, .. }, Err(error)) | Event::Sealed(index, Err(error)) => {
                self.peers_failed(index, error);
            }
            Event::PeersCounted(wider) => self.peers_counted(wider),
            Event::FencesRead(Some(newest), _reply) if newest > self.cx.epoch() => {
                self.fail(Error::TakenOver { newest });
            }
            Event::FencesRead(newest, reply) => _ = reply.send(Ok(newest.is_some())),
            Event::WindowCommitted(Ok(window)) => self.windows.add(&mut self.cx, window),
            Event::LogMoved(closed, head, Ok(window)) => self.log_moved(closed, head, window),
            Event::MapLoaded(name, bytes) => self.map_loaded(name, bytes),
            Event::INodesReserved(Ok(inodes)) => self.checkpoints.inodes_reserved(inodes),
            Event::EncodingDue => self.encode_checkpoint(),
            Event::CheckpointStored(Ok(taken)) => self.checkpoint_stored(taken),
            Event::PointTaken(taken) => {
                self.history.taken(&self.cx, self.checkpoints.head(), taken)
            }
            Event::Prepared(request, prepared) => self.request_prepared(&request, prepared),
            Event::GroupArrived(request, step, result) => self.group_arrived(request, step, result),
            Event::Resized(requester, result) => self.resizing.end(&self.cx, requester, result),
            Event::Flattened(waiting, result) => {
                waiting.into_iter().for_each(|requester| self.cx.answer(requester, result.clone()));
            }
            Event::AdoptionDue => self.adopting.wake(),
            Event::MovesOpened(volume, id, moves) => {
                self.adopting.opened(&self.cx, volume, id, moves)
            }
            Event::MovesRead(runs) => self.adopting.runs_read(&self.cx, runs),
            Event::ChunkRead(chunk, pages, frames) => self.chunk_read(chunk, pages, frames),
            Event::VictimRead(victim, took) => self.collector.victim_read(&self.cx, victim, took),
            Event::VictimCompressed(victim) => self.collector.victim_ready(victim),
            Event::RestOver => self.collector.rest_over(),
            Event::Deleted(count, Ok(failed)) => self.deleted(count, &failed),
            Event::SpaceReported(count) => self.reclaimer.reported(count),
            Event::Swept(result) => self.swept(result),
        }
    }

    fn copies_read(
        &mut self,
        index: BlockIndex,
        lacking: Vec<PeerId>,
        bytes: Result<Bytes, Error>,
    ) {
        match bytes {
            Ok(bytes) => self.cx.copies_read(index, lacking, bytes),
            // The log cannot go on without them. A recovery ends it before their record.
            Err(error) if self.cx.is_delegating(index) => self.fail(error),
            Err(_) => {}
        }
    }

    /// Peers of a block failed an append or a seal.
    fn peers_failed(&mut self, index: BlockIndex, error: ReplicationError) {
        let lost = match error {
            ReplicationError::Fenced { newest } => return self.fail(Error::TakenOver { newest }),
            ReplicationError::Lost { failed } => failed,
        };
        // Otherwise it is a late error of a block that is stored on other peers already.
        if self.may(Work::MoveAfterFailure) && self.cx.log.is_open(index) {
            let volume = self.cx.volume();
            tracing::warn!(%volume, ?lost, "peers failed; continuing without them");
            self.reclaimer.peers_failed(&lost);
            self.windows.leave(&mut self.cx, self.checkpoints.head(), lost.into_iter().collect());
        }
    }

    fn peers_counted(&mut self, wider: Option<Reach>) {
        let Some(wider) = wider.filter(|_| !is_planted(InjectedBug::ReturnedPeer)) else { return };
        if self.may(Work::Move) {
            self.windows.widen(&mut self.cx, self.checkpoints.head(), &wider);
        } else {
            self.windows.check_later();
        }
    }

    fn log_moved(&mut self, closed: Vec<BlockIndex>, head: Option<Head>, window: WindowBlocks) {
        closed.into_iter().for_each(|index| self.cx.log.sealed(index));
        match head {
            Some(head) => {
                self.checkpoints.head_moved(head);
                self.cx.log.skip_to(window.first);
            }
            None => self.checkpoints.make_due(),
        }
        self.windows.add(&mut self.cx, window);
    }

    fn map_loaded(&mut self, name: ObjectName, bytes: Result<Bytes, LoadError>) {
        match self.paging.loaded(&mut self.cx, self.checkpoints.head(), name, bytes) {
            Ok(parked) => {
                self.adopting.wake();
                parked.into_iter().for_each(|request| self.look_up(request));
            }
            Err(error) => self.fail(error.into()),
        }
    }

    fn request_prepared(&mut self, request: &WriterRequest, prepared: Option<Prepared>) {
        if let Some(prepared) = prepared
            && self.phase.takes_changes()
            && self.tasks.prepared(request.id, prepared)
        {
            self.begin_task(request);
            self.group.follow(request);
        }
    }

    fn group_arrived(&mut self, request: WriterRequestId, step: Step, result: Result<(), Error>) {
        if let Some(snapshot) = self.group.arrived(&self.cx, request, step, result) {
            self.snapshot(snapshot);
        }
    }

    fn chunk_read(&mut self, chunk: u64, pages: Vec<Original>, frames: Frames) {
        // Otherwise the chunk is read again later.
        if pages.is_empty() || self.may_reorder() {
            self.scans.reorder(&mut self.cx, &self.reclaimer, chunk, pages, frames);
        }
    }
}
