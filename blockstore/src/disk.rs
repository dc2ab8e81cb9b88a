//! The file system operations that the stores use. They are behind traits so that tests can
//! simulate a disk.
//!
//! [`OsDisk`] is the real disk. `SimDisk` (feature `sim`) loses unsynced sectors in a crash and
//! fails on demand. It guarantees only what is documented here, so a store must not rely on
//! anything else.
//!
//! Durability: the bytes of a file are durable after [`DiskFile::sync`], those of a mapping after
//! [`Mapping::flush`], and directory entries after [`Disk::sync_dir`]. In a crash before that, any
//! combination of the changed 512-byte sectors may survive, and any prefix of the changes to a
//! directory.

use std::io;
use std::ops::Range;
use std::path::Path;

mod direct;
mod os;
mod ring;
#[cfg(any(test, feature = "sim"))]
mod sim;
mod uncached;

pub use os::OsDisk;
pub use ring::ReadRing;
#[cfg(any(test, feature = "sim"))]
pub use sim::{Fault, SilentWriteFault, SimCounts, SimDisk};
pub use uncached::{DirectFile, Extent};

/// A file system.
pub trait Disk: Send + Sync + 'static {
    /// Creates a directory and its missing parents, durably. Succeeds if it exists.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Whether a file or directory exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Creates an empty file for reading and writing. Fails if it exists.
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// Opens a file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// Removes a file, or a directory with its content. Succeeds if it does not exist.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Renames a file or directory within its directory. Replaces an existing file.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates the hard link `name` to a file in the same directory. Fails if `name` exists, and
    /// with [`Unsupported`](io::ErrorKind::Unsupported) if the file system has no hard links.
    fn link(&self, _file: &Path, _name: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The inode at a path. `None` if the path does not exist, or if the file system cannot tell.
    fn inode(&self, _: &Path) -> io::Result<Option<Inode>> {
        Ok(None)
    }

    /// Makes the entries of a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Locks a directory exclusively until the lock is dropped.
    fn lock_dir(&self, path: &Path) -> io::Result<DirLock>;

    /// Free bytes in the file system of `path`.
    fn free_space(&self, path: &Path) -> io::Result<u64>;
}

/// Identifies a file or directory, whatever its names are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inode {
    pub device: u64,
    pub number: u64,
}

/// The result of [`Disk::lock_dir`].
pub enum DirLock {
    /// The lock, held until this is dropped.
    Held(Box<dyn Send + Sync>),
    /// The directory is locked already, by process `pid` if that is known.
    Taken { pid: Option<u32> },
}

/// An open file.
pub trait DiskFile: Send + Sync {
    /// Length in bytes.
    fn length(&self) -> io::Result<u64>;

    /// Whether the file still has a name, so that others can open it.
    fn is_linked(&self) -> io::Result<bool>;

    /// Fills `buffer`. Fails if the file is too short.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Like [`read_at`](Self::read_at), but only from the page cache. Returns `false` if I/O would
    /// be needed; the content of the buffer is undefined then. Recent kernels still start that I/O (`filemap_get_pages` in
    /// `mm/filemap.c`), so a direct read of the range would read the disk twice.
    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<bool>;

    /// Starts to read a range into the page cache. It is only a hint.
    fn prefetch(&self, _: Range<u64>) {}

    /// Disables the kernel's read-ahead for this file. It is only a hint.
    fn disable_read_ahead(&self) {}

    /// Like [`read_at`](Self::read_at), but returns what the disk has, whatever is cached. The range must
    /// be synced.
    fn read_from_disk(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Writes all of `data`. After an error any of its 512-byte sectors may have been written.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Like [`write_at`](Self::write_at), for large writes that are unlikely to be read soon.
    /// Bypasses the page cache where possible, and then waits for the disk.
    fn write_direct_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_at(offset, data)
    }

    /// A direct write with `zeros` zero bytes after the data. If they fill its last page, that bypasses the cache too.
    fn write_direct_padded_at(&self, offset: u64, data: &[u8], zeros: usize) -> io::Result<()> {
        self.write_direct_at(offset, &[data, &vec![0; zeros]].concat())
    }

    /// Like [`read_at`](Self::read_at), for large reads. Bypasses the page cache where possible.
    fn read_direct_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_at(offset, buffer)
    }

    /// Opens the file for [`ReadRing`]s. The error says why that is not possible.
    fn for_direct_reads(&self) -> io::Result<DirectFile> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Makes content and length durable (`fdatasync`). After an error, everything written since the
    /// last successful sync may be lost, even if a later sync succeeds.
    fn sync(&self) -> io::Result<()>;

    /// Extends the file to `length` with zeros and reserves the space, so that later writes cannot
    /// run out of it.
    fn allocate(&self, length: u64) -> io::Result<()>;

    /// Drops clean pages from the page cache, so that the next read comes from the disk.
    fn evict(&self, range: Range<u64>) -> io::Result<()>;

    /// Maps the first `length` bytes into memory. The file must be at least that long. Only for files in
    /// memory: the kernel kills a process that touches a mapped page whose sector cannot be read (mmap(2),
    /// SIGBUS).
    fn map(&self, length: u64) -> io::Result<Box<dyn Mapping>>;
}

/// The beginning of a file, mapped into memory. Panics on offsets past its end.
pub trait Mapping: Send + Sync {
    /// Copies bytes out.
    fn load(&self, offset: u64, buffer: &mut [u8]);

    /// Copies bytes in. The kernel may write them to the disk at any time from then on.
    fn store(&mut self, offset: u64, bytes: &[u8]);

    /// Makes a range durable. For errors see [`DiskFile::sync`].
    fn flush(&mut self, range: Range<u64>) -> io::Result<()>;
}
