//! The allocator of the C library.

/// Sets options of `mallopt`.
pub fn configure(options: &[(libc::c_int, libc::c_int)]) {
    for &(option, value) in options {
        // SAFETY: this changes only where memory comes from.
        if unsafe { libc::mallopt(option, value) } == 0 {
            tracing::debug!(option, "the allocator does not know an option");
        }
    }
}

/// Returns free memory to the system.
pub fn trim() {
    // SAFETY: this can be called at any time, from any thread.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Keeps some free memory. Otherwise each block that is sent or received takes new memory from the kernel.
pub fn keep_buffers() {
    configure(&[(libc::M_MMAP_THRESHOLD, 4 << 20), (libc::M_TRIM_THRESHOLD, 8 << 20)]);
}
