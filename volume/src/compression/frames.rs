//! Frames that are made ahead for pages that will be copied.

use bytes::Bytes;

use super::{Compressor, frames_of};
use crate::extent::StoredRun;
use crate::record::Frame;

/// A single page with its content.
pub(crate) type Original = (StoredRun, Bytes);

/// Frames, each with the pages that it was made of.
#[derive(Default)]
pub(crate) struct Frames(pub(crate) Vec<(Vec<StoredRun>, Frame)>);

impl Frames {
    pub(crate) fn are_needed<'a>(
        mut runs: impl Iterator<Item = &'a StoredRun>,
        compressor: &Compressor,
    ) -> bool {
        compressor.is_on() || runs.any(StoredRun::is_compressed)
    }

    /// The pages are in the order of the volume. Those that were compressed are always tried, even if the volume no longer
    /// compresses: their copies must not take more space than they free.
    pub(crate) async fn of(pages: impl Iterator<Item = Original>, compressor: &Compressor) -> Self {
        let compress = |runs: &[StoredRun], parts: &[Bytes]| {
            if runs.iter().any(StoredRun::is_compressed) {
                Frame::of(parts)
            } else {
                compressor.attempt(parts)
            }
        };
        Self(frames_of(pages, compress).await)
    }
}
