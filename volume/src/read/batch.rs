//! Reads many short runs with few requests. Ranges that are close in a block are read as one.

use bytes::Bytes;
use torus_blockstore::{BlockRef, ByteRange};

use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::record::{Header, PAGE, decode_header};

/// From `RUNS_MIN` runs on, reads are batched. Runs of more than `PAGES_MAX` pages are read separately.
const RUNS_MIN: usize = 8;
const PAGES_MAX: u32 = 8;
/// This many compressed pages are in several records, which are likely to be neighbours.
const COMPRESSED_PAGES_MIN: u32 = 16;
/// Records that are decompressed between two yields, which takes about a millisecond.
const RECORDS_PER_STEP: usize = 16;
/// Ranges up to this far apart are merged: reading the gap costs about as much as another range.
const GAP_MAX: u32 = PAGE;

pub(super) fn is_worth(runs: &[StoredRun]) -> bool {
    let compressed = runs.iter().filter(|run| run.is_compressed()).map(|run| run.count);
    runs.len() >= RUNS_MIN || compressed.sum::<u32>() >= COMPRESSED_PAGES_MIN
}

/// The result of `open` for each run that was read intact. The list may be shorter than `runs`.
pub(super) async fn read<T>(
    cluster: &Cluster,
    runs: &[StoredRun],
    is_encrypted: bool,
    open: impl Fn(StoredRun, &Header, Bytes) -> Option<T>,
) -> Vec<Option<T>> {
    if !is_worth(runs) {
        return Vec::new();
    }
    let mut short: Vec<_> =
        runs.iter().enumerate().filter(|(_, run)| run.count <= PAGES_MAX).collect();
    short.sort_unstable_by_key(|(_, run)| run.record());
    let records = short.chunk_by(|(_, a), (_, b)| a.record() == b.record());
    let records: Vec<_> =
        records.map(|runs| (runs, cluster.headers.get(runs[0].1.record()))).collect();
    let mut ranges = Vec::with_capacity(2 * short.len());
    for (runs, header) in &records {
        for (_, run) in *runs {
            let needed = run.ranges(is_encrypted).into_iter().skip(header.is_some().into());
            ranges.extend(needed.map(|range| (run.block, range)));
        }
    }
    let ranges = joined(ranges);
    let contents = cluster.pool.read_many(ranges.clone()).await;
    let bytes = |block: BlockRef, range: ByteRange| {
        let at =
            ranges.partition_point(|(other, it)| (*other, it.offset) <= (block, range.offset)) - 1;
        let start = (range.offset - ranges[at].1.offset) as usize;
        Some(contents[at].as_ref()?.slice(start..start + range.length as usize))
    };
    let mut found: Vec<_> = runs.iter().map(|_| None).collect();
    let mut decompressed = 0;
    for (record, known) in records {
        let first = record[0].1;
        let [range, _] = first.ranges(is_encrypted);
        let decode = || decode_header(&bytes(first.block, range)?, first.block, range.offset).ok();
        let fetched = if known.is_none() { decode() } else { None };
        let Some(header) = known.as_deref().or(fetched.as_ref()) else { continue };
        // The task of the writer reads too, and must not be held up.
        decompressed += usize::from(first.is_compressed());
        if decompressed > RECORDS_PER_STEP {
            decompressed = 0;
            tokio::task::yield_now().await;
        }
        for &(at, run) in record {
            let pages = bytes(run.block, run.ranges(is_encrypted)[1])
                .and_then(|it| run.checked(header, it));
            found[at] = pages.and_then(|pages| open(*run, header, pages));
        }
        fetched.into_iter().for_each(|header| cluster.headers.put(header));
    }
    found
}

/// Sorts the ranges, and merges those that are close.
fn joined(mut ranges: Vec<(BlockRef, ByteRange)>) -> Vec<(BlockRef, ByteRange)> {
    ranges.sort_unstable_by_key(|(block, range)| (*block, range.offset));
    ranges.dedup_by(|(block, next), (last_block, last)| {
        let is_close = block == last_block && next.offset <= last.offset + last.length + GAP_MAX;
        if is_close {
            last.length = last.length.max(next.offset + next.length - last.offset);
        }
        is_close
    });
    ranges
}
