//! The requests by which daemons find, store and drop the parts of coded blocks.

use std::sync::atomic::Ordering;

use torus_blockstore::{BlockRef, BlockState, Seal};
use torus_metadata_core::RingVersion;

use super::{Due, StoreService};
use crate::{Refusal, Response, Usage};

impl StoreService {
    /// The names of the local copy and the local pieces of a block.
    pub(crate) fn local_parts(&self, block: BlockRef) -> impl Iterator<Item = BlockRef> {
        block.parts().filter(|name| self.store.state(*name).is_some())
    }

    /// The entries of [`Response::Parts`].
    pub(super) fn parts(&self, blocks: &[BlockRef]) -> Vec<(BlockRef, Option<BlockState>)> {
        let states = blocks
            .iter()
            .flat_map(|block| block.parts())
            .map(|name| (name, self.store.state(name)));
        let is_deleted =
            |name: &BlockRef| name.piece().is_none() && self.deleted.lock().contains(*name);
        states.filter(|(name, state)| state.is_some() || is_deleted(name)).collect()
    }

    /// Stores a piece. An intact piece is never replaced.
    pub(super) fn put_piece(
        &self,
        name: BlockRef,
        seal: Seal,
        may_use_reserve: bool,
        data: &[u8],
    ) -> Result<(Response, Due), Refusal> {
        let claim = self.claims.claim(name.whole());
        let is_full = if may_use_reserve { Usage::is_exhausted } else { Usage::is_full };
        let before = self.store.state(name);
        match before {
            Some(kept) if self.is_good(name) => {
                return (kept.seal() == Some(seal))
                    .then_some((Response::Done, Due::AfterSync))
                    .ok_or(Refusal::Sealed);
            }
            None if self.deleted.lock().contains(name.whole()) => return Err(Refusal::Deleted),
            None if !claim.take_room(|| self.usage(), is_full) => return Err(Refusal::Full),
            _ => {}
        }
        self.store.put_piece(name, seal, data).map_err(|error| self.refuse(error))?;
        self.growth.lock().move_parts(name, before.is_none().into());
        self.note_change(name);
        self.completed.fetch_add(1, Ordering::Release);
        Ok((Response::Done, Due::AfterSync))
    }

    pub(super) fn release(
        &self,
        confirmed: RingVersion,
        names: &[BlockRef],
    ) -> Result<(Response, Due), Refusal> {
        let ring = self.ring.read();
        if *ring != confirmed {
            return Err(Refusal::OtherRing { current: *ring });
        }
        for &name in names {
            let is_deleted = self.remove(name).map_err(|error| self.refuse(error))?;
            self.growth.lock().move_parts(name, -i64::from(is_deleted));
        }
        Ok((Response::Done, Due::AfterSync))
    }
}
