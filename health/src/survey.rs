//! Determines the redundancy of complete blocks. It asks the peers where the ring places a block, and all others only
//! if something is missing there.

use std::collections::BTreeMap;

use torus_blockstore::{BlockRef, ErasureCode, PeerId};
use torus_distributor::Part;
use torus_metadata_core::{Gap, Margin, Volume};
use torus_volume::BlockBits;

use crate::error::Error;
use crate::machines::{Held, copies, holders};
use crate::poll::PeerPoll;
use crate::tally::{BlockHealth, Tally};

const BATCH: usize = 1024;

/// A block and the peers where it belongs. A cold block may be stored as copies or as pieces.
struct Placed {
    block: BlockRef,
    copies: Vec<Held>,
    pieces: Vec<Held>,
}

impl Tally {
    /// `owners` are the volumes that the blocks belong to. The result may also have blocks that other clones need of them.
    pub(crate) async fn of(
        poll: &PeerPoll,
        owners: &[Volume],
        blocks: &BlockBits,
    ) -> Result<Self, Error> {
        if owners.len() == 1 || owners.iter().any(|it| it.feed.is_some()) {
            return Self::default().with(poll, owners, blocks).await;
        }
        let mut by_owner = BTreeMap::<_, BlockBits>::new();
        blocks.iter().for_each(|block| _ = by_owner.entry(block.volume).or_default().insert(block));
        let own = by_owner.remove(&owners[0].id).unwrap_or_default();
        let (mut sum, mut shared) = (Self::default(), poll.shared.lock().await);
        for (ancestor, blocks) in by_owner {
            let (mut counted, tally) = shared.remove(&ancestor).unwrap_or_default();
            let new: BlockBits = blocks.iter().filter(|it| !counted.contains(*it)).collect();
            let tally = tally.with(poll, owners, &new).await?;
            counted.extend(new.iter());
            sum.add(&tally);
            shared.insert(ancestor, (counted, tally));
        }
        sum.with(poll, owners, &own).await
    }

    pub(crate) async fn with(
        mut self,
        poll: &PeerPoll,
        owners: &[Volume],
        blocks: &BlockBits,
    ) -> Result<Self, Error> {
        let mut blocks: Box<dyn Iterator<Item = BlockRef> + Send> = Box::new(blocks.iter());
        loop {
            let mut batch: Vec<_> =
                blocks.by_ref().take(BATCH).map(|it| Placed::new(poll, owners, it)).collect();
            if batch.is_empty() {
                return Ok(self);
            }
            let questions: Vec<_> =
                batch.iter().flat_map(|it| it.peers().map(|peer| (peer, it.block))).collect();
            let found = poll.ask(questions.into_iter()).await?;
            batch.retain(|placed| !self.add_complete(poll, placed, &found));
            self.is_moving |= !batch.is_empty();
            let found = poll.ask_all(batch.iter().map(|it| it.block).collect()).await?;
            batch.retain(|placed| !self.add_complete(poll, placed, &found));
            // A block may have moved from a peer that answered later to one that answered earlier, or a restore may have
            // stored it just now.
            let is_unseen = |block: &BlockRef| {
                poll.situation.machines.margin(&sound(poll, &found, *block)).is_none()
            };
            let again =
                poll.ask_all(batch.iter().map(|it| it.block).filter(is_unseen).collect()).await?;
            batch.retain(|placed| !self.add_complete(poll, placed, &again));
            for placed in &batch {
                let parts = again.get(&placed.block).or(found.get(&placed.block));
                self.add_flawed(poll, placed, parts.cloned().unwrap_or_default()).await?;
            }
        }
    }

    /// Adds the block to the tally if it has its full redundancy. Returns whether it has.
    fn add_complete(
        &mut self,
        poll: &PeerPoll,
        placed: &Placed,
        found: &BTreeMap<BlockRef, Vec<Part>>,
    ) -> bool {
        let held = sound(poll, found, placed.block);
        let machines = &poll.situation.machines;
        let Some(margin) = machines.margin(&held) else { return false };
        let is_as_safe = |places: &[Held]| {
            places == held || machines.margin(places).is_none_or(|it| it.weakest(margin) == it)
        };
        let has_all = |code: ErasureCode| {
            let is_its_goal = !holders(&placed.pieces, code).is_empty();
            holders(&held, code).len() == code.width()
                && (!is_its_goal || is_as_safe(&placed.pieces))
        };
        let is_complete = (copies(&held).len() >= placed.copies.len()
            && is_as_safe(&placed.copies))
            || ErasureCode::ALL.into_iter().any(has_all);
        if is_complete {
            self.lower_margin(Some(margin));
            self.holders.extend(held.iter().map(|(peer, _)| peer));
        }
        is_complete
    }

