//! Decides for each range of a data file whether it is read from the page cache, past it, or into it.
//!
//! A small read that misses the cache costs several times its size, as records are not aligned to pages. So data is read
//! past the cache until it proves to be in demand. Trying the cache is no way to find out what it has: that starts the
//! read (see [`DiskFile::read_cached_at`](super::DiskFile::read_cached_at)). `mincore` does not.

use std::fs::File;
use std::io;

use memmap2::{MmapOptions, MmapRaw};
use parking_lot::Mutex;

use super::direct;

/// Direct reads are aligned to this many bytes, in the file and in memory. So are records.
pub(super) const SECTOR: u32 = 512;
/// How many missed ranges are remembered: 4 GiB of single pages, in 2 MiB of memory.
const REMEMBERED: usize = 1 << 20;
/// A range enters the cache at this miss. Two reads prove little: a backup and the client may both read it once.
const MISSES_TO_CACHE: u16 = 3;
/// The pages that one call of `mincore` asks about.
const PAGES_AT_ONCE: usize = 256;

/// Where a range of a block is in the data file. Its bytes are those of the block if it is the same before and after a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    pub(crate) position: u64,
    pub(crate) length: u32,
    /// Changes when the slot is reused.
    pub(crate) stamp: u32,
}

/// A data file that [`ReadRing`](super::ReadRing)s can read.
pub struct DirectFile {
    pub(super) direct: File,
    pub(super) buffered: File,
    /// Only for `mincore`. It is never touched, so a bad sector causes no SIGBUS.
    view: MmapRaw,
    page_size: usize,
    misses: Mutex<Misses>,
}

impl DirectFile {
    /// The error says why this file or this process cannot have direct reads.
    pub(super) fn open(file: &File) -> io::Result<Self> {
        let unsupported = |why: &str| io::Error::new(io::ErrorKind::Unsupported, why);
        if !may_call() {
            return Err(unsupported("a filter of system calls forbids mincore or io_uring"));
        }
        let (direct, alignment) = direct::reopen(file)
            .ok_or_else(|| unsupported("the file system or the kernel offers no direct I/O"))?;
        if alignment.memory.max(alignment.offset) > SECTOR {
            return Err(unsupported("the disk cannot read sectors of 512 bytes"));
        }
        // SAFETY: the call has no preconditions.
        let page_size = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
        let opened = Self {
            direct,
            buffered: file.try_clone()?,
            view: MmapOptions::new().map_raw_read_only(file)?,
            page_size: usize::try_from(page_size).map_err(io::Error::other)?,
            misses: Mutex::new(Misses(vec![0; REMEMBERED])),
        };
        opened.residency(0, &mut [0])?;
        Ok(opened)
    }

    /// Whether the page cache has all of the extent now.
    pub fn is_cached(&self, extent: Extent) -> bool {
        let Ok(start) = usize::try_from(extent.position) else { return false };
        let end = (start + extent.length as usize).div_ceil(self.page_size);
        let mut states = [0; PAGES_AT_ONCE];
        (start / self.page_size..end).step_by(PAGES_AT_ONCE).all(|first| {
            let states = &mut states[..(end - first).min(PAGES_AT_ONCE)];
            self.residency(first, states).is_ok() && states.iter().all(|state| state & 1 == 1)
        })
    }

    /// Whether to read the extent through the page cache. Counts a miss.
    pub(super) fn uses_cache(&self, extent: Extent) -> bool {
        self.is_cached(extent) || self.misses.lock().is_in_demand(extent.position)
    }

    /// Sets the lowest bit of each state if its page is cached. The owner of a file learns this also for pages that it
    /// has not touched (`can_do_mincore` in Linux's `mm/mincore.c`).
    fn residency(&self, first_page: usize, states: &mut [u8]) -> io::Result<()> {
        let start = self.view.as_mut_ptr().wrapping_add(first_page * self.page_size);
        let length = states.len() * self.page_size;
        // SAFETY: the kernel writes one byte for each page, and reads no memory. It checks the address itself.
        match unsafe { libc::mincore(start.cast(), length, states.as_mut_ptr()) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

/// Whether this thread survives the calls. systemd's `SystemCallFilter=` kills a process at a call that is not on its
/// list, and `@system-service` lacks `mincore` (systemd.exec(5)). So under any filter, a child tries first.
fn may_call() -> bool {
    let mut status = 0;
    // SAFETY: the child only makes system calls, as it must in a process with threads. Their null pointers are not used,
    // or make them fail.
    unsafe {
        if libc::prctl(libc::PR_GET_SECCOMP) <= 0 {
            return true;
        }
        let child = libc::fork();
        if child == 0 {
            let null = std::ptr::null_mut::<u8>();
            libc::prctl(libc::PR_SET_DUMPABLE, 0_usize);
            libc::mincore(null.cast(), 0, null);
            libc::syscall(libc::SYS_io_uring_setup, 0, null);
            libc::_exit(0);
        }
        child > 0 && libc::waitpid(child, &raw mut status, 0) == child && status == 0
    }
}

/// Counts the recent misses of ranges. An entry has 14 bits of a hash, and then the count. Another range takes it over.
struct Misses(Vec<u16>);

impl Misses {
    /// Counts a miss of the range at `position`. Returns whether it should be cached.
    fn is_in_demand(&mut self, position: u64) -> bool {
        let hash = (position / u64::from(SECTOR)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let tag = (hash >> 28 & 0xfffc) as u16;
        let entry = &mut self.0[(hash >> 44) as usize % REMEMBERED];
        let count = if *entry & !3 == tag { (*entry & 3) + 1 } else { 1 };
        *entry = tag | (count % MISSES_TO_CACHE);
        count == MISSES_TO_CACHE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_read_again_and_again_is_cached() {
        let mut misses = Misses(vec![0; REMEMBERED]);
        let mut round = |pages| (0..pages).filter(|it| misses.is_in_demand(it * 4608)).count();
        assert_eq!([1000; 4].map(&mut round), [0, 0, 1000, 0]);
        let scans: usize = [4 * REMEMBERED as u64; 3].map(round).iter().sum();
        assert!(scans < REMEMBERED / 10, "scans of a large disk have cached {scans} pages");
    }

    #[test]
    fn a_filter_that_kills_is_noticed() {
        use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, sock_filter, sock_fprog};

        let step = |code: u32, jf, k| sock_filter { code: code.try_into().unwrap(), jt: 0, jf, k };
        let under_filter = move |call: libc::c_long| {
            let mut steps = [
                step(BPF_LD | BPF_ABS, 0, 0),
                step(BPF_JMP | BPF_JEQ, 1, call.try_into().unwrap()),
                step(BPF_RET, 0, libc::SECCOMP_RET_KILL_PROCESS),
                step(BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
            ];
            let filter = sock_fprog { len: 4, filter: steps.as_mut_ptr() };
            // SAFETY: the kernel copies the filter, which applies to this thread only.
            unsafe {
                assert_eq!(
                    libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize),
                    0
                );
                assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, 2_usize, &raw const filter), 0);
            }
            may_call()
        };
        let calls = [libc::SYS_reboot, libc::SYS_mincore, libc::SYS_io_uring_setup];
        let found =
            calls.map(|call| std::thread::spawn(move || under_filter(call)).join().unwrap());
        assert_eq!(found, [true, false, false]);
    }
}
