//! A simulated disk in memory that crashes and fails on demand. Its random choices come from a
//! seed.
//!
//! Every file has a live image, which reads see, and a durable one. A write makes its 512-byte
//! sectors dirty, a sync copies them to the durable image. [`SimDisk::after_crash`] returns the
//! disk as the machine finds it after a crash: any subset of the dirty sectors was written, each
//! file has its old or its new length, and a prefix of the unsynced changes to each directory
//! happened.
//!
//! A failed sync behaves as on Linux: some dirty sectors were written, all are marked clean, the
//! error is reported once, and reads still return data that is not on the disk.
//!
//! Every call that changes something is an *operation*. Operations are counted from 1, so that a
//! test can crash or fail at each one in turn.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;

use super::{DirLock, Disk, DiskFile, Inode, Mapping};

mod image;

use image::{Image, Node, NodeId};

/// The unit of atomic writes, in bytes.
const SECTOR: u64 = SECTOR_LEN as u64;
const SECTOR_LEN: usize = 512;
/// The unit in which a mapping is flushed, in bytes.
const PAGE: u64 = 4096;

/// How an operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The device reports an error.
    Io,
    /// The file system is full.
    NoSpace,
}

/// A fault of a write that the disk reports as successful.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SilentWriteFault {
    /// The data never reaches the disk. Reads return it until it is evicted from the cache.
    Lost,
    /// The data is written `by` bytes after its offset, modulo the length of the file.
    Misdirected { by: u64 },
}

impl Fault {
    fn error(self) -> io::Error {
        match self {
            Self::Io => Errno::IO.into(),
            Self::NoSpace => Errno::NOSPC.into(),
        }
    }
}

/// Number of calls by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimCounts {
    pub reads: u64,
    pub writes: u64,
    pub syncs: u64,
    pub flushes: u64,
}

/// A simulated disk. Clones share the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<DiskState>>);

struct DiskState {
    image: Image,
    capacity: u64,
    locked: BTreeSet<NodeId>,
    random: Random,
    counts: SimCounts,
    operations: u64,
    crash_after: Option<u64>,
    faults: BTreeMap<u64, Fault>,
    faults_from: Option<(u64, Fault)>,
    read_faults: BTreeSet<u64>,
    cannot_read: bool,
    /// Silent write faults, keyed by the number of the first write that each may affect.
    astray: BTreeMap<u64, SilentWriteFault>,
}

impl SimDisk {
    /// An empty disk of `capacity` bytes.
    pub fn new(seed: u64, capacity: u64) -> Self {
        Self::with_image(Image::default(), seed, capacity)
    }

    fn with_image(image: Image, seed: u64, capacity: u64) -> Self {
        Self(Arc::new(Mutex::new(DiskState {
            image,
            capacity,
            locked: BTreeSet::new(),
            random: Random(seed),
            counts: SimCounts::default(),
            operations: 0,
            crash_after: None,
            faults: BTreeMap::new(),
            faults_from: None,
            read_faults: BTreeSet::new(),
            cannot_read: false,
            astray: BTreeMap::new(),
        })))
    }

