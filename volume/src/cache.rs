//! The pages that were written or read lately.
//!
//! Of each page there is one version, with the place in the log where it is stored. The log never changes there, so a
//! reader gets this version only if the map names the same place.
//!
//! The memory is a ring: a page that is not in it yet replaces the oldest one, and a new version of a page the former
//! one. [While memory is short](PageCache::set_memory_short), the kernel may take it back (`MADV_FREE`), and does so
//! before it swaps or ends processes. Such a page reads as zeros, and its CRC shows that it is gone.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use hashbrown::HashTable;
use memmap2::{Advice, MmapMut, MmapOptions, UncheckedAdvice};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use torus_blockstore::{BlockRef, VolumeId};

use crate::extent::StoredRun;
use crate::planted::{InjectedBug, is_planted};
use crate::position::Position;
use crate::record::{PAGE, pages_in};

const PAGE_BYTES: usize = PAGE as usize;
/// Transfers of at least this many bytes are not cached.
const LARGE: usize = 64 << 10;
/// Pages that are given to the kernel at once.
const PART: usize = 512;
/// Pages that are taken from the kernel at once.
const POPULATED: usize = 64;
/// From this many writes on, copying them takes longer than waking the helper thread.
const BATCH: usize = 8;
const MAX_BATCHES: usize = 8;

/// A cache for the pages of any number of volumes. Clones share it. The default keeps nothing.
#[derive(Clone, Default)]
pub struct PageCache {
    ring: Option<Arc<Mutex<Ring>>>,
    /// The helper's runtime, and a semaphore that limits the batches waiting for it.
    helper: Option<(Handle, Arc<Semaphore>)>,
}

struct Ring {
    memory: MmapMut,
    /// One entry for each page of the memory; shorter until the ring has been filled once.
    entries: Vec<Entry>,
    /// Finds the newest entry with a key.
    index: HashTable<u32>,
    hasher: RandomState,
    /// The entry that is replaced next.
    next: usize,
    is_memory_short: bool,
}

#[derive(Clone, Copy)]
struct Entry {
    page: u64,
    place: (BlockRef, Position),
    crc: u32,
}

/// The volume that wrote a page, and its number there. Clones of a volume share its pages.
type Key = (VolumeId, u64);

impl Entry {
    fn key(&self) -> Key {
        (self.place.0.volume, self.page)
    }
}

impl PageCache {
    /// A cache of up to `bytes`. Its index takes another two percent.
    pub fn new(bytes: usize) -> io::Result<Self> {
        let length = bytes - bytes % PAGE_BYTES;
        let memory = MmapOptions::new().len(length).no_reserve_swap().map_anon()?;
        let ring = Ring {
            memory,
            entries: Vec::new(),
            index: HashTable::new(),
            hasher: RandomState::new(),
            next: 0,
            is_memory_short: false,
        };
        Ok(Self { ring: Some(Arc::new(Mutex::new(ring))), helper: None })
    }

    /// Lets another thread copy the pages of busy writers.
    #[must_use]
    pub fn with_helper(self, helper: Option<Handle>) -> Self {
        Self { helper: helper.map(|it| (it, Arc::new(Semaphore::new(MAX_BATCHES)))), ..self }
    }

    /// While memory is short, the kernel may reclaim present and future pages of the cache. This is not allowed at
    /// other times, because it would reclaim them before anything else, even the pages of unused files.
    pub fn set_memory_short(&self, is_short: bool) {
        let Some(ring) = &self.ring else { return };
        let was_short = std::mem::replace(&mut ring.lock().is_memory_short, is_short);
        if is_short && !was_short {
            let end = ring.lock().entries.len();
            // The lock is released after each part, because this takes some time for a large cache.
            (0..end).step_by(PART).for_each(|first| ring.lock().give_back(first));
        }
    }

    pub(crate) fn has_memory(&self) -> bool {
        self.ring.is_some()
    }

    /// Whether there are other clones.
    pub fn is_shared(&self) -> bool {
        self.ring.as_ref().is_some_and(|ring| Arc::strong_count(ring) > 1)
    }