    async fn add_flawed(
        &mut self,
        poll: &PeerPoll,
        placed: &Placed,
        mut parts: Vec<Part>,
    ) -> Result<(), Error> {
        let machines = &poll.situation.machines;
        parts.retain(|part| part.seal.is_some());
        let has_pieces = parts.iter().any(|part| part.name.piece().is_some());
        let (doubtful, mut intact): (Vec<Part>, Vec<Part>) =
            parts.iter().partition(|it| poll.may_be_damaged(it.peer, placed.block));
        let margin =
            |parts: &[Part]| machines.margin(&held(parts.iter().filter(|it| poll.counts(it.peer))));
        for part in doubtful {
            if margin(&intact).is_none() && poll.is_intact(part).await? {
                intact.push(part);
            }
        }
        let places =
            if has_pieces && !placed.pieces.is_empty() { &placed.pieces } else { &placed.copies };
        let is_spread = machines.margin(places).is_some_and(|it| it.hosts > 0);
        let gap = match margin(&intact) {
            Some(Margin { hosts: 0, .. }) if is_spread => Gap::SecondHost,
            Some(_) => Gap::Copies,
            None if margin(&parts).is_some() => Gap::IntactCopy,
            None if has_pieces => Gap::Pieces,
            None => Gap::Blocks,
        };
        let health = BlockHealth {
            gap,
            margin: margin(&intact),
            is_nowhere: machines.margin(&held(intact.iter())).is_none(),
            awaited: places.iter().map(|(peer, _)| *peer).filter(|it| !poll.counts(*it)).collect(),
        };
        self.holders.extend(intact.iter().map(|part| part.peer));
        self.remains.extend(parts.iter().filter(|_| health.is_nowhere).map(|part| part.peer));
        self.flawed.entry(health).or_default().insert(placed.block);
        Ok(())
    }
}

impl Placed {
    fn new(poll: &PeerPoll, owners: &[Volume], block: BlockRef) -> Self {
        let owner = owners.iter().find(|it| it.id == block.volume).unwrap_or(&owners[0]);
        let layout = owner.layout_of(&block, poll.placer.ring());
        let mut copies = poll.placer.targets(&block, &layout);
        copies.sort_unstable();
        let pieces = owner.coding_of(&block).into_iter().flat_map(|coding| {
            let places = poll.placer.piece_places(&block, &coding).into_iter();
            places.zip(coding.code.pieces()).filter_map(|(peer, piece)| Some((peer?, Some(piece))))
        });
        Self {
            block,
            copies: copies.into_iter().map(|peer| (peer, None)).collect(),
            pieces: pieces.collect(),
        }
    }

    fn peers(&self) -> impl Iterator<Item = PeerId> {
        self.copies.iter().chain(&self.pieces).map(|(peer, _)| *peer)
    }
}

/// The sealed parts of a block that are on peers that count, and are not suspected of damage.
fn sound(poll: &PeerPoll, found: &BTreeMap<BlockRef, Vec<Part>>, block: BlockRef) -> Vec<Held> {
    let parts = found.get(&block).into_iter().flatten();
    held(parts.filter(|it| {
        it.seal.is_some() && poll.counts(it.peer) && !poll.may_be_damaged(it.peer, block)
    }))
}

fn held<'a>(parts: impl Iterator<Item = &'a Part>) -> Vec<Held> {
    parts.map(|part| (part.peer, part.name.piece())).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;
    use futures::future::ready;
    use tokio::sync::watch;
    use torus_blockstore::{BlockIndex, BlockKind, BlockState, INodeIndex, Seal};
    use torus_distributor::{
        HealthMap, PeerFuture, Peers, Placer, Request, Response, Status, Usage,
    };
    use torus_metadata_core::Revision;

    use super::*;
    use crate::poll::Answer;
    use crate::verdict::tests::{id, situation, volume_with};

    /// A peer that has the blocks from its third answer on.
    struct Filling(AtomicUsize);

    impl Peers for Filling {
        fn request(&self, _: PeerId, request: Request) -> PeerFuture {
            let Request::Parts(blocks) = request else { panic!("it is only asked for parts") };
            let is_stored = self.0.fetch_add(1, Ordering::Relaxed) >= 2;
            let state = is_stored.then_some(BlockState::Sealed(Seal { length: 1, crc: 0 }));
            ready(Ok(Response::Parts(blocks.into_iter().map(|it| (it, state)).collect()))).boxed()
        }

        fn local(&self) -> Option<PeerId> {
            None
        }

        fn health(&self) -> watch::Receiver<HealthMap> {
            watch::channel(HealthMap::default()).1
        }

        fn usage(&self, _: PeerId) -> Option<Usage> {
            None
        }
    }

    #[tokio::test]
    async fn a_block_that_is_stored_during_the_census_lacks_no_copy() {
        let (situation, volume) = (situation(1, "a"), volume_with(None));
        let answer = Answer { status: Status::default(), damage: Some(BlockBits::default()) };
        let poll = PeerPoll {
            path: Arc::new(Filling(0.into())),
            revision: Revision(1),
            placer: Placer::new(&situation.ring),
            situation,
            answers: [(id(0), answer)].into(),
            leaving: [].into(),
            shared: Default::default(),
        };
        let (inode, index) = (INodeIndex(1), BlockIndex(0));
        let block = BlockRef { volume: volume.id, kind: BlockKind::Data, inode, index };
        let tally = Tally::of(&poll, &[volume], &[block].into_iter().collect()).await.unwrap();
        assert!(tally.flawed.is_empty(), "{tally:?}");
        assert_eq!(tally.holders, [id(0)].into());
    }
}
