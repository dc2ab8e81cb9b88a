//! Everything that can happen to the writer of a volume, and who takes it. `TORUS_LOG=torus_volume::writer=trace` logs
//! each event.

#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use torus_blockstore::VolumeId;
use torus_blockstore::{BlockIndex, BlockRef, Epoch, INodeIndex, PeerId, ReplicationError};
use torus_metadata_core::{
    Head, Revision, SnapshotId, Step, Volume, WriterRequest, WriterRequestId,
};

use super::Writer;
use super::copies::{Frames, Original};
use crate::adoption::NextRuns;
use crate::checkpoint::LoadError;
use crate::forwarding::Moves;
use crate::log::WindowBlocks;
use crate::map::ObjectName;
use crate::reach::Reach;
use crate::record::Header;
use crate::request::{Reply, Request, Requester};
use crate::sweep::Swept;
use crate::{Error, Prepared};

/// The first three come from outside. Each other one ends an operation that the writer has started.
#[derive(strum::IntoStaticStr)]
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
    PagesMerged(Result<(u64, Bytes), Error>, Unaligned),
    /// The peers have answered an append.
    Appended(Sent, Result<(), ReplicationError>),
    Sealed(BlockIndex, Result<(), ReplicationError>),
    /// What a new window could reach, if that is more.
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
    /// With the results of its snapshots.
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
    /// The forwarding with this ID, of this volume or an ancestor.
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
    pub(super) content: Option<(Vec<Header>, Bytes)>,
    /// Set when its live pages were compressed.
    pub(super) frames: Option<Frames>,
}

/// How an unaligned write is answered.
pub(super) struct Unaligned {
    pub(super) fua: bool,
    pub(super) reply: Reply<()>,
}

impl Writer {
    /// Takes one event. [`pump`](Self::pump) starts what follows from it.
    pub(super) fn step(&mut self, event: Event) {
        tracing::trace!(volume = %self.cluster.identity.volume, event = <&str>::from(&event));
        match event {
            Event::LockLost(error)
            | Event::PastChecked(Err(error))
            | Event::WindowCommitted(Err(error))
            | Event::LogMoved(.., Err(error))
            | Event::INodesReserved(Err(error))
            | Event::CheckpointStored(Err(error))
            | Event::Deleted(_, Err(error)) => self.fail(error),
            Event::Appended(Sent { index, .. }, Err(error)) | Event::Sealed(index, Err(error)) => {
                self.peers_lost(index, error)
            }
            Event::Request(request) => self.request(request),
            Event::MetadataChanged(newest) => self.metadata_changed(newest.0, newest.1),
            Event::Tick => self.tick(),
            Event::Yielded => self.buffer.is_yielding = false,
            Event::PastChecked(Ok(())) => self.windows.is_checking_past = false,
            Event::Reported => {}
            Event::LingerOver => self.buffer.end_linger(),
            Event::SealsDue => self.seals_due(),
            Event::SpaceCheckDue => self.admission.is_space_check_scheduled = false,
            Event::PagesMerged(merged, write) => self.pages_merged(merged, write),
            Event::Appended(sent, Ok(())) => self.appended(&sent),
            Event::Sealed(index, Ok(())) => self.log.sealed(index),
            Event::PeersCounted(possible) => self.peers_counted(possible),
            Event::FencesRead(newest, reply) => self.fences_read(newest, reply),
            Event::WindowCommitted(Ok(window)) => self.window_committed(window),
            Event::LogMoved(closed, head, Ok(window)) => self.log_moved(closed, head, window),
            Event::MapLoaded(name, bytes) => self.object_loaded(name, bytes),
            Event::INodesReserved(Ok(inodes)) => self.checkpoints.inodes_reserved(inodes),
            Event::EncodingDue => self.encode_checkpoint(),
            Event::CheckpointStored(Ok(taken)) => self.checkpoint_stored(taken),
            Event::PointTaken(taken) => self.point_taken(taken),
            Event::Prepared(request, prepared) => self.request_prepared(*request, prepared),
            Event::GroupArrived(request, step, result) => self.group_arrived(request, step, result),
            Event::Resized(requester, result) => self.end_resize(requester, result),
            Event::Flattened(waiting, result) => {
                waiting.into_iter().for_each(|it| self.answer(it, result.clone()))
            }
            Event::FormatRaised => self.is_raising_format = false,
            Event::SurveyDue => self.collector.is_yielding = false,
            Event::AdoptionDue => self.adopting.is_due = true,
            Event::MovesOpened(volume, id, moves) => self.moves_opened(volume, id, moves),
            Event::MovesRead(runs) => self.moves_read(runs),
            Event::ReadAhead => self.scans.is_reading_ahead = false,
            Event::ChunkRead(chunk, pages, frames) => self.chunk_read(chunk, pages, frames),
            Event::SweepOverdue => self.awaits_sweep = false,
            Event::VictimRead(victim, took) => self.victim_read(victim, took),
            Event::VictimCompressed(victim) => self.collected(victim),
            Event::RestOver => self.collector.rests -= 1,
            Event::Deleted(count, Ok(failed)) => self.deleted(count, &failed),
            Event::SpaceReported(count) => self.reclaimer.reported(count),
            Event::Swept(result) => self.swept(result),
        }
    }
}
