//! Puts a damaged block together again from what is left of its copies. Pure.

use bytes::Bytes;
use torus_blockstore::{BlockRef, Seal};

use crate::extent::StoredRun;
use crate::position::Form;
use crate::record::{PAGE, StoredPage, decode_header};

/// A block with the intact parts of all its copies.
pub(super) struct Patchwork {
    bytes: Vec<u8>,
    /// The pages that no copy has.
    pub(super) holes: Vec<StoredRun>,
}

impl Patchwork {
    /// `None` if no copy has one of the headers.
    pub(super) fn of(block: BlockRef, length: u32, copies: &[Bytes]) -> Option<Self> {
        let (mut bytes, mut holes) = (Vec::new(), Vec::new());
        while bytes.len() < length as usize {
            let start = bytes.len();
            let header = |it: &Bytes| {
                Some((decode_header(it.get(start..)?, block, start as u32).ok()?, it.clone()))
            };
            let (header, copy) = copies.iter().find_map(header)?;
            bytes.extend_from_slice(&copy[start..][..header.length as usize]);
            let pages = header.runs().filter_map(|(_, run)| run).flat_map(StoredRun::pages);
            for (index, page) in pages.filter(|it| !it.is_compressed()).enumerate() {
                let range = bytes.len()..bytes.len() + PAGE as usize;
                let mut found = copies.iter().filter_map(|it| it.get(range.clone()));
                let intact = found.find(|it| header.are_intact(index, it));
                holes.extend(intact.is_none().then_some(page));
                bytes.extend_from_slice(intact.unwrap_or(&[0; PAGE as usize]));
            }
        }
        Some(Self { bytes, holes })
    }

    pub(super) fn fill(&mut self, hole: StoredRun, page: &StoredPage) {
        if let Form::Plain { offset } = hole.position.form() {
            self.bytes[offset as usize..][..PAGE as usize].copy_from_slice(&page.data);
        }
    }

    /// The block, if it is exactly as it was written.
    pub(super) fn finish(self, seal: Seal) -> Option<Bytes> {
        (Seal::of(&self.bytes) == seal).then(|| self.bytes.into())
    }
}
