//! A *frame*: up to eight pages that are compressed together.

use std::cell::RefCell;

use bytes::Bytes;
use zstd::zstd_safe::{CCtx, DCtx};

use super::{PAGE, UNIT, compressed_length};

/// The most pages in a frame. A read of one page fetches them all.
pub(crate) const FRAME_PAGES: usize = 8;
const LEVEL: i32 = 1;
/// The most pages in a block. The block table could count twice as many.
const BLOCK_PAGES_MAX: u32 = 1 << 14;

thread_local! {
    static ENCODER: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECODER: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// Pages as one Zstandard frame (RFC 8878).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) bytes: Bytes,
    pub(crate) pages: usize,
}

impl Frame {
    /// Compresses whole pages. `None` unless their record would save an eighth.
    pub(crate) fn of(parts: &[Bytes]) -> Option<Self> {
        let joined;
        let content = match parts {
            [only] => &only[..],
            _ => {
                joined = parts.concat();
                &joined[..]
            }
        };
        let pages = content.len() / PAGE as usize;
        let most = content.len() / 8 * 7;
        let mut bytes = Vec::with_capacity(most);
        // It fails if the frame does not fit.
        ENCODER.with_borrow_mut(|it| it.compress(&mut bytes, content, LEVEL)).ok()?;
        (compressed_length(pages, bytes.len()) as usize <= most)
            .then(|| Self { bytes: Bytes::copy_from_slice(&bytes), pages })
    }

    /// `None` if the bytes are not a frame of that many pages.
    pub(crate) fn decompress(&self) -> Option<Bytes> {
        let length = self.pages * PAGE as usize;
        let mut pages = Vec::with_capacity(length);
        DECODER.with_borrow_mut(|it| it.decompress(&mut pages, &self.bytes)).ok()?;
        (pages.len() == length).then(|| pages.into())
    }

    /// The size of its record in bytes. Padding limits the pages of a block, and so the work of copying it.
    pub(crate) fn record_length(&self, block_size: u32) -> u32 {
        let least = self.pages as u32 * UNIT.max(block_size / BLOCK_PAGES_MAX);
        compressed_length(self.pages, self.bytes.len()).max(least.next_multiple_of(UNIT))
    }
}
