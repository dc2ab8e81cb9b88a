//! Compresses buffered pages, and takes as much of the buffer as fits into a block.
//!
//! A frame is known by the *serial number* of its first page: how many pages of data were queued before that one.

use bytes::Bytes;

use super::{Batch, Overlay};
use crate::compression::{Compressor, FRAMES_PER_STEP};
use crate::record::{FRAME_PAGES, Frame, PAGE, max_header};

/// The free space of a block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    pub(crate) block_size: u32,
    /// Bytes of records in the block.
    pub(crate) used: u32,
    pub(crate) is_encrypted: bool,
}

impl Room {
    fn bytes(self) -> u32 {
        self.block_size.saturating_sub(self.used)
    }

    /// How many pages fit into a plain record.
    pub(crate) fn pages(self) -> usize {
        (self.bytes().saturating_sub(max_header(self.is_encrypted)) / PAGE) as usize
    }

    fn takes(self, frame: &Frame) -> bool {
        frame.record_length(self.block_size) <= self.bytes()
    }
}

/// What happens to the pages that compression has not been tried on yet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Untried {
    /// They stay in the buffer.
    Hold,
    /// They go into plain records.
    Send,
}

impl Overlay {
    /// The serial number of the next page of data that is queued.
    pub(crate) fn next_serial(&self) -> u64 {
        self.queued_pages
    }

    /// Adds a frame of the queued pages from this serial number on. No zeroing and no new stamp may be between them.
    /// Frames must not overlap, so the pages before it are no longer tried.
    pub(crate) fn add_frame(&mut self, serial: u64, frame: Frame) {
        self.tried_pages = self.tried_pages.max(serial + frame.pages as u64);
        self.frames.insert(serial, frame);
    }

    /// Tries to compress the next few pages. The last ones wait for more, unless `is_final`. Returns whether it should be
    /// called again.
    pub(crate) fn compress(&mut self, compressor: &Compressor, is_final: bool) -> bool {
        (0..FRAMES_PER_STEP).all(|_| {
            let Some((serial, parts)) = self.take_untried(is_final) else { return false };
            self.frames.extend(compressor.attempt(&parts).map(|frame| (serial, frame)));
            true
        })
    }

    /// Whether there is anything to make a record of.
    pub(crate) fn has_record(&self, untried: Untried) -> bool {
        !self.is_empty() && self.available_pages(untried) > 0
    }

    fn available_pages(&self, untried: Untried) -> u64 {
        match untried {
            Untried::Hold => self.tried_pages.saturating_sub(self.taken_pages),
            Untried::Send => u64::MAX,
        }
    }

    /// The serial number of the first page for the next compression attempt, and the pages.
    fn take_untried(&mut self, is_final: bool) -> Option<(u64, Vec<Bytes>)> {
        let mut first = self.tried_pages.max(self.taken_pages);
        let start = self.queue.partition_point(|it| it.serial_end() <= first);
        let mut parts = Vec::new();
        let mut pages = 0;
        let mut is_complete = is_final;
        for pending in self.queue.range(start..) {
            match pending.data.as_ref().filter(|_| !pending.is_tried) {
                Some(data) if pages == 0 || (pages < FRAME_PAGES && pending.stamp.is_none()) => {
                    let from = first.saturating_sub(pending.serial) as usize;
                    let to = (from + FRAME_PAGES - pages).min(pending.count as usize);
                    parts.push(data.slice(from * PAGE as usize..to * PAGE as usize));
                    pages += to - from;
                }
                None if pages == 0 => first = pending.serial_end(),
                _ => {
                    is_complete = true;
                    break;
                }
            }
        }
        let is_due = pages == FRAME_PAGES || (pages > 0 && is_complete);
        self.tried_pages = first + if is_due { pages as u64 } else { 0 };
        is_due.then_some((first, parts))
    }

    /// Whether the next record should go into this block. The unused end of a block counts as garbage. If it were large,
    /// the block would be copied again and again. So the pages of a frame that does not fit may be stored plain.
    pub(crate) fn fits(&self, room: Room) -> bool {
        match self.next_frame() {
            Some(frame) if room.takes(frame) => true,
            Some(_) if room.bytes() <= room.block_size / 16 => false,
            _ => room.pages() > 0,
        }
    }