    /// Keeps the content of these pages, unless there are many: to copy them makes large
    /// writes 15 % slower, and those are seldom read again soon.
    pub(crate) fn put(&self, run: StoredRun, content: &[u8]) {
        let Some(ring) = self.ring.as_ref().filter(|_| content.len() < LARGE) else { return };
        let mut ring = ring.lock();
        for (run, content) in run.pages().zip(pages_in(content)) {
            let page = run.page;
            let place = (run.block, run.position);
            ring.put(Entry { page, place, crc: crc32fast::hash(content) }, content);
        }
    }

    /// [Caches](Self::put) written pages, possibly on the helper thread. A version that arrives too late only causes a
    /// miss.
    pub(crate) fn put_all(&self, mut written: Vec<(StoredRun, Bytes)>) {
        written.retain(|(_, content)| content.len() < LARGE);
        let helper = self.helper.as_ref().filter(|_| written.len() >= BATCH);
        let put =
            move |cache: &Self| written.iter().for_each(|(run, content)| cache.put(*run, content));
        if let Some((helper, batches)) = helper
            && let Ok(permit) = Arc::clone(batches).try_acquire_owned()
        {
            let cache = self.clone();
            helper.spawn(async move {
                put(&cache);
                drop(permit);
            });
        } else {
            put(self);
        }
    }

    /// The content of these pages, if it has all of them.
    pub(crate) fn get(&self, run: StoredRun) -> Option<Bytes> {
        let ring = self.ring.as_ref()?.lock();
        let mut pages = BytesMut::new();
        for page in run.pages() {
            let at = ring.find(page)?;
            let start = pages.len();
            pages.reserve((run.count * PAGE) as usize - start);
            pages.extend_from_slice(&ring.memory[at * PAGE_BYTES..][..PAGE_BYTES]);
            // Checks the copy, not the ring: the kernel may reclaim the page at any time.
            let is_there = crc32fast::hash(&pages[start..]) == ring.entries[at].crc;
            if !is_there && !is_planted(InjectedBug::CachedPage) {
                return None;
            }
        }
        Some(pages.freeze())
    }

    /// Notes that a page has moved to another location with the same content.
    pub(crate) fn moved(&self, from: StoredRun, to: StoredRun) {
        let Some(ring) = &self.ring else { return };
        let mut ring = ring.lock();
        if let Some(at) = ring.find(from) {
            ring.unlink(at);
            ring.entries[at].place = (to.block, to.position);
            ring.link(at);
        }
    }

    /// Discards all memory, as the kernel does under memory pressure.
    #[cfg(any(test, feature = "sim"))]
    pub fn lose_memory(&self) -> io::Result<()> {
        let Some(ring) = &self.ring else { return Ok(()) };
        let ring = ring.lock();
        // SAFETY: the mutex is locked, so nothing refers to the memory, and any content is valid.
        unsafe { ring.memory.unchecked_advise(UncheckedAdvice::DontNeed) }
    }
}

impl Ring {
    fn put(&mut self, entry: Entry, content: &[u8]) {
        // While memory is short, what was given to the kernel must stay unused.
        if !self.is_memory_short
            && let Some(at) = self.position(entry.key())
        {
            return self.store(at, entry, content);
        }
        let at = self.next;
        if at < self.entries.len() {
            self.unlink(at);
        } else {
            if at.is_multiple_of(POPULATED) {
                populate(&self.memory, at);
            }
            self.entries.push(entry);
        }
        self.store(at, entry, content);
        self.link(at);
        self.next = (at + 1) % (self.memory.len() / PAGE_BYTES);
        if self.next.is_multiple_of(PART) && self.is_memory_short {
            self.give_back(at / PART * PART);
        }
    }

    fn store(&mut self, at: usize, entry: Entry, content: &[u8]) {
        self.entries[at] = entry;
        self.memory[at * PAGE_BYTES..][..PAGE_BYTES].copy_from_slice(content);
    }

    /// The entry of a page, if it has the version that is stored there.
    fn find(&self, page: StoredRun) -> Option<usize> {
        let at = self.position((page.block.volume, page.page))?;
        let place = (page.block, page.position);
        let is_it = self.entries[at].place == place || is_planted(InjectedBug::CachedVersion);
        is_it.then_some(at)
    }

