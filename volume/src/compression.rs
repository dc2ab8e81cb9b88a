//! Compresses pages into [frames](Frame), and decides when that is worth trying.
//! `docs/decisions/compression.md` has the reasons.

mod frames;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

use bytes::Bytes;

pub(crate) use self::frames::{Frames, Original};
use crate::record::{FRAME_PAGES, Frame};

/// Frames that a task makes before it lets others run. That takes about half a millisecond.
pub(crate) const FRAMES_PER_STEP: usize = 4;
/// For every `FAILURES_PER_SKIP` consecutive failures, one more attempt is skipped, up to `SKIPS_MAX`. So a short
/// stretch of random data has little effect on the data after it.
const FAILURES_PER_SKIP: u32 = 4;
const SKIPS_MAX: u32 = 15;

/// Makes frames of single pages, and lets other tasks run in between. Each frame comes with the keys of its pages.
pub(crate) async fn frames_of<K>(
    mut pages: impl Iterator<Item = (K, Bytes)>,
    compress: impl Fn(&[K], &[Bytes]) -> Option<Frame>,
) -> Vec<(Vec<K>, Frame)> {
    let mut frames = Vec::new();
    for count in 1_usize.. {
        let (keys, parts): (Vec<_>, Vec<_>) = pages.by_ref().take(FRAME_PAGES).unzip();
        if keys.is_empty() {
            break;
        }
        frames.extend(compress(&keys, &parts).map(|frame| (keys, frame)));
        if count.is_multiple_of(FRAMES_PER_STEP) {
            tokio::task::yield_now().await;
        }
    }
    frames
}

/// Compresses the writes of one volume, on any thread. Races are harmless: they only change which pages are tried.
#[derive(Debug, Default)]
pub(crate) struct Compressor {
    is_on: AtomicBool,
    /// Attempts that have failed since the last success, and those that were skipped since the last attempt.
    failures: AtomicU32,
    skipped: AtomicU32,
}

impl Compressor {
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    pub(crate) fn switch(&self, is_on: bool) {
        self.is_on.store(is_on, Relaxed);
    }

    /// As [`Frame::of`], unless it is off or the data has not been compressible lately.
    pub(crate) fn attempt(&self, parts: &[Bytes]) -> Option<Frame> {
        let failures = self.failures.load(Relaxed);
        if !self.is_on() || self.skipped.fetch_add(1, Relaxed) < failures / FAILURES_PER_SKIP {
            return None;
        }
        let frame = Frame::of(parts);
        let failures = if frame.is_some() { 0 } else { failures + 1 };
        self.failures.store(failures.min(SKIPS_MAX * FAILURES_PER_SKIP), Relaxed);
        self.skipped.store(0, Relaxed);
        frame
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::record::PAGE;

    /// Pages that begin with this many random bytes each, and have zeros after them.
    pub(crate) fn noisy(seed: u64, pages: usize, random_bytes: usize) -> Bytes {
        let mut bytes = vec![0; pages * PAGE as usize];
        let mut random = StdRng::seed_from_u64(seed);
        bytes.chunks_mut(PAGE as usize).for_each(|it| random.fill_bytes(&mut it[..random_bytes]));
        bytes.into()
    }

    #[test]
    fn a_frame_must_save_an_eighth() {
        for pages in [1, FRAME_PAGES] {
            let content = noisy(1, pages, 3400);
            let frame = Frame::of(&[content.slice(..100), content.slice(100..)]).unwrap();
            assert_eq!(frame.decompress(), Some(content));
            assert_eq!(Frame { pages: pages + 1, ..frame.clone() }.decompress(), None);
            assert_eq!(Frame { pages: pages - 1, ..frame }.decompress(), None);
            assert_eq!(Frame::of(&[noisy(1, pages, 3600)]), None);
        }
    }

    #[test]
    fn padding_limits_the_pages_of_a_block() {
        let zeros = Frame::of(&[noisy(1, FRAME_PAGES, 0)]).unwrap();
        assert_eq!([512 << 10, 32 << 20].map(|it| zeros.record_length(it)), [4096, 16_384]);
    }

    #[test]
    fn random_data_is_soon_tried_only_now_and_then() {
        let compressor = Compressor::default();
        let random = [noisy(1, 1, 4096)];
        let text = [noisy(1, 1, 9)];
        assert_eq!(compressor.attempt(&text), None, "it is off");
        compressor.switch(true);
        let missed_after = |count: usize| {
            assert!((0..count).all(|_| compressor.attempt(&random).is_none()));
            (0..).take_while(|_| compressor.attempt(&text).is_none()).count()
        };
        assert_eq!([0, 3, 4, 45].map(missed_after), [0, 0, 1, 4]);
        assert_eq!((2000..2016).map(missed_after).max(), Some(15));
    }
}
