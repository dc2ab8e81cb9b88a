//! Lets a process serve a disk of its own host while memory is short.
//!
//! To free memory, the kernel writes cached data to disks. If the process that serves such a disk had to wait for
//! free memory, both would wait for ever.

use std::{fs, io};

use torus_host::heap;

/// Makes the kernel kill other processes first. A mounted file system stops without this process.
const OOM_SCORE: &str = "-900";

/// `PR_SET_IO_FLUSHER` of Linux, `include/uapi/linux/prctl.h`, since 5.6.
const SET_IO_FLUSHER: libc::c_int = 57;

/// The heap that the process has from the start, in bytes. A write then needs no memory from the kernel.
const HEAP: usize = 21 << 20;
const CHUNK: usize = 64 << 10;

/// Must be called before the process starts threads, which inherit one of the settings.
pub fn protect() {
    warn("be spared when memory is short", fs::write("/proc/self/oom_score_adj", OOM_SCORE));
    // SAFETY: this changes only how the kernel allocates memory for this thread.
    let flusher = unsafe { libc::prctl(SET_IO_FLUSHER, 1_u64, 0_u64, 0_u64, 0_u64) };
    warn("get memory without waiting for a disk", checked(flusher));
    // Pages are locked when they are first used. Otherwise every thread would take its whole stack.
    let flags = libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT;
    // SAFETY: this changes only whether pages may be swapped out.
    let locked = unsafe { libc::mlockall(flags) };
    warn("lock its memory", checked(locked));
    reserve_heap();
}

/// Takes memory from the kernel and gives it to the allocator, which keeps it.
fn reserve_heap() {
    heap::configure(&[
        // All threads share this heap.
        (libc::M_ARENA_MAX, 1),
        // Large allocations come from it too, and none of it is returned.
        (libc::M_MMAP_THRESHOLD, 32 << 20),
        (libc::M_TRIM_THRESHOLD, libc::c_int::MAX),
    ]);
    let chunks: Vec<_> = (0..HEAP / CHUNK).map(|_| vec![1_u8; CHUNK]).collect();
    drop(std::hint::black_box(chunks));
}

fn checked(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The disk works without it, except when memory is short.
fn warn(what: &str, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(%error, "the process cannot {what}; it needs CAP_SYS_RESOURCE and CAP_IPC_LOCK");
    }
}