    /// Takes the content of the next record, which [fits](Self::fits).
    pub(crate) fn take_record(&mut self, room: Room, untried: Untried) -> Batch {
        let is_next = self.next_frame().is_some();
        let frame = is_next.then(|| self.frames.remove(&self.taken_pages)).flatten();
        if let Some(frame) = frame.filter(|it| room.takes(it)) {
            return self.take_batch(frame.pages, Some(frame));
        }
        let before_frame = self.frames.keys().next().map(|serial| serial - self.taken_pages);
        let most = self.available_pages(untried).min(before_frame.unwrap_or(u64::MAX));
        self.take_batch(most.min(room.pages() as u64) as usize, None)
    }

    fn next_frame(&self) -> Option<&Frame> {
        self.frames.get(&self.taken_pages).filter(|_| self.queue[0].data.is_some())
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;
    use crate::compression::tests::noisy;
    use crate::overlay::WriteData;
    use crate::record::header_length;

    /// Runs a script of `wCOUNT` (a write of pages that compress to a half), `rCOUNT` (of random ones), `pCOUNT` (of untried ones), `z` (a zeroing),
    /// `step` and `final` (the writer compresses). Prints the pages of each record, `c` if it is compressed, and the ends of blocks.
    #[track_caller]
    fn check(block_kib: u32, script: &str, expected: Expect) {
        let (mut overlay, compressor) = (Overlay::default(), Compressor::default());
        compressor.switch(true);
        for (step, seed) in script.split_whitespace().zip(0..) {
            let write = |random_bytes| {
                let bytes = noisy(seed, step[1..].parse().unwrap(), random_bytes);
                futures::executor::block_on(WriteData::prepared(bytes, Some(&compressor)))
            };
            match step.as_bytes() {
                b"step" | b"final" => while overlay.compress(&compressor, step == "final") {},
                b"z" => overlay.zero(0, 1),
                [b'w', ..] => overlay.write(0, write(2000)),
                [b'p', ..] => overlay.write(0, noisy(seed, step[1..].parse().unwrap(), 0)),
                _ => overlay.write(0, write(4096)),
            }
        }
        let mut room = Room { block_size: block_kib << 10, used: 0, is_encrypted: false };
        let mut records = Vec::new();
        while !overlay.is_empty() {
            if !overlay.fits(room) {
                records.push("|".to_owned());
                room.used = 0;
            }
            let Batch { frame, pages, data, .. } = overlay.take_record(room, Untried::Send);
            records.push(format!("{pages}{}", if frame.is_some() { "c" } else { "" }));
            room.used += frame.map_or(header_length(1, pages, 0) + pages as u32 * PAGE, |frame| {
                assert_eq!(frame.decompress().unwrap(), data.concat());
                frame.record_length(room.block_size)
            });
        }
        expected.assert_eq(&records.join(" "));
    }

    #[test]
    fn small_writes_share_frames() {
        check(512, "w3 w3 step w3 w3 step", expect!["8c 4"]);
        check(512, "w3 w3 step w3 w3 final", expect!["8c 4c"]);
        check(512, "w3 w3", expect!["6"]);
    }

    #[test]
    fn a_large_write_brings_its_frames() {
        check(512, "w1 w20 w1", expect!["1 8c 8c 4c 1"]);
        check(512, "w1 w20 w1 final", expect!["1c 8c 8c 4c 1c"]);
        check(512, "r40 w1 r16", expect!["57"]);
    }

    #[test]
    fn a_backlog_is_sent_as_far_as_it_is_compressed() {
        let (mut overlay, compressor) = (Overlay::default(), Compressor::default());
        compressor.switch(true);
        overlay.write(0, noisy(1, 100, 2000));
        assert!(overlay.compress(&compressor, true));
        let room = Room { block_size: 512 << 10, used: 0, is_encrypted: false };
        for _ in 0..FRAMES_PER_STEP {
            assert!(
                overlay.has_record(Untried::Hold)
                    && overlay.take_record(room, Untried::Hold).frame.is_some()
            );
        }
        assert!(!overlay.has_record(Untried::Hold));
        assert_eq!(overlay.take_record(room, Untried::Send).pages, 68);
    }

    #[test]
    fn a_frame_has_no_zeroing() {
        check(512, "z w2 z z w2 step w1 z final", expect!["0 2c 0 3c 0"]);
    }

    #[test]
    fn the_unused_end_of_a_block_is_short() {
        check(512, "p125 w16", expect!["125 | 8c 8c"]);
        check(64, "r13 w16", expect!["13 2 | 6 8c"]);
    }
}
