//! The real file system.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes};
use memmap2::{MmapMut, MmapOptions};
use rustix::fs::{
    Advice, FallocateFlags, FlockOperation, IFlags, fadvise, fallocate, flock, ioctl_getflags,
    ioctl_setflags, statvfs,
};
use rustix::io::{Errno, ReadWriteFlags, preadv2, retry_on_intr};

use super::direct::Direct;
use super::{DirLock, DirectFile, Disk, DiskFile, Inode, Mapping};

/// The largest page of the page cache, in bytes. Kernels for arm64 can have it (Documentation/arch/arm64/memory.rst).
const PAGE_MAX: u64 = 64 << 10;

/// The file system of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDisk;

impl OsDisk {
    /// The disk as a shared trait object, which the stores take.
    pub fn shared() -> Arc<dyn Disk> {
        Arc::new(Self)
    }

    /// Whether a file has NOCOW, with which Btrfs overwrites it in place. Only an empty file can get that attribute.
    pub fn is_marked_in_place(path: &Path) -> io::Result<bool> {
        Ok(ioctl_getflags(File::open(path)?)?.contains(IFlags::NOCOW))
    }
}

impl Disk for OsDisk {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        if path.as_os_str().is_empty() || path.is_dir() {
            return Ok(());
        }
        let parent = path.parent().unwrap_or(Path::new("."));
        self.create_dir(parent)?;
        match DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
            created => created.and_then(|()| self.sync_dir(parent)),
        }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(0o600).open(path)?;
        Ok(Box::new(OsFile { file, direct: OnceLock::new() }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Box::new(OsFile { file, direct: OnceLock::new() }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let removed = match fs::symlink_metadata(path) {
            Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
            Ok(_) => fs::remove_file(path),
            Err(error) => Err(error),
        };
        match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        fs::hard_link(file, name).map_err(|error| match Errno::from_io_error(&error) {
            // The file system has no hard links (link(2)).
            Some(Errno::PERM | Errno::OPNOTSUPP) => {
                io::Error::new(io::ErrorKind::Unsupported, error)
            }
            _ => error,
        })
    }

    fn inode(&self, path: &Path) -> io::Result<Option<Inode>> {
        match fs::metadata(path) {
            Ok(found) => Ok(Some(Inode { device: found.dev(), number: found.ino() })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        File::open(path)?.sync_all()
    }

    fn lock_dir(&self, path: &Path) -> io::Result<DirLock> {
        // Lock the directory itself. A lock file would be left behind if the directory turns out to
        // belong to another program.
        let dir = File::open(path)?;
        match flock(&dir, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(DirLock::Held(Box::new(dir))),
            Err(Errno::WOULDBLOCK) => Ok(DirLock::Taken { pid: lock_holder(&dir) }),
            Err(error) => Err(error.into()),
        }
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        let space = statvfs(path)?;
        Ok(space.f_bavail.saturating_mul(space.f_frsize))
    }
}

/// The process that holds the lock on `dir`, according to `/proc/locks`.
fn lock_holder(dir: &File) -> Option<u32> {
    let metadata = dir.metadata().ok()?;
    let major = rustix::fs::major(metadata.dev());
    let minor = rustix::fs::minor(metadata.dev());
    let file = format!("{major:02x}:{minor:02x}:{}", metadata.ino());
    let locks = fs::read_to_string("/proc/locks").ok()?;
    locks.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip_while(|&field| field != "FLOCK");
        let pid = fields.nth(3)?;
        if fields.next()? == file { pid.parse().ok() } else { None }
    })
}

struct OsFile {
    file: File,
    /// Opened on first use. `None` if direct I/O is not supported.
    direct: OnceLock<Option<Direct>>,
}

impl DiskFile for OsFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn is_linked(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() > 0)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn read_direct_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match self.direct() {
            Some(direct) => direct.read_at(offset, buffer),
            None => self.read_at(offset, buffer),
        }
    }

    fn read_from_disk(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        if let Some(direct) = self.direct() {
            return direct.read_at(offset, buffer);
        }
        // Only pages that are wholly inside the range are dropped (posix_fadvise(2)).
        let end = offset + buffer.len() as u64;
        self.evict(offset - offset % PAGE_MAX..end.next_multiple_of(PAGE_MAX))?;
        self.read_at(offset, buffer)
    }

    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<bool> {
        let length = buffer.len();
        let parts = &mut [IoSliceMut::new(buffer)];
        match preadv2(&self.file, parts, offset, ReadWriteFlags::NOWAIT) {
            Ok(read) => Ok(read == length),
            // Not cached, or the file system does not support the flag.
            Err(Errno::AGAIN | Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::INTR) => {
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }

    fn write_direct_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_direct_padded_at(offset, data, 0)
    }

    fn write_direct_padded_at(&self, offset: u64, data: &[u8], zeros: usize) -> io::Result<()> {
        let mut rest = Buf::chain(data, Bytes::from(vec![0; zeros]));
        let end = offset + rest.remaining() as u64;
        // The unaligned edges share sectors with neighbouring data.
        if let Some(direct) = self.direct()
            && let aligned = direct.aligned(offset..end)
            && !aligned.is_empty()
        {
            let before = rest.copy_to_bytes(index(aligned.start - offset));
            direct.write_at(aligned.start, (&mut rest).take(index(aligned.end - aligned.start)))?;
            self.write_at(offset, &before)?;
        } else {
            // Without direct I/O, only the last page is copied.
            let pages =
                &data[..data.len().saturating_sub(index((offset + data.len() as u64) % PAGE_MAX))];
            self.write_at(offset, pages)?;
            rest.advance(pages.len());
        }
        let after = rest.copy_to_bytes(rest.remaining());
        self.write_at(end - after.len() as u64, &after)
    }

    fn for_direct_reads(&self) -> io::Result<DirectFile> {
        DirectFile::open(&self.file)
    }

    fn prefetch(&self, range: Range<u64>) {
        // A length of 0 would prefetch the rest of the file.
        if let length @ Some(_) = NonZeroU64::new(range.end - range.start) {
            _ = fadvise(&self.file, range.start, length, Advice::WillNeed);
        }
    }

    fn disable_read_ahead(&self) {
        _ = fadvise(&self.file, 0, None, Advice::Random);
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let present = self.length()?;
        if length <= present {
            return Ok(());
        }
        if present == 0 {
            // Most file systems do not have or need NOCOW. The daemon reports those that need it.
            _ = self.mark_in_place();
        }
        // XFS needs free space for the whole range, even its allocated part (`xfs_alloc_file_space` in Linux).
        let added = length - present;
        match retry_on_intr(|| fallocate(&self.file, FallocateFlags::empty(), present, added)) {
            // Some file systems reserve space only for data that is written.
            Err(Errno::OPNOTSUPP) => {
                let zeros = vec![0; 1 << 20];
                for offset in (present..length).step_by(zeros.len()) {
                    let count = index(length - offset).min(zeros.len());
                    self.write_at(offset, &zeros[..count])?;
                }
                Ok(())
            }
            reserved => Ok(reserved?),
        }
    }

    fn evict(&self, range: Range<u64>) -> io::Result<()> {
        let length = NonZeroU64::new(range.end - range.start);
        Ok(fadvise(&self.file, range.start, length, Advice::DontNeed)?)
    }

    fn map(&self, length: u64) -> io::Result<Box<dyn Mapping>> {
        let length = usize::try_from(length).map_err(io::Error::other)?;
        // `populate` saves a fault for each page (mmap(2), `MAP_POPULATE`).
        // SAFETY: the file is at least as long as the mapping. It is in a directory that `lock_dir`
        // locked for this process, which never truncates it. No other process maps it.
        let map = unsafe { MmapOptions::new().len(length).populate().map_mut(&self.file)? };
        Ok(Box::new(OsMapping(map)))
    }
}

