//! The size of the store. It is checked before the daemon joins a cluster, which would otherwise get a
//! member that cannot start. The space is reserved when the cluster has let it in.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use sd_notify::NotifyState;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use torus_blockstore::{Mfile, PeerIdentity};
use torus_client::Failure;
use torus_client::size::{Bytes, StoreSize};
use torus_metadata::BLOCK_SIZE_MAX;

use crate::mounted;

/// Free bytes that the metadata needs to accept changes, in addition to the store.
const METADATA_BYTES: u64 = 64 << 20;
/// The tables of a store need less than its size divided by this.
const TABLES_DIVISOR: u64 = 1024;
/// How often systemd is told that the daemon is still starting.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);
/// How long systemd then waits for the next notice, in microseconds.
const NOTICE_USEC: u32 = 60_000_000;

#[derive(Debug, thiserror::Error)]
enum SizeError {
    /// The store must hold at least one block of the largest block size.
    #[error("--size {size} is too small; use {least} or more")]
    TooSmall { size: Bytes, least: Bytes },
    #[error(
        "--size {size} needs {missing} of free space in {}, but only {free} are free; free some space, \
         or use a smaller --size", .dir.display()
    )]
    NoRoom { size: Bytes, missing: Bytes, free: Bytes, dir: PathBuf },
    #[error(
        "{} contains blocks, which --no-storage would hide: start without it, or move the blocks to other \
         disks with 'torusctl peer remove', and use another data directory", .dir.display()
    )]
    HasBlocks { dir: PathBuf },
    #[error("cannot get the size of the file system of {}; check that its disk is mounted", .dir.display())]
    Statvfs { dir: PathBuf, source: nix::Error },
}

/// Returns the size in bytes. Fails if the file system has not enough free space.
pub(crate) fn checked(identity: &PeerIdentity, size: StoreSize) -> Result<u64, Failure> {
    let dir = identity.dir();
    // An earlier start may have been killed.
    Mfile::release(identity)?;
    let (total, free) = space(dir)?;
    let wanted = in_bytes(size, total);
    let present = match Mfile::size_of(identity) {
        // The member goes on without its store. Opening it will say what is wrong.
        Err(error) if error.is_of_disk() => return Ok(wanted),
        present => present?,
    };
    if present.is_none() {
        mounted::check(dir)?;
    }
    if present.is_none_or(|present| present < wanted) {
        check_least(wanted)?;
    }
    let is_share = matches!(size, StoreSize::Percent(_));
    let fitting = fitting(wanted, is_share, present, free);
    fitting.ok_or_else(|| no_room(wanted, present.unwrap_or(0), free, dir))
}

/// The bytes that a daemon would give a new store, in a file system of `total` bytes of which `free` are free. Fails
/// as the daemon would. `place` names the file system in the message.
pub fn new_store_size(
    size: StoreSize,
    total: u64,
    free: u64,
    place: &Path,
) -> Result<u64, Failure> {
    let wanted = in_bytes(size, total);
    check_least(wanted)?;
    fitting(wanted, false, None, free).ok_or_else(|| no_room(wanted, 0, free, place))
}

fn in_bytes(size: StoreSize, total: u64) -> u64 {
    match size {
        StoreSize::Bytes(bytes) => bytes,
        StoreSize::Percent(percent) => total / 100 * u64::from(percent),
    }
}

fn no_room(wanted: u64, present: u64, free: u64, dir: &Path) -> Failure {
    let [size, missing, free] = [wanted, needed(wanted, present), free].map(Bytes);
    SizeError::NoRoom { size, missing, free, dir: dir.to_owned() }.into()
}

/// The free space that a store of `present` bytes needs to get this size.
fn needed(size: u64, present: u64) -> u64 {
    match size.saturating_sub(present) {
        0 => 0,
        more => more.saturating_add(more / TABLES_DIVISOR).saturating_add(METADATA_BYTES),
    }
}

