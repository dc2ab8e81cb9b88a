//! A peer's part in a [delegated](torus_blockstore::Delegate) append: it fetches the bytes, or passes them on.
//!
//! The rights of the client were checked at the first peer. Every peer checks the epoch and the checksum itself.

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::{OptionFuture, join, select_ok};
use tokio::time::{Instant, timeout};
use torus_blockstore::slow::TOLERATED;
use torus_blockstore::{Append, ByteRange, Gather, GatherPart, Payload, PeerId};

use crate::{PeerError, PeerFuture, Peers, Receipt, Refusal, Relay, Request, Response};

/// Carries out a [`Request::Relay`] or a [`Request::Gather`] on the local one of `peers`. `execute` must pass a request to its
/// [`StoreService`](crate::StoreService).
pub async fn carry_out(
    peers: &dyn Peers,
    request: Request,
    execute: impl FnOnce(Request) -> PeerFuture,
) -> Result<Response, Refusal> {
    let began = Instant::now();
    let (append, reader, passed_on) = match request {
        Request::Relay(relay) => (relay.append.clone(), relay.reader, pass_on(peers, relay)),
        Request::Gather(gather) => (assemble(peers, &gather).await?, gather.holder, None),
        _ => return Err(Refusal::Invalid),
    };
    let writing = Instant::now();
    // Unlike an ordinary append, the end of a relay cannot bring a deleted block back.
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

fn pass_on(peers: &dyn Peers, Relay { append, reader, next }: Relay) -> Option<PeerFuture> {
    let (&peer, next) = next.split_first()?;
    let append = Append { past_cache: peer != reader, ..append };
    Some(peers.request(peer, Request::Relay(Relay { append, reader, next: next.to_vec() })))
}

/// Makes the append from this peer's copy of the source. Flushes wait for it, so the holder is asked too if that is slow.
/// It has just verified its copy, which is therefore in its cache.
async fn assemble(peers: &dyn Peers, gather: &Gather) -> Result<Append, Refusal> {
    let remote = assemble_from(peers, gather, gather.holder).boxed();
    let Some(local) = peers.local().filter(|local| *local != gather.holder) else {
        return remote.await;
    };
    let mut own = assemble_from(peers, gather, local).boxed();
    match timeout(TOLERATED, &mut own).await {
        Ok(Ok(append)) => Ok(append),
        Ok(Err(_)) => remote.await,
        Err(_) => select_ok([own, remote]).await.map(|(append, _)| append),
    }
}

async fn assemble_from(
    peers: &dyn Peers,
    gather: &Gather,
    peer: PeerId,
) -> Result<Append, Refusal> {
    let Gather { block, epoch, offset, crc, source, past_cache, .. } = *gather;
    let range = |part: &GatherPart| if let GatherPart::Range(it) = part { Some(*it) } else { None };
    let wanted = Vec::from_iter(gather.parts.iter().filter_map(range));
    // The own disk prefers one large read, and the network the fewest bytes.
    let span = span(&wanted).filter(|_| Some(peer) == peers.local());
    let ranges = span.map_or(wanted, |span| vec![span]);
    let answer = peers.request(peer, Request::Read { block: source, ranges }).await;
    let Response::Data(read) = answer.map_err(refusal)? else { return Err(Refusal::Invalid) };
    match joined(&gather.parts, &read, span).filter(|bytes| crc32fast::hash(bytes) == crc) {
        Some(bytes) => {
            let data = Payload::new(bytes, crc);
            Ok(Append { block, epoch, offset, data, sync: false, past_cache })
        }
        None => {
            drop(peers.request(peer, Request::Suspect { block: source }));
            Err(Refusal::Corrupt)
        }
    }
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
