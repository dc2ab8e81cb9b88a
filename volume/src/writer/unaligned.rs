//! Writes that are not aligned to pages: reads the rest of their first and last page, then writes
//! whole pages. Later writes wait meanwhile, so that the order is kept.

use bytes::{Bytes, BytesMut};

use super::lookup::Lookup;
use crate::Error;
use crate::read::{self, Content, ReadGuard};
use crate::record::PAGE;

/// The pages that a write of `length` bytes covers partially: at most two.
pub(super) fn partial_pages(offset: u64, length: usize) -> Vec<u64> {
    let page = u64::from(PAGE);
    let end = offset + length as u64;
    let mut partial = Vec::new();
    if length > 0 && !offset.is_multiple_of(page) {
        partial.push(offset / page);
    }
    if length > 0 && !end.is_multiple_of(page) && partial.first() != Some(&(end / page)) {
        partial.push(end / page);
    }
    partial
}

/// The first page and the new content of all pages of a write, given the current content of the
/// partial ones.
fn merge(offset: u64, data: &[u8], partial: &[(u64, Vec<u8>)]) -> (u64, Bytes) {
    let page = u64::from(PAGE);
    let first = offset / page;
    let end = (offset + data.len() as u64).div_ceil(page);
    let mut whole = BytesMut::zeroed(((end - first) * page) as usize);
    for (number, content) in partial {
        let start = ((number - first) * page) as usize;
        whole[start..start + PAGE as usize].copy_from_slice(content);
    }
    let start = (offset - first * page) as usize;
    whole[start..start + data.len()].copy_from_slice(data);
    (first, whole.freeze())
}

/// Reads the rest of the partial pages of a write. Returns its first page, and the content of all its pages.
pub(super) fn read_and_merge(
    lookup: &Lookup<'_>,
    guard: ReadGuard,
    offset: u64,
    data: Bytes,
) -> impl Future<Output = Result<(u64, Bytes), Error>> + use<> {
    let partial = partial_pages(offset, data.len()).into_iter();
    let partial: Vec<_> = partial.map(|page| (page, lookup.pieces(page, 1))).collect();
    let cluster = lookup.cluster().clone();
    async move {
        let _until_read = guard;
        let mut pages = Vec::new();
        for (page, pieces) in partial {
            let content = read::fetch(&cluster, pieces).await?;
            let bytes: Vec<Bytes> = content.into_iter().map(Content::into_bytes).collect();
            pages.push((page, bytes.concat()));
        }
        Ok(merge(offset, &data, &pages))
    }
}
