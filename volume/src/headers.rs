//! Caches the record headers that reads have fetched recently. Random reads, and scans of an aged volume, read one page of a
//! record at a time, and would otherwise fetch the header for each page.

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use torus_blockstore::BlockRef;

use crate::record::Header;

/// The memory of an entry apart from its lists, in bytes.
const ENTRY_COST: usize = size_of::<Header>() + 128;

/// An LRU cache of record headers. Clones share it.
#[derive(Clone)]
pub(crate) struct HeaderCache(Arc<Mutex<Inner>>);

struct Inner {
    headers: LruCache<(BlockRef, u32), Arc<Header>>,
    bytes: usize,
    limit: usize,
}

fn cost(header: &Header) -> usize {
    ENTRY_COST + size_of_val(&*header.page_crcs) + size_of_val(&*header.tags)
}

impl HeaderCache {
    pub(crate) fn new(limit: usize) -> Self {
        Self(Arc::new(Mutex::new(Inner { headers: LruCache::unbounded(), bytes: 0, limit })))
    }

    /// The header at this offset of a block, without its extents.
    pub(crate) fn get(&self, record: (BlockRef, u32)) -> Option<Arc<Header>> {
        self.0.lock().headers.get(&record).cloned()
    }

    /// Caches a header, unless its record is compressed (reads fetch it whole anyway) or has only one page.
    pub(crate) fn put(&self, header: Header) {
        if header.frame.is_some() || header.page_crcs.len() < 2 {
            return;
        }
        let header = Arc::new(Header { extents: Vec::new(), ..header });
        let inner = &mut *self.0.lock();
        inner.bytes += cost(&header);
        let former = inner.headers.put((header.place.block, header.place.offset), header);
        inner.bytes -= former.map_or(0, |it| cost(&it));
        while inner.bytes > inner.limit
            && let Some((_, oldest)) = inner.headers.pop_lru()
        {
            inner.bytes -= cost(&oldest);
        }
    }
}