/// The size that a store gets. `None` if there is no room for it. A share of the file system is a wish: it may
/// be a little smaller than before, though a store cannot shrink, and others may have taken the rest.
fn fitting(wanted: u64, is_share: bool, present: Option<u64>, free: u64) -> Option<u64> {
    let Some(present) = present else { return (needed(wanted, 0) <= free).then_some(wanted) };
    let wanted = if is_share { wanted.max(present) } else { wanted };
    if needed(wanted, present) <= free {
        return Some(wanted);
    }
    // Whole blocks may not fill the size.
    let is_same = wanted - present < u64::from(BLOCK_SIZE_MAX);
    if is_share && !is_same {
        let [wanted, present] = [wanted, present].map(Bytes);
        tracing::warn!(
            "there is no room for a store of {wanted}, so it keeps its size of {present}"
        );
    }
    (is_share || is_same).then_some(present)
}

/// The reserved space of a new store. What no store uses is free again when this is dropped: the cluster may
/// refuse the daemon, and the disk may be the wrong one.
pub(crate) struct Reserved(Arc<PeerIdentity>);

impl Drop for Reserved {
    fn drop(&mut self) {
        if let Err(error) = Mfile::release(&self.0) {
            tracing::warn!(%error, "cannot free the space that was reserved");
        }
    }
}

/// Reserves the space for a new store. Some file systems can do this only by writing all of it.
pub(crate) async fn reserve(identity: &Arc<PeerIdentity>, size: u64) -> Result<Reserved, Failure> {
    let reserved = Reserved(Arc::clone(identity));
    let identity = Arc::clone(identity);
    let mut work = spawn_blocking(move || Mfile::reserve(&identity, size));
    loop {
        if let Ok(done) = timeout(NOTICE_INTERVAL, &mut work).await {
            done??;
            return Ok(reserved);
        }
        // `TimeoutStartSec=` may be shorter (sd_notify(3), EXTEND_TIMEOUT_USEC).
        sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(NOTICE_USEC)])?;
    }
}

/// Refuses to run a daemon without storage on a data directory that has blocks.
pub(crate) fn check_unused(identity: &PeerIdentity) -> Result<(), Failure> {
    match identity.cluster()? {
        None => Ok(Mfile::release(identity)?),
        Some(_) => Err(SizeError::HasBlocks { dir: identity.dir().to_owned() }.into()),
    }
}

/// Refuses a size that is too small for a new store.
pub(crate) fn check_least(size: u64) -> Result<(), Failure> {
    let least = u64::from(BLOCK_SIZE_MAX);
    if size < least {
        let [size, least] = [size, least].map(Bytes);
        return Err(Failure::usage(SizeError::TooSmall { size, least }));
    }
    Ok(())
}

/// The total and the available bytes of the file system.
fn space(dir: &Path) -> Result<(u64, u64), Failure> {
    let found = statvfs(dir);
    let found = found.map_err(|source| SizeError::Statvfs { dir: dir.to_owned(), source })?;
    let unit = found.fragment_size();
    Ok((found.blocks() * unit, found.blocks_available() * unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_of_a_disk_neither_shrinks_a_store_nor_stops_its_daemon() {
        const GIB: u64 = 1 << 30;
        let fitting = |wanted, free| fitting(wanted, true, Some(80 * GIB), free);
        assert_eq!(fitting(79 * GIB, 0), Some(80 * GIB), "a smaller disk");
        assert_eq!(fitting(90 * GIB, 9 * GIB), Some(80 * GIB), "a larger disk without room");
        assert_eq!(fitting(90 * GIB, 11 * GIB), Some(90 * GIB), "a larger disk");
    }

    #[test]
    fn a_size_in_bytes_is_an_order() {
        const GIB: u64 = 1 << 30;
        assert_eq!(fitting(GIB, false, None, GIB), None, "no room for the metadata");
        assert_eq!(fitting(GIB, false, None, 2 * GIB), Some(GIB));
        assert_eq!(fitting(3 * GIB, false, Some(GIB), GIB), None);
        assert_eq!(fitting(GIB, false, Some(2 * GIB), 0), Some(GIB), "the store refuses to shrink");
        assert_eq!(fitting(GIB + 9, false, Some(GIB), 0), Some(GIB), "a part of a block");
    }
}