    /// The disk as a shared trait object, which the stores take.
    pub fn shared(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    /// Number of operations so far.
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// Number of calls so far.
    pub fn counts(&self) -> SimCounts {
        self.state().counts
    }

    /// Cuts the power after `operations` more operations. Every later call fails.
    pub fn crash_after(&self, operations: u64) {
        let mut state = self.state();
        state.crash_after = Some(state.operations + operations);
    }

    /// Whether the power is off, so that every call fails.
    pub fn is_off(&self) -> bool {
        self.state().is_off()
    }

    /// The disk as the next process finds it after this process was killed. Nothing is lost, and
    /// unsynced data is still unsynced. Calls on this handle fail from now on.
    pub fn after_kill(&self) -> Self {
        let state = self.state();
        let after = Self::with_image(state.image.clone(), state.random.0, state.capacity);
        drop(state);
        self.power_off();
        after
    }

    /// Cuts the power. Every later call fails.
    pub fn power_off(&self) {
        let mut state = self.state();
        state.crash_after = Some(0);
        state.operations += 1;
    }

    /// Number of sectors whose latest content may be lost in a crash.
    pub fn unsynced_sectors(&self) -> usize {
        self.state().image.unsynced_sectors()
    }

    /// Makes the `nth` write from now, counted from 1, fail silently. If that write is smaller than
    /// a sector, the fault affects the next one that is not.
    pub fn fail_silently(&self, nth: u64, how: SilentWriteFault) {
        let mut state = self.state();
        let write = state.counts.writes + nth;
        state.astray.insert(write, how);
    }

    /// Fails the `nth` operation from now, counted from 1.
    pub fn fail(&self, nth: u64, fault: Fault) {
        let mut state = self.state();
        let operation = state.operations + nth;
        state.faults.insert(operation, fault);
    }

    /// Fails the `nth` operation from now, counted from 1, and all later ones.
    pub fn fail_from(&self, nth: u64, fault: Fault) {
        let mut state = self.state();
        state.faults_from = Some((state.operations + nth, fault));
    }

    /// Fails the `nth` read from now, counted from 1.
    pub fn fail_read(&self, nth: u64) {
        let mut state = self.state();
        let read = state.counts.reads + nth;
        state.read_faults.insert(read);
    }

    /// Makes all reads fail, or work again.
    pub fn fail_reads(&self, do_fail: bool) {
        self.state().cannot_read = do_fail;
    }

    /// Makes the sector with this byte of a file unreadable until it is written as a whole.
    ///
    /// # Panics
    /// If the file does not exist.
    pub fn lose_sector(&self, path: &Path, offset: u64) {
        let mut state = self.state();
        let id = state.image.find(path).unwrap_or_else(|| missing_file(path));
        state.image.file_mut(id).lose_sector(offset);
    }

    /// Removes all faults but lost sectors.
    pub fn heal(&self) {
        let mut state = self.state();
        state.faults.clear();
        state.faults_from = None;
        state.read_faults.clear();
        state.cannot_read = false;
        state.astray.clear();
    }

    /// Inverts a byte of a file in the cache and on the disk, to simulate bit rot.
    ///
    /// # Panics
    /// If the file or the byte does not exist.
    pub fn corrupt(&self, path: &Path, offset: u64) {
        let mut state = self.state();
        let id = state.image.find(path).unwrap_or_else(|| missing_file(path));
        state.image.file_mut(id).corrupt(offset);
    }

    /// The content of a file as reads see it. Ignores faults.
    ///
    /// # Panics
    /// If the file does not exist.
    pub fn content(&self, path: &Path) -> Vec<u8> {
        let state = self.state();
        let file = state.image.file(state.image.find(path).unwrap_or_else(|| missing_file(path)));
        let mut bytes = vec![0; usize::try_from(file.length).unwrap_or(usize::MAX)];
        file.read(0, &mut bytes);
        bytes
    }

    /// A copy of the disk as it could be after a power loss now, without faults and locks.
    /// This disk is not affected.
    pub fn after_crash(&self, seed: u64) -> Self {
        let state = self.state();
        let mut random = Random(seed);
        // Seeds 0 and 1 are the extremes, which random choices rarely produce.
        let keep = match seed {
            0 => Keep::Nothing,
            1 => Keep::Everything,
            _ => Keep::Some,
        };
        let image = state.image.after_crash(&mut |choices| match keep {
            Keep::Nothing => 0,
            Keep::Everything => choices - 1,
            Keep::Some => random.below(choices),
        });
        Self::with_image(image, seed, state.capacity)
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock()
    }
}

enum Keep {
    Nothing,
    Everything,
    Some,
}

#[expect(clippy::panic, reason = "a test that names a missing file is wrong")]
fn missing_file(path: &Path) -> NodeId {
    panic!("{} does not exist on the simulated disk", path.display())
}

impl DiskState {
    fn is_off(&self) -> bool {
        self.crash_after.is_some_and(|last| self.operations > last)
    }

    fn check_power(&self) -> io::Result<()> {
        if self.is_off() { Err(io::Error::other("the simulated power is off")) } else { Ok(()) }
    }

