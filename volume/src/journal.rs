//! Keeps acknowledged writes outside of the process until they are durable.
//!
//! A file system or a virtual machine that uses a volume goes on when the process that serves the
//! volume is restarted. It does not repeat writes that were acknowledged, although the peers may not
//! have them on their disks yet. So these writes are also stored in a file in memory (in `/dev/shm`), which survives the
//! process but not the host, like the cache of a disk. The next process replays them after the
//! recovery. The journal's directory is locked, so the former process is gone then.

mod ring;

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use torus_blockstore::{DirLock, Disk, Epoch, VolumeId};
use torus_metadata_core::WriterId;

use self::ring::{ENTRY, Entry, FILE, Owner, Ring};
use crate::overlay::Overlay;
use crate::planted::{InjectedBug, is_planted};
use crate::record::PAGE;

/// The size of a new ring. It doubles when it is full, and is as small again after an idle time. It stays
/// when the volume is closed, so that the next process can tell whether another client has opened it.
const SMALLEST_RING: u64 = 8 << 10;

/// The writer ID in the journal of a shared volume that was closed. Other clients may have opened the volume since.
const HANDED_OVER: WriterId = WriterId(0);

/// A directory in memory for the journals of volumes.
#[derive(Clone)]
pub struct JournalDirectory {
    pub disk: Arc<dyn Disk>,
    pub path: PathBuf,
    /// Bytes that each journal has from the start, so that writes need not wait for memory. 0: as few as
    /// possible.
    pub reserved: u64,
    /// Makes sure that only this user can read what will be in `path`. Called before anything is created there.
    pub protect: fn(&Path) -> io::Result<()>,
}

impl JournalDirectory {
    /// Locks the directory of a volume. Creates it if it does not exist.
    fn lock(&self, path: &Path) -> io::Result<DirLock> {
        (self.protect)(&self.path)?;
        self.disk.create_dir(path)?;
        self.disk.lock_dir(path)
    }
}

impl fmt::Debug for JournalDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

/// Identifies the user of a volume across restarts of the serving process: a kernel device, or the clients of one
/// server. The user's cache of the volume is valid as long as nobody else has opened the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HolderId(pub u64);

impl HolderId {
    /// A new random ID.
    pub fn random() -> Self {
        Self(uuid::Uuid::new_v4().as_u64_pair().0)
    }
}

/// The journal of an open volume.
pub(crate) struct Journal {
    directory: JournalDirectory,
    /// The volume's own directory.
    path: PathBuf,
    lock: Option<Box<dyn Send + Sync>>,
    ring: Ring,
    /// Whether somebody has deleted the file, and it could not be replaced yet.
    is_lost: bool,
    /// Whether the file's existence was checked since the last call of [`release`](Self::release).
    is_checked: bool,
    /// Whether an entry was added since the last tick. A busy ring is empty after each flush.
    is_busy: bool,
    /// The size of the ring while it is empty.
    smallest: u64,
    /// The buffered operations in the ring, oldest first: their numbers and the ends of their entries.
    entries: VecDeque<(u64, u64)>,
    /// For each append to the log, oldest first: its last record, and how many operations the log had then.
    appended: VecDeque<(u64, u64)>,
    /// Whether a recovery would find what this writer has sent to the peers.
    is_log_committed: bool,
    /// The epoch of its writer, if the volume is [shared](crate::Options::is_shared).
    pub(crate) shared_in: Option<Epoch>,
}

