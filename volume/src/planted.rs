//! Bugs that the simulation injects to check that it finds them. Only with the feature `planted`,
//! which released programs never have.

#[cfg(feature = "planted")]
use std::sync::atomic::{AtomicU8, Ordering};

/// The check that is skipped.
#[cfg_attr(not(feature = "planted"), expect(unreachable_pub, reason = "for the simulation only"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// The CRC of a page against its record.
    PageCrc = 1,
    /// Whether a record belongs to the block and offset at which it was read.
    RecordIdentity = 2,
    /// Whether a copy shows the end of the log.
    LogEnd = 3,
    /// Whether writes are durable before the journal forgets them.
    JournalRelease = 4,
    /// Whether the kernel has taken back the memory of a cached page.
    CachedPage = 5,
    /// Whether the cache has the version of a page that the map names.
    CachedVersion = 6,
    /// Whether peers have returned that the window of the log lacks.
    ReturnedPeer = 7,
    /// Whether a snapshot may have pages that the one before it lacks, because of a restore.
    Lineage = 8,
    /// Whether a block that the head no longer needs is the target of a forwarding.
    ForwardingTarget = 9,
    /// Whether a page is in a block that was compacted.
    Forwarded = 10,
    /// Which of two patches of a page is the newer one.
    Patches = 11,
    /// Whether a page was overwritten while it was read to be put in order.
    Reordered = 12,
    /// Whether the metadata may lack forwardings, because it was restored.
    LostForwarding = 13,
    /// Whether a frame that was made ahead still has the pages that are copied.
    StaleFrame = 14,
    /// Whether pages are compressed, when the live bytes of their block are counted.
    SavedBytes = 15,
    /// Whether the peer that shows the end of the log has gone back in time.
    WentBack = 16,
    /// Whether a block without live pages belongs to the log that a history keeps.
    KeptBlock = 17,
    /// Whether the blocks of a map belong to that log, when they are compacted.
    KeptOwner = 18,
    /// Which times the end of a recovered log had.
    TailTimes = 19,
    /// Whether a peer has returned that adds no copy and no host.
    SparePeer = 20,
}

#[cfg(feature = "planted")]
static PRESENT: AtomicU8 = AtomicU8::new(0);

/// Skips this check from now on, or none.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<InjectedBug>) {
    PRESENT.store(bug.map_or(0, |bug| bug as u8), Ordering::Relaxed);
}

/// Whether this check is skipped.
#[cfg(feature = "planted")]
pub(crate) fn is_planted(bug: InjectedBug) -> bool {
    PRESENT.load(Ordering::Relaxed) == bug as u8
}

/// Without the feature no check is skipped.
#[cfg(not(feature = "planted"))]
pub(crate) const fn is_planted(_: InjectedBug) -> bool {
    false
}
