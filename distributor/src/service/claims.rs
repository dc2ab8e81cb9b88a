//! Lets one request at a time replace or delete a block, while other blocks are not affected. Counts the blocks that
//! repairs are adding, so that two of them do not both take the last room.

use std::collections::BTreeMap;

use parking_lot::{Condvar, Mutex};
use torus_blockstore::BlockRef;

use crate::Usage;

#[derive(Default)]
pub(super) struct Claims {
    /// The claimed blocks, each with whether its request has reserved space.
    claimed: Mutex<BTreeMap<BlockRef, bool>>,
    released: Condvar,
}

/// The right to replace or delete a block. Ends when it is dropped.
pub(super) struct Claim<'a> {
    claims: &'a Claims,
    block: BlockRef,
}

impl Claims {
    /// Claims a block, after waiting until no other request has claimed it.
    pub(super) fn claim(&self, block: BlockRef) -> Claim<'_> {
        let mut claimed = self.claimed.lock();
        self.released.wait_while(&mut claimed, |claimed| claimed.contains_key(&block));
        claimed.insert(block, false);
        Claim { claims: self, block }
    }
}

impl Claim<'_> {
    /// Reserves space for one block, unless the store `is_full` with the blocks that other requests
    /// are adding. A block that is already stored may count twice until its request is done.
    pub(super) fn take_room(&self, usage: impl Fn() -> Usage, is_full: fn(&Usage) -> bool) -> bool {
        let mut claimed = self.claims.claimed.lock();
        // Read the usage under the lock. Otherwise a request could end in between and not be counted at all.
        let mut usage = usage();
        usage.used_blocks += claimed.values().filter(|has_room| **has_room).count() as u64;
        let has_room = !is_full(&usage);
        claimed.insert(self.block, has_room);
        has_room
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.claims.claimed.lock().remove(&self.block);
        self.claims.released.notify_all();
    }
}
