//! The options of each open volume: the limits of its memory, and whether it is shared.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::time::interval;
use torus_client::Failure;
use torus_client::size::{Bytes, SizeError};
use torus_client::volume_key;
use torus_client::volumes::opening::options_of;
use torus_host::memory::MemoryProbe;
use torus_volume::{Options, PageCache};
use uuid::Uuid;

use crate::journal;

/// The journal keeps the write buffer, and as much again in unsealed blocks, but at least eight of the usual size.
const UNSEALED_MIN: u64 = 4 << 20;
/// Each can exceed its limit by a request, and the oldest request may be partly durable.
const OVERSHOOT: u64 = 3 << 20;

/// Memory for the map of a volume, in bytes.
const SMALL_MAP: usize = 16 << 20;
const LARGE_MAP: usize = 256 << 20;

/// Larger volumes get this much by default: a sixteenth of a map without any long run.
const MAP_PER_GIB: usize = 128 << 10;

/// The largest amount of memory for the data of requests, in bytes.
const MOST_PAYLOADS: u64 = 1 << 30;

/// How often to check whether memory is short.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Limits of each open volume.
#[derive(Clone, Debug, Args)]
pub struct Memory {
    /// Memory for data that was read or written recently, shared by all volumes. The kernel takes it back when less
    /// than an eighth of the memory is available [default: an eighth of the memory of this host, container or
    /// service; none for a disk of this host, which the kernel caches itself]
    #[arg(long, value_name = "SIZE", value_parser = limit, global = true)]
    cache: Option<usize>,
    /// Memory per volume for the leaves of its map. Patches take up to half as much again, and the index a quarter (each at
    /// least 4MiB) [default: 256MiB, or an eighth of the memory if that is less; 16MiB for a disk of this host; but at least
    /// 128MiB per TiB of the volume, up to 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = limit, global = true)]
    map_memory: Option<usize>,
    /// Memory per volume for acknowledged writes that are not yet stored; when it is full, writes wait.
    /// Like a disk's write cache, it is lost in a crash unless the client has flushed it [default: 16MiB;
    /// 2MiB for a disk of this host]
    #[arg(long, value_name = "SIZE", value_parser = limit, global = true)]
    write_buffer: Option<usize>,
    /// Directory in memory for acknowledged writes that are not yet stored. They survive a restart of torusblk, so
    /// that its clients can continue [default: /dev/shm/torus-UID]
    #[arg(long, value_name = "DIRECTORY", env = "TORUS_JOURNAL", global = true)]
    journal: Option<PathBuf>,
    /// Take turns with other hosts that use this option, as for the migration of a virtual machine. Users of the volume
    /// must not cache it: no file system, and cache=none in QEMU
    #[arg(long, global = true)]
    shared: bool,
}

impl Memory {
    /// Options to open volumes of this cluster with.
    pub fn options(&self, cluster: Uuid) -> Result<Options, Failure> {
        let eighth = eighth_of_memory();
        let unknown = || {
            Failure::failed("cannot read the size of the memory from /proc/meminfo: set --cache")
        };
        let cache = page_cache(self.cache.or(eighth).ok_or_else(unknown)?)?;
        let map_memory = eighth.unwrap_or(LARGE_MAP).clamp(SMALL_MAP, LARGE_MAP);
        let map_memory = self.map_memory.unwrap_or(map_memory);
        Ok(Options { map_bytes: map_memory, ..self.options_with(cache, cluster)? })
    }

    fn options_with(&self, cache: PageCache, cluster: Uuid) -> Result<Options, Failure> {
        let defaults = options_of("torusblk");
        Ok(Options {
            journal: Some(journal::directory(self.journal.as_deref(), cluster)?),
            cache,
            map_bytes: self.map_memory.unwrap_or(SMALL_MAP),
            map_bytes_per_gib: if self.map_memory.is_some() { 0 } else { MAP_PER_GIB },
            buffer_bytes: self.write_buffer.unwrap_or(defaults.buffer_bytes),
            unlock: volume_key::unlock,
            is_shared: self.shared,
            ..defaults
        })
    }

    /// Options for a volume that is a disk of this host. Its memory is locked, and the kernel caches the
    /// disk itself.
    pub(crate) fn disk_options(&self, cluster: Uuid) -> Result<Options, Failure> {
        let cache = self.cache.map(page_cache).transpose()?.unwrap_or_default();
        let write_buffer = self.write_buffer.or(Some(2 << 20));
        let mut options = Self { write_buffer, ..self.clone() }.options_with(cache, cluster)?;
        if let Some(journal) = &mut options.journal {
            let buffer = options.buffer_bytes as u64;
            journal.reserved = buffer + buffer.max(UNSEALED_MIN) + OVERSHOOT;
        }
        Ok(options)
    }
}

fn page_cache(bytes: usize) -> Result<PageCache, Failure> {
    let cache = PageCache::new(bytes).map_err(|error| {
        let size = Bytes(bytes as u64);
        Failure::failed(format!("cannot reserve {size} for the cache, set --cache: {error}"))
    })?;
    let cache = cache.with_helper(torus_host::helpers::for_cache());
    tokio::spawn(watch_memory(cache.clone()));
    Ok(cache)
}

/// Lets the kernel take back the cache while memory is short. Ends when nobody else has the cache.
async fn watch_memory(cache: PageCache) {
    let mut probe = MemoryProbe::of_this_process();
    let mut ticker = interval(CHECK_INTERVAL);
    while cache.is_shared() {
        ticker.tick().await;
        cache.set_memory_short(probe.is_short());
    }
}

/// An eighth of the memory that this process may use, in bytes.
fn eighth_of_memory() -> Option<usize> {
    usize::try_from(MemoryProbe::of_this_process().total() / 8).ok().filter(|bytes| *bytes > 0)
}

/// Memory for the data of requests of NBD clients, in bytes.
pub(crate) fn for_payloads() -> u64 {
    eighth_of_memory().map_or(MOST_PAYLOADS, |bytes| (bytes as u64).clamp(8 << 20, MOST_PAYLOADS))
}

/// A volume needs at least 1 MiB of each.
fn limit(text: &str) -> Result<usize, String> {
    let Bytes(bytes) = text.parse().map_err(|error: SizeError| error.to_string())?;
    match usize::try_from(bytes) {
        Ok(bytes) if 1 << 20 <= bytes => Ok(bytes),
        Ok(_) => Err("write at least 1MiB".to_owned()),
        Err(_) => Err("this is more than the machine can address".to_owned()),
    }
}
