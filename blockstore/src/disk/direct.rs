//! Large transfers that bypass the page cache (`O_DIRECT`), where the file system supports it.
//!
//! A log never overwrites, so every large buffered write needs new cache pages, which cost more
//! than the transfer itself: at least 0.2 ms of CPU per MiB, and 2 ms or more on virtual machines
//! whose host allocates memory on first use. Direct I/O costs 0.1 ms per MiB and leaves the cache
//! to readers.
//!
//! Direct I/O requires offsets and lengths that are multiples of the logical block size. Unaligned edges of writes are
//! buffered, and reads are extended to aligned bounds. The kernel keeps both coherent: it writes back the cached pages
//! of a range before direct I/O on it, and drops them before a write.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use bytes::Buf;
use memmap2::MmapMut;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, statx};

/// Size of a buffer, and the largest single transfer, in bytes.
const BUFFER_SIZE: usize = 1 << 20;
/// The smallest alignment. Most disks with a logical block size of 512 bytes have sectors of 4096. They
/// read, change and write back the whole sector for a smaller write, so a power loss could destroy flushed
/// data beside it (`physical_block_size` in the kernel's `Documentation/ABI/stable/sysfs-block`).
const SECTOR: u64 = 4096;
/// Number of buffers that are kept for reuse. Allocating new memory is expensive.
const MAX_IDLE_BUFFERS: usize = 8;

/// A second descriptor of an open file, for direct I/O.
pub(super) struct Direct {
    file: File,
    /// Offsets and lengths must be multiples of this many bytes: at least [`SECTOR`].
    alignment: u64,
    /// Aligned to pages.
    buffers: Mutex<Vec<MmapMut>>,
}

impl Direct {
    /// Returns `None` if the file system does not support direct I/O or does not report the
    /// required alignment (Linux before 6.1).
    pub(super) fn open(file: &File) -> Option<Self> {
        // Its buffers are aligned to pages.
        let (file, alignment) = reopen(file).filter(|(_, it)| it.memory <= 4096)?;
        Some(Self {
            file,
            alignment: SECTOR.max(alignment.offset.into()),
            buffers: Mutex::default(),
        })
    }

    /// The aligned part of `range`.
    pub(super) fn aligned(&self, range: Range<u64>) -> Range<u64> {
        let start = range.start.next_multiple_of(self.alignment);
        let end = range.end - range.end % self.alignment;
        start..end.max(start)
    }

    /// Writes `data`. Offset and length must be aligned.
    pub(super) fn write_at(&self, offset: u64, mut data: impl Buf) -> io::Result<()> {
        self.with_buffer(|buffer| {
            let mut at = offset;
            while data.has_remaining() {
                let part = &mut buffer[..data.remaining().min(BUFFER_SIZE)];
                data.copy_to_slice(part);
                self.file.write_all_at(part, at)?;
                at += part.len() as u64;
            }
            Ok(())
        })
    }

    /// Fills `data`. Fails if the file is too short.
    pub(super) fn read_at(&self, offset: u64, data: &mut [u8]) -> io::Result<()> {
        self.with_buffer(|buffer| {
            let mut at = offset;
            let mut rest = data;
            while !rest.is_empty() {
                // Bytes before `at` that are read too.
                let before = usize::try_from(at % self.alignment).unwrap_or(0);
                let wanted = (before + rest.len()).next_multiple_of(self.step()).min(buffer.len());
                let found = match self.file.read_at(&mut buffer[..wanted], at - before as u64) {
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    found => found?,
                };
                let count = found.saturating_sub(before).min(rest.len());
                if count == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                let (part, after) = rest.split_at_mut(count);
                part.copy_from_slice(&buffer[before..before + count]);
                at += count as u64;
                rest = after;
            }
            Ok(())
        })
    }

    fn step(&self) -> usize {
        usize::try_from(self.alignment).unwrap_or(BUFFER_SIZE)
    }

    fn with_buffer<T>(&self, work: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
        let idle = self.buffers.lock().pop();
        let mut buffer = idle.map_or_else(|| MmapMut::map_anon(BUFFER_SIZE), Ok)?;
        let done = work(&mut buffer);
        let mut buffers = self.buffers.lock();
        if buffers.len() < MAX_IDLE_BUFFERS {
            buffers.push(buffer);
        }
        done
    }
}

/// What direct I/O requires, in bytes: of the addresses of buffers, and of offsets and lengths.
pub(super) struct Alignment {
    pub(super) memory: u32,
    pub(super) offset: u32,
}

/// Opens a file once more, for direct I/O. `None` unless the file system says what that requires.
pub(super) fn reopen(file: &File) -> Option<(File, Alignment)> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let found = statx(&file, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
    let (memory, offset) = (found.stx_dio_mem_align, found.stx_dio_offset_align);
    let is_known = found.stx_mask & StatxFlags::DIOALIGN.bits() != 0 && offset != 0;
    is_known.then_some((file, Alignment { memory, offset }))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A directory next to the test binary. `/tmp` may be a tmpfs, which has no direct I/O.
    pub(in crate::disk) fn dir_on_disk() -> tempfile::TempDir {
        let program = std::env::current_exe().unwrap();
        tempfile::tempdir_in(program.parent().unwrap()).unwrap()
    }

    /// Bytes without a repeating pattern, so that data at a wrong offset is detected.
    pub(in crate::disk) fn content(length: usize) -> Vec<u8> {
        let mixed = |at: usize| (at as u64).wrapping_mul(0x9e37_79b9) >> 24;
        (0..length).map(|at| mixed(at).to_le_bytes()[0]).collect()
    }

    #[test]
    fn buffered_and_direct_io_are_coherent() {
        let dir = dir_on_disk();
        let file = File::create_new(dir.path().join("file")).unwrap();
        // Without direct I/O all transfers are buffered, and there is nothing to test.
        let Some(direct) = Direct::open(&file) else { return };
        let file = File::options().read(true).write(true).open(dir.path().join("file")).unwrap();
        let step = direct.alignment;
        let bytes = content(3 << 20);
        file.write_all_at(&[7; 8192], 100).unwrap();
        direct.write_at(step, &bytes[..]).unwrap();
        let mut found = vec![0; bytes.len()];
        file.read_exact_at(&mut found, step).unwrap();
        assert!(found == bytes);
        file.write_all_at(&[9; 10], step + 5000).unwrap();
        direct.read_at(step, &mut found).unwrap();
        assert!(found[..5000] == bytes[..5000] && found[5000..5010] == [9; 10]);
        assert!(found[5010..] == bytes[5010..]);
        direct.read_at(step + 1, &mut found[..2 << 20]).unwrap();
        assert!(found[5010..2 << 20] == bytes[5011..=2 << 20], "unaligned");
        let length = file.metadata().unwrap().len();
        direct.read_at(length - 7, &mut found[..7]).unwrap();
        assert!(direct.read_at(length - 7, &mut found[..8]).is_err(), "past the end");
        assert_eq!(idle_buffers(&direct), 1);
        assert!(step >= 4096, "a write of {step} bytes changes a part of a sector");
    }

    fn idle_buffers(direct: &Direct) -> usize {
        direct.buffers.lock().len()
    }

    #[test]
    fn unaligned_edges_are_excluded() {
        let file = tempfile::tempfile().unwrap();
        let direct = Direct { file, alignment: 512, buffers: Mutex::default() };
        assert_eq!(direct.aligned(512..2048), 512..2048);
        assert_eq!(direct.aligned(1..2047), 512..1536);
        assert_eq!(direct.aligned(513..1000), 1024..1024);
    }
}