    /// The newest entry with a key.
    fn position(&self, key: Key) -> Option<usize> {
        let is_it = |&at: &u32| self.entries[at as usize].key() == key;
        self.index.find(self.hasher.hash_one(key), is_it).map(|&at| at as usize)
    }

    fn link(&mut self, at: usize) {
        let Self { entries, index, hasher, .. } = self;
        let key = entries[at].key();
        let same = |found: &u32| entries[*found as usize].key() == key;
        let hash_of = |found: &u32| hasher.hash_one(entries[*found as usize].key());
        *index.entry(hasher.hash_one(key), same, hash_of).or_insert(0).get_mut() = at as u32;
    }

    fn unlink(&mut self, at: usize) {
        let hash = self.hasher.hash_one(self.entries[at].key());
        if let Ok(found) = self.index.find_entry(hash, |&found| found as usize == at) {
            found.remove();
        }
    }

    /// Lets the kernel take back the part of the memory that begins with this entry.
    fn give_back(&mut self, first: usize) {
        let start = first * PAGE_BYTES;
        let length = (PART * PAGE_BYTES).min(self.memory.len() - start);
        // SAFETY: nothing refers to the memory, and any content is valid.
        let given =
            unsafe { self.memory.unchecked_advise_range(UncheckedAdvice::Free, start, length) };
        // Fails for locked memory, which is meant never to be reclaimed.
        tracing::trace!(?given, "the kernel may take back a part of the cache");
    }
}

/// Takes memory for the pages from `first` on. A page fault for each would make small writes take 10 % more CPU time.
fn populate(memory: &MmapMut, first: usize) {
    let start = first * PAGE_BYTES;
    let length = (POPULATED * PAGE_BYTES).min(memory.len() - start);
    let populated = memory.advise_range(Advice::PopulateWrite, start, length);
    // Linux before 5.14 does not support this advice. Then the pages are faulted in one by one.
    tracing::trace!(?populated, "took memory for the cache");
}