    /// Counts an operation. Returns the fault with which it must fail after a part of its work.
    fn start_operation(&mut self) -> io::Result<Option<Fault>> {
        self.operations += 1;
        self.check_power()?;
        let persistent = self.faults_from.filter(|&(first, _)| first <= self.operations);
        Ok(self.faults.get(&self.operations).copied().or(persistent.map(|(_, fault)| fault)))
    }

    /// Counts an operation that has no effect if it fails.
    fn start_atomic_operation(&mut self) -> io::Result<()> {
        self.start_operation()?.map_or(Ok(()), |fault| Err(fault.error()))
    }

    /// The silent fault of the present write. A disk writes whole sectors: a smaller write changes a page of
    /// the cache, so the fault waits for a larger one.
    fn astray_write(&mut self, data: &[u8]) -> Option<SilentWriteFault> {
        let next = self.astray.first_entry().filter(|_| data.len() >= SECTOR_LEN)?;
        (*next.key() <= self.counts.writes).then(|| next.remove())
    }

    fn read(&mut self, id: NodeId, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.check_power()?;
        self.counts.reads += 1;
        let file = self.image.file(id);
        let is_lost = file.lacks_sector(offset, buffer.len());
        if is_lost || self.cannot_read || self.read_faults.contains(&self.counts.reads) {
            return Err(Fault::Io.error());
        }
        if file.length < offset.saturating_add(buffer.len() as u64) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        file.read(offset, buffer);
        Ok(())
    }

    /// Makes a range of a file durable. With a fault it fails as on Linux.
    fn sync(&mut self, id: NodeId, range: Range<u64>, fault: Option<Fault>) -> io::Result<()> {
        let random = &mut self.random;
        let file = self.image.file_mut(id);
        match fault {
            None => file.sync(range, &mut || true),
            Some(_) => file.sync(range, &mut || random.below(2) == 1),
        }
        fault.map_or(Ok(()), |fault| Err(fault.error()))
    }

    fn directory(&self, path: &Path) -> io::Result<NodeId> {
        let id = self.image.find(path).ok_or(io::ErrorKind::NotFound)?;
        match self.image.node(id) {
            Node::Dir(_) => Ok(id),
            Node::File(_) => Err(io::ErrorKind::NotADirectory.into()),
        }
    }
}

impl Disk for SimDisk {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.start_atomic_operation()?;
        state.image.create_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state();
        state.check_power()?;
        Ok(state.image.find(path).is_some())
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state();
        state.start_atomic_operation()?;
        let id = state.image.create_file(path)?;
        Ok(Box::new(SimFile { disk: self.clone(), id }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let state = self.state();
        state.check_power()?;
        let id = state.image.find(path).ok_or(io::ErrorKind::NotFound)?;
        match state.image.node(id) {
            Node::File(_) => Ok(Box::new(SimFile { disk: self.clone(), id })),
            Node::Dir(_) => Err(io::ErrorKind::IsADirectory.into()),
        }
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.start_atomic_operation()?;
        state.image.remove(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.start_atomic_operation()?;
        state.image.rename(from, to)
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.start_atomic_operation()?;
        state.image.link(file, name)
    }

    fn inode(&self, path: &Path) -> io::Result<Option<Inode>> {
        let state = self.state();
        state.check_power()?;
        Ok(state.image.find(path).map(NodeId::inode))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.start_atomic_operation()?;
        let id = state.directory(path)?;
        state.image.sync_dir(id);
        Ok(())
    }

    fn lock_dir(&self, path: &Path) -> io::Result<DirLock> {
        let mut state = self.state();
        state.check_power()?;
        let id = state.directory(path)?;
        if !state.locked.insert(id) {
            return Ok(DirLock::Taken { pid: None });
        }
        Ok(DirLock::Held(Box::new(SimLock { disk: self.clone(), id })))
    }

    fn free_space(&self, _path: &Path) -> io::Result<u64> {
        let state = self.state();
        state.check_power()?;
        Ok(state.capacity.saturating_sub(state.image.used()))
    }
}

struct SimLock {
    disk: SimDisk,
    id: NodeId,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.disk.state().locked.remove(&self.id);
    }
}

struct SimFile {
    disk: SimDisk,
    id: NodeId,
}

impl DiskFile for SimFile {
    fn length(&self) -> io::Result<u64> {
        let state = self.disk.state();
        state.check_power()?;
        Ok(state.image.file(self.id).length)
    }

