//! Reads many ranges of a data file at once with `io_uring`, without a thread that waits for each.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use io_uring::{IoUring, opcode, squeue, types};

use super::uncached::{DirectFile, Extent, SECTOR};

/// The most ranges that the kernel has at once. So neither of its queues can overflow.
const ENTRIES: u32 = 512;

/// Reads in progress. Each is a `T` of its caller, with one or more extents. Its descriptor is readable when one can [end](Self::advance).
pub struct ReadRing<T> {
    file: Arc<DirectFile>,
    ring: IoUring,
    reads: BTreeMap<u32, Read<T>>,
    next_id: u32,
    /// Ranges that wait for room in the ring.
    backlog: VecDeque<squeue::Entry>,
    in_ring: u32,
}

struct Read<T> {
    token: T,
    /// The kernel fills its spare capacity with the whole sectors of all extents.
    buffer: BytesMut,
    length: usize,
    /// Where the extents are among these sectors.
    wanted: Vec<Range<usize>>,
    pending: usize,
    has_failed: bool,
}

impl<T: AsRef<[Extent]>> ReadRing<T> {
    /// Fails if `io_uring` is forbidden.
    pub fn new(file: Arc<DirectFile>) -> io::Result<Self> {
        // The thread makes system calls all the time, so completions need not interrupt it (io_uring_setup(2)).
        let ring = IoUring::builder().setup_coop_taskrun().setup_submit_all().build(ENTRIES)?;
        ring.submit()?;
        let (reads, backlog) = Default::default();
        Ok(Self { file, ring, reads, next_id: 0, backlog, in_ring: 0 })
    }

    /// Adds a read, which [`advance`](Self::advance) begins.
    pub fn push(&mut self, token: T) {
        let extents = token.as_ref();
        assert!(!extents.is_empty(), "a read of nothing would never end");
        let id = self.next_id;
        self.next_id = id.wrapping_add(1);
        let length = extents.iter().map(|extent| extent.sectors().1 as usize).sum();
        let mut buffer = BytesMut::with_capacity(length + SECTOR as usize);
        let unaligned = buffer.as_ptr().addr().wrapping_neg() % SECTOR as usize;
        buffer.resize(unaligned, 0);
        buffer.advance(unaligned);
        let (memory, mut at) = (buffer.spare_capacity_mut().as_mut_ptr().cast::<u8>(), 0);
        let mut wanted = Vec::with_capacity(extents.len());
        for extent in extents {
            let (before, whole) = extent.sectors();
            let DirectFile { buffered, direct, .. } = &*self.file;
            let file = if self.file.uses_cache(*extent) { buffered } else { direct };
            let read =
                opcode::Read::new(types::Fd(file.as_raw_fd()), memory.wrapping_add(at), whole);
            let read = read.offset(extent.position - u64::from(before)).build();
            self.backlog.push_back(read.user_data(u64::from(id) << 32 | u64::from(whole)));
            wanted.push(at + before as usize..at + (before + extent.length) as usize);
            at += whole as usize;
        }
        let read = Read { token, buffer, length, pending: wanted.len(), wanted, has_failed: false };
        // A disk that hangs stalls the store long before the numbers come round.
        if let Some(former) = self.reads.insert(id, read) {
            std::mem::forget(former);
            unreachable!("a read has outlasted four billion others");
        }
    }

    /// Begins reads, and returns those that have ended, each with its extents joined. `None` after any error.
    pub fn advance(&mut self) -> Vec<(T, Option<Bytes>)> {
        let mut ended = Vec::new();
        loop {
            self.submit();
            let before = self.in_ring;
            for entry in self.ring.completion() {
                self.in_ring -= 1;
                let (id, length) =
                    ((entry.user_data() >> 32) as u32, entry.user_data() & 0xffff_ffff);
                let Some(read) = self.reads.get_mut(&id) else { continue };
                read.has_failed |= u64::try_from(entry.result()) != Ok(length);
                read.pending -= 1;
                if read.pending == 0 {
                    ended.extend(self.reads.remove(&id).map(Read::end));
                }
            }
            if self.backlog.is_empty() || self.in_ring == before {
                return ended;
            }
        }
    }

    /// Whether the kernel has not taken all ranges, for lack of memory. Then nothing announces that it is time to advance.
    pub fn is_refused(&mut self) -> bool {
        !self.ring.submission().is_empty()
    }

