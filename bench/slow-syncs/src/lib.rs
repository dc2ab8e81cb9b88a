//! A library for `LD_PRELOAD` that counts the syncs of a program and makes them slow. Unlike strace, it costs next to no CPU time.
//!
//! `BENCH_SYNCS` names a file with two 64-bit numbers, which all such programs share: the delay in milliseconds, and the count.
#![expect(clippy::expect_used, reason = "a benchmark must not go on without its delays")]
#![expect(clippy::disallowed_methods, reason = "it stands for a disk")]

use std::fs::File;
use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use libc::{c_int, c_long};
use memmap2::MmapRaw;

static SHARED: LazyLock<MmapRaw> = LazyLock::new(|| {
    let path = std::env::var_os("BENCH_SYNCS").expect("BENCH_SYNCS is set");
    let file = File::options().read(true).write(true).open(path).expect("its file exists");
    MmapRaw::map_raw(&file).expect("its file can be mapped")
});

fn sync(call: c_long, file: c_int) -> c_int {
    assert_eq!(SHARED.len(), size_of::<[AtomicU64; 2]>());
    // SAFETY: the mapping has this size, begins at a page, and is never removed.
    let [delay, count] = unsafe { &*SHARED.as_ptr().cast::<[AtomicU64; 2]>() };
    count.fetch_add(1, Relaxed);
    std::thread::sleep(Duration::from_millis(delay.load(Relaxed)));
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
