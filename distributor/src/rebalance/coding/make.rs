//! Makes the parts that a block lacks from those that it has, and sends them to their peers.

use bytes::Bytes;
use futures::future::{Either, join_all, ready};
use torus_blockstore::Seal;

use crate::Request;
use crate::erasure::cut;
use crate::parts::{Part, assemble, fetch_piece};
use crate::rebalance::context::Context;
use crate::rebalance::push::{Urgency, deliver, still_fits};
use crate::service::REPAIR_EPOCH;

/// The bytes of each of `wanted`: copies, or pieces of one code. `None` if the intact `sources` are too few.
pub(in crate::rebalance) async fn contents(
    context: &Context,
    seal: Seal,
    sources: &[Part],
    wanted: &[Part],
) -> Option<Vec<Bytes>> {
    let peers = &*context.peers;
    let pieces: Vec<_> = wanted.iter().filter_map(|part| part.name.piece()).collect();
    let Some(code) = pieces.first().map(|piece| piece.code()) else {
        return Some(vec![assemble(peers, sources, seal).await.ok()?; wanted.len()]);
    };
    if wanted.iter().all(|part| sources.iter().any(|source| source.name == part.name)) {
        let fetched =
            join_all(pieces.iter().map(|piece| fetch_piece(peers, sources, *piece))).await;
        if let Ok(moved) = fetched.into_iter().collect() {
            return Some(moved);
        }
    }
    let content = assemble(peers, sources, seal).await.ok()?;
    let all = context
        .run_blocking(move |service| cut(code, &content, service.store().geometry().block_size))
        .await?;
    let Some(all) = all else {
        tracing::error!(%code, "the parity of a block does not match its data; check the memory of this host");
        return None;
    };
    Some(pieces.iter().map(|piece| all[piece.index()].clone()).collect())
}

/// The request that stores a part.
pub(in crate::rebalance) fn put(part: Part, seal: Seal, data: Bytes, urgency: Urgency) -> Request {
    match part.is_copy() {
        true => Request::Put { block: part.name, epoch: REPAIR_EPOCH, data },
        false => Request::PutPiece {
            name: part.name,
            seal,
            may_use_reserve: urgency == Urgency::FreesSpace,
            data,
        },
    }
}

impl super::plan::StewardJob {
    /// Makes the parts. Returns the future that delivers them and says whether all were stored.
    pub(super) async fn make_parts(&self, context: &Context) -> Option<impl Future<Output = bool>> {
        let block_size = context.service.usage().geometry.block_size;
        let fits = |part: &Part| still_fits(&*context.peers, part.peer, self.urgency, block_size);
        if join_all(self.make.iter().map(fits)).await.contains(&false) {
            return None;
        }
        let Some(contents) = contents(context, self.seal, &self.sources, &self.make).await else {
            // The repair reports the block if it is damaged everywhere.
            self.sources
                .iter()
                .filter(|part| part.peer == context.this_peer)
                .for_each(|part| context.service.suspect(part.name));
            return None;
        };
        let send = |(part, data): (Part, Bytes)| {
            deliver(
                context,
                part.name,
                part.peer,
                data.len() as u64,
                put(part, self.seal, data, self.urgency),
            )
        };
        let stored = join_all(self.make.iter().copied().zip(contents).map(send));
        let delivery = async { !stored.await.contains(&false) };
        // On the same disks as the copies, the delivery delays clients, so it is paced as work.
        Some(if self.changes_class {
            Either::Left(delivery)
        } else {
            Either::Right(ready(delivery.await))
        })
    }
}
