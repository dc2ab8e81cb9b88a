//! The client's part in a [delegated](Delegate) append. It judges no peer: the ordinary append after a miss does.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout};
use torus_blockstore::{Append, BlockRef, Delegate, Delegated, Gather, PeerId, VolumeId};
use torus_metadata_core::{Peer, host_of};

use super::{Distributor, Shared, read_many};
use crate::hedge::HEDGE_DELAY;
use crate::outliers::Doubt;
use crate::protocol::NEXT_MAX;
use crate::{Relay, Request, Response};

impl Delegate for Distributor {
    fn outline(&self, block: BlockRef) -> BoxFuture<'static, Option<(PeerId, Bytes)>> {
        let shared = &self.shared;
        let has_copies = shared.expected_stripe(block).is_none();
        let peer = shared.good_places(&block).first().copied().filter(|_| has_copies);
        let asked = peer.map(|peer| (peer, shared.peers.request(peer, Request::Outline(block))));
        Box::pin(async move {
            let (peer, answer) = asked?;
            let Ok(Ok(Response::Data(outline))) = timeout(HEDGE_DELAY, answer).await else {
                return None;
            };
            Some((peer, outline))
        })
    }

    fn gather(
        &self,
        peers: Vec<PeerId>,
        gather: Gather,
        give_up: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Delegated> {
        let reader = self.shared.reader_among(&peers);
        let requests = self.shared.healthy(&peers).map(|peer| {
            let gather = Gather { past_cache: Some(peer) != reader, ..gather.clone() };
            (vec![peer], Request::Gather(gather))
        });
        let (shared, holder) = (Arc::clone(&self.shared), gather.holder);
        let outcome = self.shared.delegate(peers.clone(), requests, give_up);
        Box::pin(outcome.inspect(move |outcome| {
            if !outcome.lacking.is_empty() {
                read_many::exclude(&shared, holder, Doubt::Late);
            }
        }))
    }

    fn relay(
        &self,
        peers: Vec<PeerId>,
        append: Append,
        give_up: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Delegated> {
        let shared = &self.shared;
        let (near, mut far): (Vec<_>, Vec<_>) =
            shared.healthy(&peers).partition(|peer| shared.peers.is_on_this_host(*peer));
        shared.order_chain(&mut far, append.block.volume);
        let reader = shared.reader_among(&peers);
        let requests = near.chunks(1).chain(far.chunks(1 + NEXT_MAX)).map(|chain| {
            let reader = reader.unwrap_or(chain[0]);
            let append = Append { past_cache: chain[0] != reader, ..append.clone() };
            (chain.to_vec(), Request::Relay(Relay { append, reader, next: chain[1..].to_vec() }))
        });
        shared.delegate(peers.clone(), requests, give_up)
    }
}

impl Shared {
    /// Readers prefer the first of the nearest peers, so only that one should cache new data.
    pub(super) fn reader_among(&self, peers: &[PeerId]) -> Option<PeerId> {
        peers.iter().copied().min_by_key(|peer| self.distance(*peer))
    }

    /// With the same order for all blocks of a volume, two peers seldom send to a third at once. The host of the metadata's
    /// leader comes last, and sends nothing: if its link is slow, the writer needs that to go on without it.
    fn order_chain(&self, chain: &mut [PeerId], volume: VolumeId) {
        let leader = self.view.service().last_leader();
        let known = self.view.read().peers.clone().unwrap_or_default();
        let salt = crc32fast::hash(&volume.get().to_le_bytes());
        chain.sort_by_key(|peer| {
            let host = known.get(peer).map(Peer::host);
            let leads = leader.as_deref().is_some_and(|it| Some(host_of(it)) == host);
            (leads, crc32fast::hash(peer.0.as_bytes()).wrapping_mul(salt | 1))
        });
    }

    fn healthy(&self, peers: &[PeerId]) -> impl Iterator<Item = PeerId> {
        let rank = self.ranking();
        peers.iter().copied().filter(move |peer| rank(*peer) == 0)
    }

    /// Sends each request to the first of its peers.
    fn delegate(
        &self,
        lacking: Vec<PeerId>,
        requests: impl Iterator<Item = (Vec<PeerId>, Request)>,
        give_up: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Delegated> {
        let began = Instant::now();
        let send = |(chain, request): (Vec<PeerId>, _)| {
            self.peers.request(chain[0], request).map(|answer| (chain, answer))
        };
        let mut answers = FuturesUnordered::from_iter(requests.map(send));
        let mut outcome = Delegated { lacking, ..Delegated::default() };
        Box::pin(async move {
            let mut give_up = give_up;
            // After a pause of this process, the replies that have arrived still count.
            while let Some((chain, answer)) = tokio::select! {
                biased;
                next = answers.next() => next,
                () = &mut give_up => None,
            } {
                let Ok(Response::Receipt(receipt)) = answer else { continue };
                let stored = &chain[..chain.len().min(receipt.peers as usize)];
                outcome.lacking.retain(|peer| !stored.contains(peer));
                outcome.transit = outcome.transit.max(began.elapsed().saturating_sub(receipt.took));
                outcome.disk = outcome.disk.max(receipt.disk);
            }
            outcome
        })
    }
}