impl OsFile {
    /// Turns off copy-on-write, with which reserved space lasts only for the first write (btrfs(5), "File attributes").
    fn mark_in_place(&self) -> io::Result<()> {
        /// `FS_COMPR_FL` and `FS_NOCOMP_FL`, which the file may have inherited. Btrfs refuses NOCOW
        /// while either is set (`check_fsflags` in `fs/btrfs/ioctl.c`).
        const COMPRESSION: IFlags = IFlags::COMPRESSED.union(IFlags::from_bits_retain(0x400));
        let flags = ioctl_getflags(&self.file)?.difference(COMPRESSION);
        ioctl_setflags(&self.file, flags)?;
        Ok(ioctl_setflags(&self.file, flags | IFlags::NOCOW)?)
    }

    fn direct(&self) -> Option<&Direct> {
        self.direct.get_or_init(|| Direct::open(&self.file)).as_ref()
    }
}

struct OsMapping(MmapMut);

impl Mapping for OsMapping {
    fn load(&self, offset: u64, buffer: &mut [u8]) {
        let start = index(offset);
        buffer.copy_from_slice(&self.0[start..start + buffer.len()]);
    }

    fn store(&mut self, offset: u64, bytes: &[u8]) {
        let start = index(offset);
        self.0[start..start + bytes.len()].copy_from_slice(bytes);
    }

