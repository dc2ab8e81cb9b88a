//! Data and its checksum. The writer computes it once for all peers, and each peer checks it once.

use std::ops::Deref;
use std::sync::LazyLock;

use bytes::Bytes;
use crc32fast::Hasher;

const PAGE: usize = 4096;

/// What each byte of a CRC adds to the CRC after another page. That step is linear, so four lookups do it.
static AFTER_PAGE: LazyLock<[[u32; 256]; 4]> = LazyLock::new(|| {
    [0, 8, 16, 24].map(|shift| {
        let mut table = [0; 256];
        (0..).zip(&mut table).for_each(|(byte, crc)| *crc = joined_crc(byte << shift, 0, PAGE));
        table
    })
});

/// Data in consecutive parts.
#[derive(Clone, Debug, Default)]
pub struct Payload {
    parts: Vec<Bytes>,
    crc: u32,
}

impl Payload {
    /// Data with a known CRC-32 (IEEE).
    pub fn new(data: Bytes, crc: u32) -> Self {
        Self { parts: vec![data], crc }
    }

    /// CRC-32 (IEEE) of all parts.
    pub fn crc(&self) -> u32 {
        self.crc
    }

    /// Length of all parts in bytes.
    pub fn length(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }

    /// Adds a part.
    pub fn push(&mut self, part: Bytes) {
        let mut crc = Hasher::new_with_initial(self.crc);
        crc.update(&part);
        self.crc = crc.finalize();
        self.parts.push(part);
    }

    /// Adds parts of whole pages of 4096 bytes, without reading them: `crcs` has the CRC-32 of each page.
    ///
    /// # Panics
    /// If the number of pages differs.
    pub fn push_pages(&mut self, parts: Vec<Bytes>, crcs: &[u32]) {
        assert_eq!(parts.iter().map(Bytes::len).sum::<usize>(), crcs.len() * PAGE);
        self.crc = with_pages(self.crc, crcs);
        self.parts.extend(parts);
    }

    /// The parts without their checksum.
    pub fn into_parts(self) -> Vec<Bytes> {
        self.parts
    }
}

impl Deref for Payload {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        &self.parts
    }
}

impl FromIterator<Bytes> for Payload {
    fn from_iter<T: IntoIterator<Item = Bytes>>(parts: T) -> Self {
        let mut payload = Self::default();
        parts.into_iter().for_each(|part| payload.push(part));
        payload
    }
}

impl From<Bytes> for Payload {
    fn from(data: Bytes) -> Self {
        [data].into_iter().collect()
    }
}

/// Combines the CRC-32 of some bytes with those of the pages of 4096 bytes after them.
pub fn with_pages(first: u32, pages: &[u32]) -> u32 {
    pages.iter().fold(first, |before, page| {
        let bytes = before.to_le_bytes().into_iter().zip(&*AFTER_PAGE);
        bytes.fold(*page, |crc, (byte, table)| crc ^ table[usize::from(byte)])
    })
}

/// Combines the CRC-32 of some bytes with that of the `length` bytes after them. Faster than the CRC-32 of a page.
pub fn joined_crc(first: u32, second: u32, length: usize) -> u32 {
    let mut crc = Hasher::new_with_initial(first);
    crc.combine(&Hasher::new_with_initial_len(second, length as u64));
    crc.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn the_checksums_of_pages_give_that_of_all(first: Vec<u8>, fills: Vec<u8>) {
            let pages: Vec<Bytes> = fills.iter().map(|fill| vec![*fill; PAGE].into()).collect();
            let crcs: Vec<_> = pages.iter().map(|page| crc32fast::hash(page)).collect();
            let mut payload = Payload::from(Bytes::from(first));
            payload.push_pages(pages, &crcs);
            proptest::prop_assert_eq!(payload.crc(), crc32fast::hash(&payload.concat()));
        }

        #[test]
        fn the_checksum_is_that_of_all_parts(first: Vec<u8>, second: Vec<u8>) {
            let whole = crc32fast::hash(&[&first[..], &second].concat());
            let [first, second] = [first, second].map(Bytes::from);
            let joined = joined_crc(crc32fast::hash(&first), crc32fast::hash(&second), second.len());
            let payload: Payload = [first, second].into_iter().collect();
            proptest::prop_assert_eq!((joined, payload.crc()), (whole, whole));
        }
    }
}