impl fmt::Debug for PageCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PageCache").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex};

    use super::*;

    fn place(volume: u64, index: u64) -> StoredRun {
        let (volume, inode) = (VolumeId::new(volume).unwrap(), INodeIndex(2));
        let block = BlockRef { volume, kind: BlockKind::Data, inode, index: BlockIndex(index) };
        StoredRun { page: 0, count: 1, block, position: Position::plain(0, 512) }
    }

    fn run(page: u64, place: StoredRun, count: u32) -> StoredRun {
        StoredRun { page, count, ..place }
    }

    /// Different pages; those of 0 are zeros.
    fn pages(index: u64, count: usize) -> Vec<u8> {
        (0..count).flat_map(|page| vec![index as u8 * (1 + page as u8); PAGE_BYTES]).collect()
    }

    /// Puts a whole part in the cache. The kernel never takes back the last few pages that a processor touched.
    fn fill(cache: &PageCache) {
        (0..PART as u64).for_each(|page| cache.put(run(page, place(1, page), 1), &pages(1, 1)));
    }

    fn is_filled(cache: &PageCache) -> bool {
        (0..PART as u64).all(|page| cache.get(run(page, place(1, page), 1)).is_some())
    }

    #[test]
    fn the_oldest_pages_are_replaced() {
        let cache = PageCache::new(5 * PAGE_BYTES + 1).unwrap();
        for index in 0..4 {
            cache.put(run(10 * index, place(1, index), 2), &pages(index, 2));
        }
        let found: Vec<_> =
            (0..4).map(|index| cache.get(run(10 * index, place(1, index), 2))).collect();
        assert_eq!(found[..2], [None, None], "one of the pages of block 1 is left");
        assert_eq!(found[2].as_deref(), Some(&pages(2, 2)[..]));
        assert_eq!(found[3].as_deref(), Some(&pages(3, 2)[..]));
        let second = place(1, 1).part(1, 1);
        assert_eq!(cache.get(run(11, second, 1)).as_deref(), Some(&pages(1, 2)[PAGE_BYTES..]));
        assert_eq!(cache.get(run(31, place(1, 3), 1)), None);
    }

    #[test]
    fn a_new_version_takes_the_memory_of_the_former_one() {
        let cache = PageCache::new(2 * PAGE_BYTES).unwrap();
        cache.put(run(8, place(1, 100), 1), &pages(9, 1));
        for index in 1..5 {
            cache.put(run(7, place(1, index), 1), &pages(index, 1));
            assert_eq!(cache.get(run(7, place(1, index - 1), 1)), None);
            assert_eq!(
                cache.get(run(7, place(1, index), 1)).as_deref(),
                Some(&pages(index, 1)[..])
            );
        }
        assert_eq!(cache.get(run(8, place(1, 100), 1)).as_deref(), Some(&pages(9, 1)[..]));
    }

    #[test]
    fn while_memory_is_short_a_new_version_replaces_the_oldest_page() {
        let cache = PageCache::new(3 * PAGE_BYTES).unwrap();
        cache.set_memory_short(true);
        for index in [1, 1, 2, 3] {
            cache.put(run(index, place(1, index), 1), &pages(index, 1));
            assert_eq!(cache.get(run(1, place(1, 1), 1)).as_deref(), Some(&pages(1, 1)[..]));
        }
        cache.put(run(4, place(1, 4), 1), &pages(4, 1));
        assert_eq!(cache.get(run(1, place(1, 1), 1)), None);
    }

    #[test]
    fn pages_that_the_kernel_took_back_are_not_found() {
        let cache = PageCache::new(2 * PART * PAGE_BYTES).unwrap();
        fill(&cache);
        assert!(is_filled(&cache));
        cache.lose_memory().unwrap();
        assert_eq!(cache.get(run(0, place(1, 0), 1)), None);
        fill(&cache);
        assert!(is_filled(&cache));
    }

    #[test]
    fn the_kernel_takes_pages_back_only_while_memory_is_short() {
        let cache = PageCache::new(PART * PAGE_BYTES).unwrap();
        let are_there_after_reclaim = || {
            let mut ring = cache.ring.as_ref().unwrap().lock();
            let memory = &mut ring.memory;
            // SAFETY: this is a whole mapping, and any content is valid.
            let done = unsafe {
                libc::madvise(memory.as_mut_ptr().cast(), memory.len(), libc::MADV_PAGEOUT)
            };
            assert_eq!(done, 0);
            drop(ring);
            is_filled(&cache)
        };
        fill(&cache);
        assert!(are_there_after_reclaim());
        cache.set_memory_short(true);
        assert!(!are_there_after_reclaim());
        fill(&cache);
        assert!(!are_there_after_reclaim());
        cache.set_memory_short(false);
        fill(&cache);
        assert!(are_there_after_reclaim());
    }

    #[test]
    fn a_page_that_moved_is_found_at_its_new_place() {
        let cache = PageCache::new(2 * PAGE_BYTES).unwrap();
        cache.put(run(7, place(1, 1), 1), &pages(1, 1));
        let [from, to, other] = [place(1, 1), place(2, 2), place(1, 3)];
        cache.moved(run(7, from, 1), run(7, to, 1));
        cache.moved(run(7, from, 1), run(7, other, 1));
        let found = [from, to, other].map(|place| cache.get(run(7, place, 1)).is_some());
        assert_eq!(found, [false, true, false]);
        cache.put(run(8, place(1, 4), 2), &pages(4, 2));
        assert_eq!(cache.get(run(7, to, 1)), None, "it was the oldest");
    }

    #[test]
    fn large_pieces_are_not_kept() {
        let cache = PageCache::new(PART * PAGE_BYTES).unwrap();
        cache.put(run(100, place(1, 1), 16), &pages(1, 16));
        cache.put(run(200, place(1, 2), 15), &pages(1, 15));
        let found = [(100, 1), (200, 2)].map(|(page, at)| cache.get(run(page, place(1, at), 1)));
        assert_eq!(found.map(|page| page.is_some()), [false, true]);
    }

    #[test]
    fn the_default_keeps_nothing() {
        let cache = PageCache::default();
        cache.put(run(1, place(1, 1), 1), &pages(1, 1));
        assert_eq!(cache.get(run(1, place(1, 1), 1)), None);
    }
}
