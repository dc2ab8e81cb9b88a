//! Requests in flight.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all};

use crate::check::Command;
use crate::progress::Begun;
use crate::wire::reply::RequestId;
use crate::wire::request::RequestHeader;
use crate::{Errno, Export, ExportError, Extent, ReadPiece};

/// Longer ranges than this are trimmed and zeroed in slices, so that the operation can stop when
/// the client disconnects.
const SLICE: u64 = 128 << 20;

/// A valid request without its payload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestInfo {
    pub(crate) id: RequestId,
    pub(crate) command: Command,
    pub(crate) header: RequestHeader,
}

impl RequestInfo {
    /// Memory that the request uses until its reply is sent, in bytes.
    pub(crate) fn cost(&self) -> u64 {
        match self.command {
            Command::Read { length, .. } | Command::Write { length, .. } => u64::from(length),
            _ => 0,
        }
    }
}

/// The result of a successful request.
#[derive(Debug)]
pub(crate) enum Outcome {
    Done,
    Data(Vec<ReadPiece>),
    /// For each metadata context.
    Extents(Vec<Vec<Extent>>),
    /// A shutdown ended the request early. It gets no reply.
    Unfinished,
}

/// A completed request and its result.
pub(crate) struct Finished {
    pub(crate) request: RequestInfo,
    pub(crate) result: Result<Outcome, ExportError>,
}

enum Work<'e> {
    Failed(Errno),
    Unit(BoxFuture<'e, Result<(), ExportError>>),
    Slices(BoxFuture<'e, Result<Outcome, ExportError>>),
    Read(BoxFuture<'e, Result<Vec<ReadPiece>, ExportError>>),
    Extents(BoxFuture<'e, Result<Vec<Vec<Extent>>, ExportError>>),
    Nothing,
}

/// A request that an export executes. Only the export's future is allocated for it.
pub(crate) struct PendingRequest<'e> {
    pub(crate) request: RequestInfo,
    pub(crate) payload: Bytes,
    work: Work<'e>,
    /// Set if it did not complete at once.
    pub(crate) begun: Option<Begun>,
}

impl<'e> PendingRequest<'e> {
    /// Starts a request. `contexts` are those of `BLOCK_STATUS`. `stop` ends operations in slices early.
    pub(crate) fn new(
        export: &'e dyn Export,
        contexts: &'e [String],
        stop: &'e AtomicBool,
        request: RequestInfo,
        payload: Bytes,
    ) -> Self {
        let work = match request.command {
            Command::Read { offset, length, .. } => Work::Read(export.read(offset, length)),
            Command::Write { offset, fua, .. } => {
                Work::Unit(export.write(offset, payload.clone(), fua))
            }
            Command::Flush => Work::Unit(export.flush()),
            Command::Trim { offset, length, fua } => {
                let slices = Slices { offset, length, fua };
                slices
                    .work(export, stop, move |offset, length, fua| export.trim(offset, length, fua))
            }
            Command::WriteZeroes { offset, length, no_hole, fast, .. }
                if fast && !export.zeroes_fast(offset, length, no_hole) =>
            {
                Work::Failed(Errno::NotSupported)
            }
            Command::WriteZeroes { offset, length, fua, no_hole, .. } => {
                let slices = Slices { offset, length, fua };
                slices.work(export, stop, move |offset, length, fua| {
                    export.write_zeroes(offset, length, fua, no_hole)
                })
            }
            Command::Cache { offset, length } => Work::Unit(export.cache(offset, length)),
            Command::BlockStatus { offset, length, .. } => {
                let status = contexts.iter();
                let status = status.map(|it| export.block_status(it, offset, length));
                Work::Extents(Box::pin(try_join_all(status)))
            }
            Command::Nothing | Command::Disconnect => Work::Nothing,
        };
        Self { request, payload, work, begun: None }
    }
}

/// A range that may be too long for one call.
struct Slices {
    offset: u64,
    length: u64,
    fua: bool,
}

impl Slices {
    fn work<'e>(
        self,
        export: &'e dyn Export,
        stop: &'e AtomicBool,
        call: impl Fn(u64, u64, bool) -> BoxFuture<'e, Result<(), ExportError>> + Send + 'e,
    ) -> Work<'e> {
        let Self { offset, length, fua } = self;
        if length <= SLICE {
            return Work::Unit(call(offset, length, fua));
        }
        Work::Slices(Box::pin(async move {
            let mut done = 0;
            while done < length {
                if stop.load(Ordering::Relaxed) {
                    return Ok(Outcome::Unfinished);
                }
                let slice = SLICE.min(length - done);
                call(offset + done, slice, false).await?;
                done += slice;
            }
            // A single flush makes all slices durable.
            if fua {
                export.flush().await?;
            }
            Ok(Outcome::Done)
        }))
    }
}

impl Future for PendingRequest<'_> {
    type Output = Finished;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Finished> {
        let result = match &mut self.work {
            Work::Failed(errno) => Poll::Ready(Err(ExportError::from(*errno))),
            Work::Unit(work) => work.as_mut().poll(cx).map_ok(|()| Outcome::Done),
            Work::Slices(work) => work.as_mut().poll(cx),
            Work::Read(work) => work.as_mut().poll(cx).map_ok(Outcome::Data),
            Work::Extents(work) => work.as_mut().poll(cx).map_ok(Outcome::Extents),
            Work::Nothing => Poll::Ready(Ok(Outcome::Done)),
        };
        result.map(|result| Finished { request: self.request, result })
    }
}
