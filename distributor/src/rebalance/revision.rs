//! Revises the [survey](crate::service::survey) when peers have stopped or returned, without a look at its blocks.
//!
//! Each span has a [forecast](crate::service::forecast) of its count. That assumes that a peer which is up has its copies,
//! so one that has returned must first prove this by digests. The spans without proof or forecast are counted again.

use std::collections::BTreeSet;

use futures::{FutureExt, StreamExt, stream};
use torus_blockstore::PeerId;

use super::comparison::{ask, covers, equal_ranges};
use super::context::Context;
use crate::service::StoreService;
use crate::service::listing::{first_in, last_in};
use crate::service::spans::Span;
use crate::service::survey::Survey;
use crate::{Digest, DigestQuery, NameRange, Placer};

/// How many spans of copies are compared at first. The other peer has to place the blocks at both ends of each range.
const SPANS_AT_ONCE: usize = 256;
/// The same for pieces, which are compared by whole volumes.
const VOLUMES_AT_ONCE: usize = 8;
/// How many peers are asked at the same time.
const PEERS_AT_ONCE: usize = 8;

/// The count will hold for the peers that are `up`. Those that have `changed` may have restarted since the last revision.
pub(super) async fn revise(
    context: &Context,
    ring: &Placer,
    up: &BTreeSet<PeerId>,
    changed: &BTreeSet<PeerId>,
) {
    let survey = &context.service.survey;
    let (running, mut down): (BTreeSet<_>, _) =
        context.others().into_iter().partition(|peer| up.contains(peer));
    let returned = running.intersection(changed).copied();
    let prove = |peer| unproven(context, ring, peer).map(move |spans| (peer, spans)).boxed();
    let mut proofs = stream::iter(Vec::from_iter(returned.map(prove))).buffered(PEERS_AT_ONCE);
    while let Some((peer, unproven)) = proofs.next().await {
        match unproven {
            Some(spans) => spans.iter().for_each(|it| survey.lock().forget_all(it.first, it.last)),
            None if context.peers.is_up(peer) => return *survey.lock() = Survey::default(),
            None => _ = down.insert(peer),
        }
    }
    survey.lock().revise(&down, |peers| ring.domains().hosts(peers) == 1);
}

/// Computes the digests of all local blocks, so that the next revision finds them.
pub(super) async fn prepare(context: &Context) {
    shared_with(context, context.this_peer).await;
}

/// The local spans of which the peer may lack a copy or a piece. `None` if it gives no digests.
async fn unproven(context: &Context, ring: &Placer, peer: PeerId) -> Option<Vec<Span<Digest>>> {
    let spans = shared_with(context, peer).await?;
    let (pieces, copies): (Vec<_>, Vec<_>) = spans.into_iter().partition(Span::has_pieces);
    // Other peers have other pieces of the same blocks, and their names are far apart. Only whole volumes are alike.
    let volumes = pieces.chunk_by(|one, other| one.first.volume == other.first.volume);
    let volumes = Vec::from_iter(volumes.filter_map(|spans| {
        let first = spans.first()?.first;
        let last = last_in(first.volume)?;
        Some(Span { first, last, value: spans.iter().map(|span| span.value).sum() })
    }));
    let ask = |ranges| {
        ask(context, peer, DigestQuery { peer: context.this_peer, ring: ring.version(), ranges })
    };
    let mut unproven = Vec::new();
    for (spans, at_once) in [(copies, SPANS_AT_ONCE), (volumes, VOLUMES_AT_ONCE)] {
        let mut after = None;
        for spans in spans.chunks(at_once) {
            let (first, last) = (spans.first()?.first, spans.last()?.last);
            let after = after.replace(last).unwrap_or_else(|| first_in(first.volume));
            // Nothing has to be proven for blocks that the peer has no part of.
            let shared = || spans.iter().filter(|span| span.value.copies > 0);
            if shared().next().is_some() {
                let expected = Vec::from_iter(spans.iter().map(|span| (span.last, span.value)));
                let equal = equal_ranges(&expected, NameRange { after, last }, 1, ask).await?;
                unproven.extend(shared().filter(|span| !covers(&equal, span.last)).cloned());
            }
        }
    }
    Some(unproven)
}

/// All local spans, each with the digest of what the peer should have too.
async fn shared_with(context: &Context, peer: PeerId) -> Option<Vec<Span<Digest>>> {
    let mut spans: Vec<Span<Digest>> = Vec::new();
    loop {
        let after = spans.last().map(|span| span.last);
        let next = move |service: &StoreService| {
            service.digests.of_spans(&**service.store(), peer, after, SPANS_AT_ONCE)
        };
        match context.run_blocking(next).await?? {
            more if more.is_empty() => return Some(spans),
            more => spans.extend(more),
        }
    }
}
