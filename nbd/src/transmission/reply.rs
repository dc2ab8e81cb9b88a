//! Encodes the results of requests as simple or structured replies.

use bytes::Bytes;
use torus_base::chain;
use tracing::warn;

use crate::check::{Command, ConnectionParams};
use crate::outbox::Outbox;
use crate::pending::{Finished, Outcome, RequestInfo};
use crate::wire::Headers;
use crate::wire::reply::{self, RequestId};
use crate::{Errno, ExportError, ReadPiece};

/// The content of holes, for clients without structured replies.
static ZEROES: [u8; 64 * 1024] = [0; 64 * 1024];

/// Replies with an error.
pub(super) fn error(outbox: &mut Outbox, params: &ConnectionParams, id: RequestId, errno: Errno) {
    if params.headers.have_chunks() {
        reply::error(outbox.tail(), id, errno);
    } else {
        reply::simple(outbox.tail(), id.cookie, Some(errno));
    }
}

/// Replies to a request that the export has completed.
pub(super) fn finished(outbox: &mut Outbox, params: &ConnectionParams, finished: Finished) {
    let Finished { request, result } = finished;
    let RequestInfo { id, command, .. } = request;
    let failed = match (result, command) {
        (Ok(Outcome::Data(data)), Command::Read { offset, length, whole }) => {
            let found = data.iter().map(ReadPiece::size).sum::<u64>();
            if found == u64::from(length) {
                return read(outbox, params, id, Read { offset, length, whole, data });
            }
            // The client expects exactly the requested length. Any other would break the protocol.
            warn!(offset, length, found, "the export returned a wrong number of bytes");
            Errno::Io
        }
        (Ok(Outcome::Extents(extents)), Command::BlockStatus { length, only_one, .. }) => {
            let limit = if only_one { 1 } else { reply::MAX_EXTENTS / extents.len().max(1) };
            let found = extents.iter().map(|it| reply::runs(it, length, limit.max(1)));
            let found: Vec<_> = found.collect();
            if !found.is_empty() && found.iter().all(|runs| !runs.is_empty()) {
                return reply::block_status(outbox.tail(), id, &found);
            }
            warn!("the export returned no extents");
            Errno::Io
        }
        (Ok(Outcome::Unfinished), _) => return,
        (Ok(_), _) => return done(outbox, params, &request),
        (Err(error), _) => report(&error, &command),
    };
    error(outbox, params, id, failed);
}

/// Replies to a successful request without data. With structured replies, only reads need a
/// structured reply (section "Simple reply message").
fn done(outbox: &mut Outbox, params: &ConnectionParams, request: &RequestInfo) {
    let needs_chunk = match params.headers {
        Headers::Simple => false,
        Headers::Structured => matches!(request.command, Command::Nothing),
        Headers::Extended => true,
    };
    if needs_chunk {
        reply::none(outbox.tail(), request.id);
    } else {
        reply::simple(outbox.tail(), request.id.cookie, None);
    }
}

fn report(error: &ExportError, command: &Command) -> Errno {
    match error.errno() {
        // These are expected.
        Errno::NotSupported | Errno::ShuttingDown => {}
        _ => warn!(?command, error = %chain(error), "a request failed"),
    }
    error.errno()
}

struct Read {
    offset: u64,
    length: u32,
    whole: bool,
    data: Vec<ReadPiece>,
}

fn read(outbox: &mut Outbox, params: &ConnectionParams, id: RequestId, read: Read) {
    let Read { offset, length, whole, mut data } = read;
    data.retain(|piece| piece.size() > 0);
    if !params.headers.have_chunks() {
        reply::simple(outbox.tail(), id.cookie, None);
        return data.into_iter().for_each(|piece| push(outbox, piece));
    }
    // Send one chunk for consecutive pieces of the same kind, or a single chunk if the client
    // requires that.
    let mut pieces = data.into_iter();
    let (mut at, mut left) = (offset, length);
    while let Some(first) = pieces.as_slice().first() {
        let count = match whole {
            true => pieces.len(),
            false => pieces.as_slice().iter().take_while(|p| is_hole(p) == is_hole(first)).count(),
        };
        let run = &pieces.as_slice()[..count];
        let size = run.iter().map(ReadPiece::size).sum::<u64>();
        // The pieces are as long as the request in total, so this fits.
        let size = u32::try_from(size).unwrap_or(left);
        let last = size == left;
        if run.iter().all(is_hole) {
            reply::hole(outbox.tail(), last, id, at, size);
            pieces.by_ref().take(count).for_each(drop);
        } else {
            reply::data(outbox.tail(), last, id, at, size);
            pieces.by_ref().take(count).for_each(|piece| push(outbox, piece));
        }
        at += u64::from(size);
        left -= size;
    }
}

fn is_hole(piece: &ReadPiece) -> bool {
    matches!(piece, ReadPiece::Hole(_))
}

/// Appends the data of a piece. A hole becomes zeroes.
fn push(outbox: &mut Outbox, piece: ReadPiece) {
    match piece {
        ReadPiece::Data(data) => outbox.push(data),
        ReadPiece::Hole(length) => {
            let mut left = length as usize;
            while left > 0 {
                let size = left.min(ZEROES.len());
                outbox.push(Bytes::from_static(&ZEROES[..size]));
                left -= size;
            }
        }
    }
}
