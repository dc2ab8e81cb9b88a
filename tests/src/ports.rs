//! Free ports on loopback.
//!
//! The ports are below the range that the kernel uses for outgoing connections, and a process reserves
//! them for as long as it runs. So a killed daemon finds its port free when it restarts.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::Mutex;
use std::{mem, process};

const FIRST: u16 = 12_000;
/// Ports are reserved in groups.
const GROUPS: u16 = 625;
const GROUP_SIZE: u16 = 32;

/// The ports of this process that were not returned yet.
static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);

/// A port on which nothing listens, and that no other test gets while this process runs.
pub fn free() -> u16 {
    let mut reserved = RESERVED.lock().expect("ports are left");
    loop {
        if let Some(port) = reserved.find(|&port| listen(port).is_some()) {
            return port;
        }
        *reserved = reserve();
    }
}

/// A group belongs to the process that listens on its first port.
fn reserve() -> Range<u16> {
    // Processes begin with different groups, so that one seldom gets the ports of a test that has just ended.
    let start = u16::try_from(process::id() % u32::from(GROUPS)).expect("a remainder");
    let mut firsts = (start..GROUPS).chain(0..start).map(|group| FIRST + group * GROUP_SIZE);
    let found = firsts.find_map(|first| Some((first, listen(first)?)));
    let (first, listener) = found.expect("a free group of ports");
    mem::forget(listener);
    first + 1..first + GROUP_SIZE
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}
