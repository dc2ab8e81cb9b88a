//! The buffer of writes that are acknowledged but not yet in a record. Reads of their pages are
//! served from it.

mod frames;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

pub(crate) use self::frames::{Room, Untried};
use crate::compression::Compressor;
use crate::record::{
    ExtentKind, FRAME_PAGES, Frame, MAX_EXTENTS, MAX_PAGES, PAGE, RecordExtent, Stamp, pages_in,
};

/// From this size on, computing the checksums takes longer than passing the work to another thread.
const CHECKED_AHEAD: usize = 64 << 10;
/// Compressing more bytes in one step would hold up the connection for more than 10 ms.
const COMPRESSED_AT_ONCE: usize = 2 << 20;

/// The data of a write.
#[derive(Clone, Debug)]
pub(crate) struct WriteData {
    pub(crate) bytes: Bytes,
    /// The CRC of each page. Empty if the log computes them.
    crcs: Vec<u32>,
    /// If compression was tried: its result for each [`FRAME_PAGES`] pages.
    frames: Vec<Option<Frame>>,
}

impl WriteData {
    /// Checksums and compresses a large write now, so that the thread of the writer need not, and no flush waits for it.
    pub(crate) async fn prepared(bytes: Bytes, compressor: Option<&Compressor>) -> Self {
        const UNIT: usize = FRAME_PAGES * PAGE as usize;
        let length = bytes.len();
        if length < CHECKED_AHEAD {
            return bytes.into();
        }
        let mut frames = Vec::new();
        if let Some(compressor) = compressor.filter(|it| it.is_on()) {
            for at in (0..length).step_by(UNIT) {
                if at > 0 && at.is_multiple_of(COMPRESSED_AT_ONCE) {
                    tokio::task::yield_now().await;
                }
                frames.push(compressor.attempt(&[bytes.slice(at..length.min(at + UNIT))]));
            }
        }
        Self { crcs: page_crcs(&bytes).collect(), frames, bytes }
    }
}

impl From<Bytes> for WriteData {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, crcs: Vec::new(), frames: Vec::new() }
    }
}

/// The CRC of each page of `data`.
pub(crate) fn page_crcs(data: &[u8]) -> impl Iterator<Item = u32> {
    pages_in(data).map(crc32fast::hash)
}

/// One accepted write or zeroing of whole pages.
#[derive(Clone, Debug)]
struct Pending {
    page: u64,
    count: u32,
    /// `None` for a zeroing.
    data: Option<Bytes>,
    /// The CRC of each page, as in [`WriteData`].
    crcs: Vec<u32>,
    /// The [serial number](frames) of its first page. For a zeroing, that of the next page of data.
    serial: u64,
    /// Whether compression was tried before it was queued.
    is_tried: bool,
    /// Set only if the stamp differs from that of the previous operation. Then a new record begins here.
    stamp: Option<Stamp>,
}

impl Pending {
    fn serial_end(&self) -> u64 {
        self.serial + if self.data.is_some() { self.count.into() } else { 0 }
    }

    fn cost(&self) -> usize {
        OPERATION_COST + self.data.as_ref().map_or(0, Bytes::len)
    }
}

/// Pages up to `end` whose newest operation has this sequence number.
#[derive(Clone, Copy, Debug)]
struct Span {
    end: u64,
    number: u64,
}

/// The content of one record.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) extents: Vec<RecordExtent>,
    /// The pages of the data extents, in order. Each piece is a multiple of a page.
    pub(crate) data: Vec<Bytes>,
    pub(crate) pages: usize,
    /// The CRCs of the first pages, as far as they are known.
    pub(crate) crcs: Vec<u32>,
    /// All the pages, if the record is compressed.
    pub(crate) frame: Option<Frame>,
}

/// The buffered content of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Page {
    Data(Bytes),
    Zero,
}

/// The queue of buffered writes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    queue: VecDeque<Pending>,
    /// Sequence number of the queue's front: how many operations have left the queue.
    front: u64,
    /// Spans without overlap, by their first page. Those of operations that have left the queue are removed now and then.
    index: BTreeMap<u64, Span>,
    bytes: usize,
    /// Compressed frames, by the serial numbers of their first pages.
    frames: BTreeMap<u64, Frame>,
    /// The serial numbers before which all pages were queued, tried for compression, and taken.
    queued_pages: u64,
    tried_pages: u64,
    taken_pages: u64,
    /// The stamps of the next operation and of the last one.
    next_stamp: Option<Stamp>,
    last_stamp: Option<Stamp>,
}

/// Memory cost of an operation in bytes, in addition to the payload. Zeroings have no payload, but must count towards
/// the limit.
const OPERATION_COST: usize = 128;