impl Journal {
    /// Opens the journal of a volume, or creates one with the ID `new`. Returns the ID of the process that
    /// uses it if there is one.
    pub(crate) fn open(
        directory: &JournalDirectory,
        volume: VolumeId,
        new: WriterId,
    ) -> io::Result<Result<Self, Option<u32>>> {
        let disk = &*directory.disk;
        let path = directory.path.join(volume.to_string());
        let lock = match directory.lock(&path)? {
            DirLock::Held(lock) => lock,
            DirLock::Taken { pid } => return Ok(Err(pid)),
        };
        let smallest = directory.reserved.max(SMALLEST_RING);
        let ring = match disk.exists(&path.join(FILE))? {
            true => Ring::open(disk, &path)?,
            false => {
                let owner = Owner {
                    writer: new,
                    holder: HolderId(0),
                    handed_over_at: Epoch(0),
                    has_lost: false,
                };
                Ring::create(disk, &path, smallest, owner, 0, &[])?
            }
        };
        let is_small = ring.size < smallest;
        let mut journal = Self {
            directory: directory.clone(),
            path,
            lock: Some(lock),
            ring,
            is_lost: false,
            is_checked: false,
            is_busy: false,
            smallest,
            entries: VecDeque::new(),
            appended: VecDeque::new(),
            is_log_committed: false,
            shared_in: None,
        };
        if is_small {
            journal.resize(smallest)?;
        }
        Ok(Ok(journal))
    }

    /// Whether the former process has left writes to replay.
    pub(crate) fn is_empty(&self) -> bool {
        self.ring.used() == 0
    }

    pub(crate) fn writer(&self) -> WriterId {
        self.ring.owner.writer
    }

    /// The epoch in which the last process has closed a shared volume, if it has not lost it. 0 if that is not known.
    pub(crate) fn handed_over(&self) -> Option<Epoch> {
        (self.writer() == HANDED_OVER).then_some(self.ring.owner.handed_over_at)
    }

    pub(crate) fn holder(&self) -> HolderId {
        self.ring.owner.holder
    }

    /// Records a new holder of the volume.
    pub(crate) fn set_holder(&mut self, holder: HolderId) {
        self.ring.set_holder(holder);
    }

    /// Queues the writes of the former process in `writes`, in order. What is past the end of the
    /// volume, in pages, is left out: the volume has shrunk since.
    pub(crate) fn replay(&mut self, writes: &mut Overlay, pages: u64) {
        let mut at = self.ring.range.start;
        while at < self.ring.range.end {
            let Entry { page, count, data, end } = self.ring.entry(at);
            let inside = u32::try_from(pages.saturating_sub(page)).unwrap_or(u32::MAX).min(count);
            if inside > 0 {
                self.entries.push_back((writes.accepted(), end));
                match data {
                    Some(data) => writes.write(page, data.slice(..(inside * PAGE) as usize)),
                    None => writes.zero(page, inside),
                }
            }
            at = end;
        }
    }

    /// Notes that the writes of the former process are lost, if it has left any. The note outlasts failed attempts to open
    /// the volume.
    pub(crate) fn note_loss(&mut self) {
        self.ring.set_has_lost(self.ring.owner.has_lost || !self.is_empty());
    }

    pub(crate) fn has_loss(&self) -> bool {
        self.ring.owner.has_lost
    }

    /// Returns whether a loss was noted, and clears the note.
    pub(crate) fn take_loss(&mut self) -> bool {
        let has_lost = self.has_loss();
        self.ring.set_has_lost(false);
        has_lost
    }

    /// Forgets the writes of the former process, and gets another ID and holder. Returns whether there were any.
    pub(crate) fn restart(&mut self, new: WriterId, holder: HolderId) -> bool {
        let Range { start, end } = self.ring.range;
        // The holder is stored first: a crash must not leave the new writer ID with the old holder.
        self.ring.set_holder(holder);
        self.ring.owner.writer = new;
        self.ring.release(end);
        start < end
    }

    /// Discards the entries, because earlier writes that they depend on were lost. Their clients cannot continue.
    pub(crate) fn give_up(&mut self, new: WriterId) {
        self.ring.set_has_lost(true);
        self.restart(new, self.holder());
        self.entries.clear();
    }

    /// Keeps the operation with this number; `data` is `None` for zeroes. Returns `false` if the next process
    /// would not find it, for example as there is no memory for it. Then it must be durable before it is
    /// acknowledged.
    pub(crate) fn push(
        &mut self,
        number: u64,
        page: u64,
        count: u32,
        data: Option<&Bytes>,
    ) -> bool {
        if !self.is_there() {
            return false;
        }
        let needed = self.ring.used() + ENTRY + data.map_or(0, Bytes::len) as u64;
        if needed > self.ring.size
            && let Err(error) = self.resize(needed.next_power_of_two())
        {
            tracing::debug!(%error, "no memory for a larger journal");
            return false;
        }
        self.is_busy = true;
        self.ring.push(page, count, data);
        self.entries.push_back((number, self.ring.range.end));
        true
    }

