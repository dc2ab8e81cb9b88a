//! A peer's part in a [delegated](torus_blockstore::Delegate) append: it fetches the bytes, or passes them on.
//!
//! The rights of the client were checked at the first peer. Every peer checks the epoch and the checksum itself.

use bytes::{Bytes, BytesMut};
use futures::future::{OptionFuture, join};
use tokio::time::Instant;
use torus_blockstore::{Append, ByteRange, Gather, GatherPart, Payload};

use crate::{PeerError, PeerFuture, Peers, Receipt, Refusal, Relay, Request, Response};

/// Carries out a [`Request::Relay`] or a [`Request::Gather`] on the local one of `peers`. `execute` must pass a request to its
/// [`StoreService`](crate::StoreService).
pub async fn carry_out(
    peers: &dyn Peers,
    request: Request,
    execute: impl FnOnce(Request) -> PeerFuture,
) -> Result<Response, Refusal> {
    let began = Instant::now();
    let Relay { append, reader, next } = match request {
        Request::Relay(relay) => relay,
        Request::Gather(gather) => Relay {
            append: assemble(peers, &gather).await?,
            reader: gather.holder,
            next: Vec::new(),
        },
        _ => return Err(Refusal::Invalid),
    };
    let passed_on = next.split_first().map(|(&peer, next)| {
        let append = Append { past_cache: peer != reader, ..append.clone() };
        peers.request(peer, Request::Relay(Relay { append, reader, next: next.to_vec() }))
    });
    let writing = Instant::now();
    let stored = execute(Request::Relay(Relay { append, reader, next: Vec::new() }));
    let stored = async { stored.await.map(|_| writing.elapsed()) };
    let (disk, others) = join(stored, OptionFuture::from(passed_on)).await;
    let others = match others {
        Some(Ok(Response::Receipt(others))) => others,
        _ => Receipt::default(),
    };
    let disk = disk.map_err(refusal)?.max(others.disk);
    Ok(Response::Receipt(Receipt {
        peers: others.peers.saturating_add(1),
        took: began.elapsed(),
        disk,
    }))
}

/// Makes the append from this peer's copy of the source, or else from that of the holder.
async fn assemble(peers: &dyn Peers, gather: &Gather) -> Result<Append, Refusal> {
    let Gather { block, epoch, offset, crc, source, holder, past_cache, .. } = *gather;
    let range = |part: &GatherPart| if let GatherPart::Range(it) = part { Some(*it) } else { None };
    let wanted = Vec::from_iter(gather.parts.iter().filter_map(range));
    let mut failure = Refusal::NoSuchBlock;
    for peer in peers.local().filter(|local| *local != holder).into_iter().chain([holder]) {
        // The own disk prefers one large read, and the network the fewest bytes.
        let span = span(&wanted).filter(|_| Some(peer) == peers.local());
        let ranges = span.map_or_else(|| wanted.clone(), |span| vec![span]);
        failure = match peers.request(peer, Request::Read { block: source, ranges }).await {
            Ok(Response::Data(read)) => match joined(&gather.parts, &read, span) {
                Some(bytes) if crc32fast::hash(&bytes) == crc => {
                    let data = Payload::new(bytes, crc);
                    return Ok(Append { block, epoch, offset, data, sync: false, past_cache });
                }
                _ => {
                    drop(peers.request(peer, Request::Suspect { block: source }));
                    Refusal::Corrupt
                }
            },
            Ok(_) => Refusal::Invalid,
            Err(error) => refusal(error),
        };
    }
    Err(failure)
}

/// The shortest range that contains all of these.
fn span(ranges: &[ByteRange]) -> Option<ByteRange> {
    let offset = ranges.iter().map(|it| it.offset).min()?;
    let end = ranges.iter().map(|it| it.offset.saturating_add(it.length)).max()?;
    Some(ByteRange { offset, length: end - offset })
}

/// The bytes of all parts. `read` has this `span` of the source, or else just the ranges of the parts.
fn joined(parts: &[GatherPart], read: &[u8], span: Option<ByteRange>) -> Option<Bytes> {
    let (mut bytes, mut next) = (BytesMut::with_capacity(read.len() + 8192), 0);
    for part in parts {
        bytes.extend_from_slice(match part {
            GatherPart::Bytes(bytes) => bytes,
            GatherPart::Range(range) => {
                let start = span.map_or(next, |span| (range.offset - span.offset) as usize);
                next = start + range.length as usize;
                read.get(start..next)?
            }
        });
    }
    Some(bytes.freeze())
}

/// The client only learns that this peer lacks the append.
fn refusal(error: PeerError) -> Refusal {
    if let PeerError::Refused(refusal) = error { refusal } else { Refusal::NoSuchBlock }
}

#[cfg(test)]
mod tests;
