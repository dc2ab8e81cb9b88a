//! Whether a store can be relied on. `disk` and `stamp` find that out, and the keeper acts on it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::sync::watch::Sender;
use torus_blockstore::{Epoch, VolumeId};

use crate::Refusal;

/// What is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    Read,
    Sync,
    /// Makes everything durable, and then this stamp.
    Stamp(u64),
    /// Raises a fence that the store may have forgotten.
    Fence(VolumeId, Epoch),
    /// Stores the fences, which were lost and have been learnt again.
    StoreFences,
    StartIntentLog,
    RecordSyncedLengths,
    WriteBack,
}

/// Why a disk is not used now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stall {
    #[error("the disk does not answer")]
    Silent,
    #[error("the disk fails all reads")]
    Unreadable,
}

/// Whether the disk is used now.
pub(crate) struct Usability(Sender<Option<Stall>>);

impl Default for Usability {
    fn default() -> Self {
        Self(Sender::new(None))
    }
}

impl Usability {
    pub(crate) fn stall(&self) -> Option<Stall> {
        *self.0.borrow()
    }

    /// Returns when the disk is stalled, or when it is not.
    pub(crate) async fn wait_until(&self, is_stalled: bool) {
        let mut state = self.0.subscribe();
        // The sender lives as long as `self`.
        drop(state.wait_for(|stall| stall.is_some() == is_stalled).await);
    }

    pub(crate) fn set(&self, found: Option<Stall>) {
        let is_new = self.0.send_if_modified(|stall| std::mem::replace(stall, found) != found);
        match found {
            Some(stall) if is_new => {
                tracing::error!("{stall}, so this peer counts as down: check the disk");
            }
            None if is_new => tracing::info!("the disk works again"),
            _ => {}
        }
    }
}

/// What a keeper knows about the age of its store.
pub(crate) struct Standing {
    /// The one that is on the disk.
    pub(crate) stamp: AtomicU64,
    is_checked: AtomicBool,
    pub(crate) promised: Notify,
}

impl Standing {
    pub(crate) fn new(stamp: u64, is_checked: bool) -> Self {
        Self { stamp: stamp.into(), is_checked: is_checked.into(), promised: Notify::new() }
    }

    pub(crate) fn set_checked(&self, is_checked: bool) {
        self.is_checked.store(is_checked, Ordering::Release);
    }

    pub(crate) fn require_checked(&self) -> Result<(), Refusal> {
        self.is_checked.load(Ordering::Acquire).then_some(()).ok_or(Refusal::Unchecked)
    }

    /// The store has something now that it must not forget after its next sync.
    pub(crate) fn note_promise(&self) {
        self.promised.notify_one();
    }
}
