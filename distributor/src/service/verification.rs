//! Verifies copies on the disk: for scrubs, and before other peers drop theirs.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;
use torus_blockstore::BlockRef;

use super::{StoreService, content};
use crate::{Refusal, StateQuery};

/// How long a verification is cached. Each former holder of a block asks about the new copy, and one read serves all.
const VALID_FOR: Duration = Duration::from_secs(60);
const REMEMBERED: NonZeroUsize = NonZeroUsize::new(8192).unwrap();

/// When copies were last found intact.
pub(super) struct Verified(Mutex<LruCache<BlockRef, Instant>>);

impl Default for Verified {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(REMEMBERED)))
    }
}

impl Verified {
    /// Forgets the verification of a copy that is replaced or suspected.
    pub(super) fn forget(&self, block: BlockRef) {
        self.0.lock().pop(&block);
    }
}

impl StoreService {
    /// Returns the sealed blocks whose content is corrupt, and schedules their repair. All others are durable. A scrub
    /// sends no ring version, and knows pieces only by the names of their blocks.
    pub(super) fn verify(&self, query: &StateQuery) -> Result<BTreeSet<BlockRef>, Refusal> {
        self.store.sync().map_err(|error| self.refuse(error))?;
        let names = query.blocks.iter().copied();
        let bad: BTreeSet<BlockRef> = match query.ring {
            Some(_) => names.filter(|name| !self.was_good_of_late(*name)).collect(),
            None => {
                names.flat_map(|it| self.local_parts(it)).filter(|it| !self.is_good(*it)).collect()
            }
        };
        bad.iter().for_each(|&block| self.suspect(block));
        // A put may have replaced a copy meanwhile.
        self.store.sync().map_err(|error| self.refuse(error))?;
        Ok(bad)
    }

    /// Verifies the content of a sealed block on the disk. Returns `true` for unsealed and missing blocks.
    pub(crate) fn is_good(&self, block: BlockRef) -> bool {
        self.store
            .content_seal(block)
            .is_none_or(|seal| content::verify(&*self.store, block, seal).is_ok())
    }

    fn was_good_of_late(&self, name: BlockRef) -> bool {
        // Only one peer asks about a piece, so its result is not cached.
        if name.piece().is_some() || self.store.content_seal(name).is_none() {
            return self.is_good(name);
        }
        // The holders ask at about the same time. The claim makes them share one verification.
        let _claim = self.claims.claim(name);
        if self.verified.0.lock().peek(&name).is_some_and(|at| at.elapsed() < VALID_FOR) {
            return true;
        }
        let is_good = self.is_good(name);
        if is_good {
            self.verified.0.lock().put(name, Instant::now());
        }
        is_good
    }
}