    fn submit(&mut self) {
        let mut queue = self.ring.submission();
        while self.in_ring < ENTRIES
            && let Some(entry) = self.backlog.pop_front()
        {
            // SAFETY: `self.file` stays open, and the buffer is neither used nor freed until all its entries have ended.
            let pushed = unsafe { queue.push(&entry) };
            assert!(pushed.is_ok(), "the ring has less room than was counted");
            self.in_ring += 1;
        }
        drop(queue);
        if self.is_refused() {
            // What is left stays in the queue.
            drop(self.ring.submit());
        }
    }
}

impl<T> Read<T> {
    fn end(mut self) -> (T, Option<Bytes>) {
        if self.has_failed {
            return (self.token, None);
        }
        // SAFETY: the kernel has filled all these bytes.
        unsafe { self.buffer.set_len(self.length) };
        let mut end = 0;
        for range in self.wanted {
            if range.start != end {
                self.buffer.copy_within(range.clone(), end);
            }
            end += range.len();
        }
        self.buffer.truncate(end);
        // A reply may wait long, and its connection has counted only its length.
        let is_wasteful = 2 * end < self.length;
        let bytes =
            if is_wasteful { Bytes::copy_from_slice(&self.buffer) } else { self.buffer.freeze() };
        (self.token, Some(bytes))
    }
}

impl Extent {
    /// How many bytes its first sector has before it, and the length of all its sectors.
    fn sectors(self) -> (u32, u32) {
        let before = u32::try_from(self.position % u64::from(SECTOR)).unwrap_or(0);
        (before, (before + self.length).next_multiple_of(SECTOR))
    }
}

impl<T> AsRawFd for ReadRing<T> {
    fn as_raw_fd(&self) -> RawFd {
        self.ring.as_raw_fd()
    }
}

impl<T> Drop for ReadRing<T> {
    /// A disk goes on writing to the buffers after the ring is closed.
    fn drop(&mut self) {
        std::mem::take(&mut self.reads)
            .into_values()
            .for_each(|read| std::mem::forget(read.buffer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::direct::tests::{content, dir_on_disk};
    use crate::{Disk, OsDisk};

    fn extent((position, length): (u64, u32)) -> Extent {
        Extent { position, length, stamp: 0 }
    }

    fn read(ring: &mut ReadRing<Vec<Extent>>, extents: &[Extent]) -> Option<Bytes> {
        ring.push(extents.to_vec());
        loop {
            if let Some((_, bytes)) = ring.advance().pop() {
                return bytes;
            }
            ring.ring.submit_and_wait(1).unwrap();
        }
    }

    #[test]
    fn extents_are_read_past_the_cache_until_they_are_in_demand() {
        let (dir, bytes) = (dir_on_disk(), content(1 << 20));
        let data = OsDisk.create(&dir.path().join("data")).unwrap();
        data.write_at(0, &bytes).unwrap();
        data.disable_read_ahead();
        // Where the machine allows neither, all reads are buffered, and there is nothing to test.
        let Ok(file) = data.for_direct_reads().map(Arc::new) else { return };
        let Ok(ring) = &mut ReadRing::new(Arc::clone(&file)) else { return };
        let page = extent((4608, 4096));
        assert!(file.is_cached(page));
        assert_eq!(read(ring, &[page]).unwrap(), bytes[4608..8704], "it is not on the disk yet");

        data.sync().unwrap();
        data.evict(0..1 << 20).unwrap();
        let cached = [(); 3].map(|()| read(ring, &[page]).map(|_| file.is_cached(page)));
        assert_eq!(cached, [false, false, true].map(Some));

        let many = Vec::from_iter((0..2 * ENTRIES).map(|it| (u64::from(it) * 1001, it % 700)));
        let expected = many
            .iter()
            .flat_map(|&(at, length)| &bytes[at.try_into().unwrap()..][..length as usize]);
        let found = read(ring, &Vec::from_iter(many.iter().copied().map(extent))).unwrap();
        assert!(found.iter().eq(expected), "unaligned, empty, and more than the ring takes");
        let short = read(ring, &[extent((511, 2)); 100]).unwrap().try_into_mut().unwrap();
        assert_eq!(short.capacity(), 200, "it does not keep the whole sectors");
        assert_eq!(read(ring, &[page, extent(((1 << 20) - 512, 513))]), None, "past the end");
    }
}