impl Overlay {
    /// Queues `data`, which is whole pages, for `page` and those after it.
    pub(crate) fn write(&mut self, page: u64, data: impl Into<WriteData>) {
        let WriteData { bytes, crcs, frames } = data.into();
        let count = bytes.len() as u32 / PAGE;
        let serial = self.queued_pages;
        let is_tried = !frames.is_empty();
        let frames = (serial..).step_by(FRAME_PAGES).zip(frames);
        self.frames.extend(frames.filter_map(|(serial, frame)| Some((serial, frame?))));
        self.queued_pages += u64::from(count);
        self.push(Pending { page, count, data: Some(bytes), crcs, serial, is_tried, stamp: None });
    }

    /// Queues the zeroing of pages.
    pub(crate) fn zero(&mut self, page: u64, count: u32) {
        let serial = self.queued_pages;
        self.push(Pending {
            page,
            count,
            data: None,
            crcs: Vec::new(),
            serial,
            is_tried: false,
            stamp: None,
        });
    }

    /// The operations that are queued from now on have this stamp.
    pub(crate) fn stamp(&mut self, stamp: Stamp) {
        self.next_stamp = Some(stamp);
    }

    /// Whether the operations are client writes to a volume with a history, rather than copies.
    pub(crate) fn is_stamped(&self) -> bool {
        self.last_stamp.is_some()
    }

    /// Whether the oldest operation has another stamp than the one before it.
    pub(crate) fn has_new_stamp(&self) -> bool {
        self.queue.front().is_some_and(|it| it.stamp.is_some())
    }

    pub(crate) fn take_stamp(&mut self) -> Option<Stamp> {
        self.queue.front_mut()?.stamp.take()
    }

    /// Size of the buffer in bytes, including a fixed cost per operation.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many pages are queued, including zeroings.
    pub(crate) fn pages(&self) -> u64 {
        self.queue.iter().map(|pending| u64::from(pending.count)).sum()
    }

    /// How many operations were ever queued.
    pub(crate) fn accepted(&self) -> u64 {
        self.front + self.queue.len() as u64
    }