    fn flush(&mut self, range: Range<u64>) -> io::Result<()> {
        self.0.flush_range(index(range.start), index(range.end - range.start))
    }
}

/// Converts an offset to an index. An offset that does not fit becomes one past the end of any
/// buffer.
fn index(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_directory_reports_its_holder() {
        let dir = tempfile::tempdir().unwrap();
        let first = OsDisk.lock_dir(dir.path()).unwrap();
        assert!(matches!(first, DirLock::Held(_)));
        match OsDisk.lock_dir(dir.path()).unwrap() {
            // `/proc/locks` is empty in some sandboxes.
            DirLock::Taken { pid } => assert!(pid.is_none() || pid == Some(std::process::id())),
            DirLock::Held(_) => panic!("locked twice"),
        }
        drop(first);
        assert!(matches!(OsDisk.lock_dir(dir.path()).unwrap(), DirLock::Held(_)));
    }

    #[test]
    fn allocate_reserves_space() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = OsDisk.create(&path).unwrap();
        file.allocate(1 << 20).unwrap();
        assert_eq!(file.length().unwrap(), 1 << 20);
        assert!(fs::metadata(&path).unwrap().blocks() * 512 >= 1 << 20);
    }

    #[test]
    fn direct_transfers_include_unaligned_edges() {
        let dir = crate::disk::direct::tests::dir_on_disk();
        let file = OsDisk.create(&dir.path().join("file")).unwrap();
        let content: Vec<u8> =
            (0_u32..300_000).map(|at| at.to_le_bytes()[at as usize % 3]).collect();
        file.write_direct_at(5000, &content).unwrap();
        file.write_direct_at(5512, &content[512..100_000]).unwrap();
        file.write_direct_at(5100, &content[100..200]).unwrap();
        file.sync().unwrap();
        let mut found = vec![0; content.len()];
        file.read_direct_at(5000, &mut found).unwrap();
        assert!(found == content);
        file.read_at(5000, &mut found).unwrap();
        assert!(found == content);
        file.read_from_disk(5000, &mut found).unwrap();
        assert!(found == content);
        assert!(file.read_direct_at(5001, &mut found).is_err(), "past the end of the file");
        assert!(file.read_from_disk(5001, &mut found).is_err(), "past the end of the file");
    }

    #[test]
    fn cached_reads_return_the_data_or_false() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsDisk.create(&dir.path().join("file")).unwrap();
        file.write_at(0, &[7; 8192]).unwrap();
        let mut buffer = [0; 8192];
        if file.read_cached_at(0, &mut buffer).unwrap() {
            assert_eq!(buffer, [7; 8192]);
        }
        assert!(!file.read_cached_at(4096, &mut buffer).unwrap(), "past the end");
    }
}