    fn is_linked(&self) -> io::Result<bool> {
        let state = self.disk.state();
        state.check_power()?;
        Ok(state.image.is_linked(self.id))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.disk.state().read(self.id, offset, buffer)
    }

    fn read_from_disk(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        state.image.file_mut(self.id).evict(offset..offset.saturating_add(buffer.len() as u64));
        state.read(self.id, offset, buffer)
    }

    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<bool> {
        self.read_at(offset, buffer).map(|()| true)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        state.counts.writes += 1;
        let fault = state.start_operation()?;
        let end = offset.saturating_add(data.len() as u64);
        let growth = end.saturating_sub(state.image.file(self.id).length);
        let full = state.image.used().saturating_add(growth) > state.capacity;
        if !state.image.file_mut(self.id).can_write(offset, data.len()) {
            return Err(Fault::Io.error());
        }
        match fault.or(full.then_some(Fault::NoSpace)) {
            None => {
                match state.astray_write(data) {
                    None => state.image.file_mut(self.id).write(offset, data),
                    Some(SilentWriteFault::Lost) => {
                        state.image.file_mut(self.id).write_lost(offset, data)
                    }
                    Some(SilentWriteFault::Misdirected { by }) => {
                        let file = state.image.file_mut(self.id);
                        let elsewhere = (offset + by) % file.length.max(1);
                        file.write(elsewhere, data);
                    }
                }
                Ok(())
            }
            Some(fault) => {
                let within = usize::try_from(growth).unwrap_or(usize::MAX).min(data.len());
                let writable = data.len() - within;
                let part = state.random.below(writable as u64 + 1);
                let end = offset + part;
                let part = (end - end % SECTOR).saturating_sub(offset);
                let part = usize::try_from(part).unwrap_or(writable);
                state.image.file_mut(self.id).write(offset, &data[..part]);
                Err(fault.error())
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.counts.syncs += 1;
        let fault = state.start_operation()?;
        state.sync(self.id, 0..u64::MAX, fault)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.start_atomic_operation()?;
        let growth = length.saturating_sub(state.image.file(self.id).length);
        if state.image.used().saturating_add(growth) > state.capacity {
            return Err(Fault::NoSpace.error());
        }
        let file = state.image.file_mut(self.id);
        file.length = file.length.max(length);
        Ok(())
    }

    fn evict(&self, range: Range<u64>) -> io::Result<()> {
        let mut state = self.disk.state();
        state.check_power()?;
        state.image.file_mut(self.id).evict(range);
        Ok(())
    }
    fn map(&self, length: u64) -> io::Result<Box<dyn Mapping>> {
        if self.length()? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Box::new(SimMapping { disk: self.disk.clone(), id: self.id, length }))
    }
}

struct SimMapping {
    disk: SimDisk,
    id: NodeId,
    length: u64,
}

impl SimMapping {
    fn check(&self, offset: u64, length: usize) {
        let end = offset.saturating_add(length as u64);
        assert!(end <= self.length, "byte {end} of a mapping of {} bytes", self.length);
    }
}

impl Mapping for SimMapping {
    fn load(&self, offset: u64, buffer: &mut [u8]) {
        self.check(offset, buffer.len());
        self.disk.state().image.file(self.id).read(offset, buffer);
    }

    fn store(&mut self, offset: u64, bytes: &[u8]) {
        self.check(offset, bytes.len());
        let mut state = self.disk.state();
        // A store to memory cannot fail, but it has no effect without power.
        state.operations += 1;
        if !state.is_off() {
            state.image.file_mut(self.id).write(offset, bytes);
        }
    }

    fn flush(&mut self, range: Range<u64>) -> io::Result<()> {
        let mut state = self.disk.state();
        state.counts.flushes += 1;
        let fault = state.start_operation()?;
        let pages = range.start / PAGE * PAGE..range.end.next_multiple_of(PAGE);
        state.sync(self.id, pages, fault)
    }
}

/// SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom number generators", 2014).
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (word ^ (word >> 31)) % limit
    }
}

#[cfg(test)]
mod tests;