    /// The log has the first `operations` now. Its last record has the number `record`.
    pub(crate) fn appended(&mut self, record: u64, operations: u64) {
        self.appended.push_back((record, operations));
    }

    /// The head refers to this writer's log from now on.
    pub(crate) fn log_committed(&mut self) {
        self.is_log_committed = true;
    }

    /// Releases the entries that are durable on the peers: those in the records up to number `durable`.
    pub(crate) fn release(&mut self, durable: u64) {
        self.is_checked = false;
        if !self.is_log_committed {
            return;
        }
        let is_stored = |record| record <= durable || is_planted(InjectedBug::JournalRelease);
        let stored = self.appended.partition_point(|(record, _)| is_stored(*record));
        let Some((_, operations)) = self.appended.drain(..stored).next_back() else { return };
        let gone = self.entries.partition_point(|(number, _)| *number < operations);
        if let Some((_, end)) = self.entries.drain(..gone).next_back() {
            self.ring.release(end);
        }
    }

    /// Periodic work: makes sure that the file is there, and returns memory that an idle volume does not need.
    pub(crate) fn tick(&mut self) {
        if self.is_there() && !std::mem::take(&mut self.is_busy) {
            self.shrink();
        }
    }

    /// The volume is closed. Returns all memory but what the next process needs to know whether it continues.
    pub(crate) fn close(&mut self) {
        self.smallest = SMALLEST_RING;
        self.is_busy = false;
        if let Some(epoch) = self.shared_in {
            self.ring.set_handed_over_at(epoch);
            self.restart(HANDED_OVER, self.holder());
        }
        self.tick();
    }

    fn shrink(&mut self) {
        if self.ring.used() == 0
            && self.ring.size > self.smallest
            && let Err(error) = self.resize(self.smallest)
        {
            tracing::debug!(%error, "cannot shrink the journal");
        }
    }

    /// Whether the next process will find the file. Writes a new one if somebody has deleted it: systemd-logind does
    /// that to what an ordinary user has in `/dev/shm`, after the last logout (logind.conf(5), `RemoveIPC=`).
    fn is_there(&mut self) -> bool {
        if !self.is_checked {
            self.is_checked = true;
            let was_lost = self.is_lost;
            self.is_lost = !self.ring.is_linked();
            if self.is_lost {
                self.replace(was_lost);
            }
        }
        !self.is_lost
    }

    fn replace(&mut self, was_lost: bool) {
        let path = self.path.display().to_string();
        // Drops the old lock: it belongs to the deleted directory, or else would block the new lock.
        self.lock = None;
        let replaced = self.directory.lock(&self.path).and_then(|lock| match lock {
            DirLock::Held(lock) => {
                self.lock = Some(lock);
                self.resize(self.ring.size)
            }
            DirLock::Taken { .. } => Err(io::ErrorKind::ResourceBusy.into()),
        });
        match replaced {
            Ok(()) => {
                self.is_lost = false;
                tracing::warn!(
                    path,
                    "the journal was deleted while it was in use; wrote a new one"
                );
            }
            Err(error) if !was_lost => tracing::error!(
                path,
                %error,
                "the journal was deleted while it was in use, and cannot be rewritten; until it is, each write \
                 waits until it is durable"
            ),
            Err(_) => {}
        }
    }

    /// Moves the entries to a ring of another size.
    fn resize(&mut self, size: u64) -> io::Result<()> {
        let Range { start, end } = self.ring.range;
        let content = self.ring.load(start, (end - start) as usize);
        let disk = &*self.directory.disk;
        let owner = self.ring.owner;
        self.ring = Ring::create(disk, &self.path, size, owner, start, &content)?;
        Ok(())
    }
}

pub(crate) fn new_writer() -> WriterId {
    WriterId(uuid::Uuid::new_v4().as_u64_pair().0)
}

#[cfg(test)]
mod tests;