    /// How many operations have completely left the queue.
    pub(crate) fn taken(&self) -> u64 {
        self.front
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The newest buffered content of a page.
    pub(crate) fn page(&self, page: u64) -> Option<Page> {
        let (_, span) =
            self.index.range(..=page).next_back().filter(|(_, span)| page < span.end)?;
        let pending =
            self.queue.get(usize::try_from(span.number.checked_sub(self.front)?).ok()?)?;
        // The start of a long write may be in a record already.
        let before = page.checked_sub(pending.page)?;
        Some(match &pending.data {
            Some(data) => {
                let start = before as usize * PAGE as usize;
                Page::Data(data.slice(start..start + PAGE as usize))
            }
            None => Page::Zero,
        })
    }

    /// The first page from `page` on for which data is buffered.
    pub(crate) fn first_from(&self, page: u64) -> Option<u64> {
        let data = self.queue.iter().filter(|pending| pending.data.is_some());
        let behind = data.filter(|pending| pending.page + u64::from(pending.count) > page);
        behind.map(|pending| pending.page.max(page)).min()
    }

    /// Takes the oldest operations that fit into one record of at most `max_pages` pages. A long
    /// write is split.
    pub(crate) fn take_batch(&mut self, max_pages: usize, frame: Option<Frame>) -> Batch {
        let mut batch = Batch { frame, ..Batch::default() };
        let room = max_pages.min(MAX_PAGES);
        while let Some(pending) = self.queue.front_mut() {
            let is_full = batch.extents.len() == MAX_EXTENTS
                || (batch.frame.is_some() && batch.pages == room);
            if is_full || (pending.stamp.is_some() && !batch.extents.is_empty()) {
                break;
            }
            let Some(data) = &mut pending.data else {
                let page = pending.page;
                let count = pending.count;
                batch.extents.push(RecordExtent { page, count, kind: ExtentKind::Zero });
                self.pop();
                continue;
            };
            let count = (pending.count as usize).min(room - batch.pages) as u32;
            if count == 0 {
                break;
            }
            let part = data.split_to((count * PAGE) as usize);
            self.bytes -= part.len();
            batch.extents.push(RecordExtent { page: pending.page, count, kind: ExtentKind::Data });
            let crcs = pending.crcs.drain(..pending.crcs.len().min(count as usize));
            if batch.crcs.len() == batch.pages {
                batch.crcs.extend(crcs);
            } else {
                drop(crcs);
            }
            batch.pages += count as usize;
            batch.data.push(part);
            let whole = count == pending.count;
            pending.page += u64::from(count);
            pending.count -= count;
            pending.serial += u64::from(count);
            self.taken_pages = pending.serial;
            if whole {
                self.pop();
            }
        }
        // A queued operation has at most two spans on average, so this removes at least half.
        if self.index.len() > 4 * self.queue.len() {
            self.index.retain(|_, span| span.number >= self.front);
        }
        batch
    }

    fn push(&mut self, mut pending: Pending) {
        if self.next_stamp != self.last_stamp {
            pending.stamp = self.next_stamp;
            self.last_stamp = self.next_stamp;
        }
        if pending.count > 0 {
            let end = pending.page + u64::from(pending.count);
            self.cover(pending.page, Span { end, number: self.accepted() });
        }
        self.bytes += pending.cost();
        self.queue.push_back(pending);
    }

    /// Inserts a span, trimming or removing the older ones that it overlaps.
    fn cover(&mut self, first: u64, new: Span) {
        while let Some((&start, span)) = self.index.range_mut(..new.end).next_back()
            && span.end > first
        {
            let old = *span;
            if start < first {
                span.end = first;
            } else {
                self.index.remove(&start);
            }
            if old.end > new.end {
                self.index.insert(new.end, old);
            }
        }
        self.index.insert(first, new);
    }

    fn pop(&mut self) {
        if let Some(pending) = self.queue.pop_front() {
            self.bytes -= pending.cost();
            self.front += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(fill: u8) -> Bytes {
        Bytes::from(vec![fill; PAGE as usize])
    }

    #[test]
    fn the_newest_write_of_a_page_is_seen() {
        let mut overlay = Overlay::default();
        overlay.write(5, page(1));
        overlay.write(5, page(2));
        assert_eq!(overlay.page(5), Some(Page::Data(page(2))));
        assert_eq!(overlay.page(6), None);
        overlay.zero(0, 5000);
        assert_eq!(overlay.page(5), Some(Page::Zero));
        overlay.write(5, page(3));
        assert_eq!(overlay.page(5), Some(Page::Data(page(3))));
    }

    #[test]
    fn a_batch_takes_writes_in_order_and_splits_long_ones() {
        let mut overlay = Overlay::default();
        overlay.write(0, page(1));
        overlay.write(10, Bytes::from([vec![2; 4096], vec![3; 4096], vec![4; 4096]].concat()));
        overlay.zero(0, 2);
        let batch = overlay.take_batch(3, None);
        assert_eq!((batch.pages, batch.extents.len()), (3, 2));
        assert_eq!(overlay.bytes(), 4096 + 2 * OPERATION_COST);
        assert_eq!(overlay.page(11), None);
        assert_eq!(overlay.page(12), Some(Page::Data(page(4))));
        assert_eq!(overlay.page(0), Some(Page::Zero));
        let batch = overlay.take_batch(3, None);
        assert_eq!(batch.extents[0], RecordExtent { page: 12, count: 1, kind: ExtentKind::Data });
        assert_eq!(batch.extents[1], RecordExtent { page: 0, count: 2, kind: ExtentKind::Zero });
        assert!(overlay.is_empty());
        assert_eq!((overlay.page(0), overlay.bytes()), (None, 0));
    }

    proptest::proptest! {
        /// Steps of kind 0 take a batch, of kind 1 zero, and others write.
        #[test]
        fn a_page_has_the_content_of_its_newest_operation(
            steps in proptest::collection::vec((0..4_u8, 0..24_u64, 1..12_u32), 1..80),
        ) {
            let mut overlay = Overlay::default();
            for (fill, (kind, first, count)) in (0_u8..).zip(steps) {
                let pages = (0..count).flat_map(|at| [fill, at as u8].repeat(PAGE as usize / 2));
                match kind {
                    0 => drop(overlay.take_batch(count as usize, None)),
                    1 => overlay.zero(first, count),
                    _ => overlay.write(first, pages.collect::<Bytes>()),
                }
                for page in 0..36 {
                    let has_it = |it: &&Pending| (it.page..it.page + u64::from(it.count)).contains(&page);
                    let expected = overlay.queue.iter().rev().find(has_it).map(|it| {
                        let start = ((page - it.page) * u64::from(PAGE)) as usize;
                        it.data.as_ref().map_or(Page::Zero, |data| Page::Data(data.slice(start..start + PAGE as usize)))
                    });
                    assert!(overlay.page(page) == expected, "page {page}");
                }
                assert!(overlay.index.len() <= 4 * overlay.queue.len());
            }
        }
    }
}
