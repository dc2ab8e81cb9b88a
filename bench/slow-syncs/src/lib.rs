//! A library for `LD_PRELOAD` that counts the syncs of a program and makes them slow. Unlike strace, it costs next to no CPU time.
//!
//! `BENCH_SYNCS` names a file with two 64-bit numbers, which all such programs share: the delay in milliseconds, and the count.
//! With `BENCH_DISK_RATE`, each program has a disk of its own that writes so many MiB/s. Direct writes and syncs wait for it.
#![expect(clippy::expect_used, reason = "a benchmark must not go on without its delays")]
#![expect(clippy::disallowed_methods, reason = "it stands for a disk")]

use std::fs::File;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use libc::{c_int, c_long, c_void, off64_t};
use memmap2::MmapRaw;

static SHARED: LazyLock<MmapRaw> = LazyLock::new(|| {
    let path = std::env::var_os("BENCH_SYNCS").expect("BENCH_SYNCS is set");
    let file = File::options().read(true).write(true).open(path).expect("its file exists");
    MmapRaw::map_raw(&file).expect("its file can be mapped")
});

/// The MiB/s of the disk, and when it will have written all that it was given.
static DISK: LazyLock<Option<(f64, Mutex<Instant>)>> = LazyLock::new(|| {
    let rate = std::env::var("BENCH_DISK_RATE").ok()?.parse().expect("BENCH_DISK_RATE is a number");
    Some((rate, Mutex::new(Instant::now())))
});

/// Gives the disk more to write, and returns how long it is busy from now on.
fn keep_busy(bytes: usize) -> Duration {
    let Some((rate, idle_at)) = &*DISK else { return Duration::ZERO };
    let (mut idle_at, now) = (idle_at.lock().expect("nothing panics here"), Instant::now());
    *idle_at = now.max(*idle_at) + Duration::from_secs_f64(bytes as f64 / 1_048_576.0 / rate);
    *idle_at - now
}

fn sync(call: c_long, file: c_int) -> c_int {
    assert_eq!(SHARED.len(), size_of::<[AtomicU64; 2]>());
    // SAFETY: the mapping has this size, begins at a page, and is never removed.
    let [delay, count] = unsafe { &*SHARED.as_ptr().cast::<[AtomicU64; 2]>() };
    count.fetch_add(1, Relaxed);
    std::thread::sleep(Duration::from_millis(delay.load(Relaxed)) + keep_busy(0));
    // SAFETY: neither call touches memory.
    if unsafe { libc::syscall(call, file) } == 0 { 0 } else { -1 }
}

#[unsafe(no_mangle)]
pub extern "C" fn fsync(file: c_int) -> c_int {
    sync(libc::SYS_fsync, file)
}

#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(file: c_int) -> c_int {
    sync(libc::SYS_fdatasync, file)
}

/// # Safety
/// `data` must have `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwrite64(
    file: c_int,
    data: *const c_void,
    length: usize,
    offset: off64_t,
) -> c_long {
    let busy = keep_busy(length);
    // SAFETY: the call touches no memory.
    if !busy.is_zero() && unsafe { libc::fcntl(file, libc::F_GETFL) } & libc::O_DIRECT != 0 {
        std::thread::sleep(busy);
    }
    // SAFETY: the caller provides the data.
    unsafe { libc::syscall(libc::SYS_pwrite64, file, data, length, offset) }
}
