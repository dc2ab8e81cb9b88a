//! Whether a store can be relied on. `disk` and `stamp` determine that, and the store service acts on it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::sync::watch::Sender;
use torus_blockstore::{Epoch, VolumeId};

use crate::Refusal;

/// A disk operation that a background task asks the store service to perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    Read,
    Sync,
    /// Syncs the store, and then saves this stamp.
    Stamp(u64),
    /// Raises a fence that the store may have forgotten.
    Fence(VolumeId, Epoch),
    /// Stores the fence table after it was lost and relearnt from the metadata.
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

    /// Waits until the disk is stalled (`true`) or usable (`false`).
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

/// The stamp of a store, and whether it was checked against the metadata.
pub(crate) struct StampState {
    /// The stamp that is on the disk.
    pub(crate) stamp: AtomicU64,
    is_checked: AtomicBool,
    pub(crate) promised: Notify,
}

impl StampState {
    pub(crate) fn new(stamp: u64, is_checked: bool) -> Self {
        Self { stamp: stamp.into(), is_checked: is_checked.into(), promised: Notify::new() }
    }

    pub(crate) fn set_checked(&self, is_checked: bool) {
        self.is_checked.store(is_checked, Ordering::Release);
    }

    pub(crate) fn require_checked(&self) -> Result<(), Refusal> {
        self.is_checked.load(Ordering::Acquire).then_some(()).ok_or(Refusal::Unchecked)
    }

    /// Signals that the store has accepted a flush, a seal or a fence, so that its stamp must be raised.
    pub(crate) fn note_promise(&self) {
        self.promised.notify_one();
    }
}
