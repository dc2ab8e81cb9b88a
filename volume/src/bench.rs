//! Micro-benchmarks of the steps that each request takes, run by `benches/volume.rs`.

use std::hint::black_box;
use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, Throughput};
use tokio::time::Instant;
use torus_blockstore::{
    BlockIndex, BlockKind, BlockRef, BlockSpec, Epoch, INodeIndex, INodeRef, Seal, VolumeId,
};

use crate::PageCache;
use crate::extent::Location;
use crate::log::{Identity, Log, PoolOp, WindowBlocks};
use crate::map::Map;
use crate::overlay::{Overlay, Untried};
use crate::position::Position;
use crate::record::{ExtentKind, PAGE, Place, RecordExtent, UNIT, decode_header, encode_header};
use crate::writer::ENCODED_AT_ONCE;

const INODE: INodeIndex = INodeIndex(1);

#[expect(clippy::expect_used, reason = "a benchmark may panic")]
fn volume() -> VolumeId {
    VolumeId::new(1).expect("volumes count from 1")
}

/// Pseudo-random numbers below `limit`, the same on every run.
fn scattered(limit: u64) -> impl FnMut() -> u64 {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 20) % limit
    }
}

/// Encodes and decodes record headers: with one page, as for a single small write, and with 127.
pub fn records(criterion: &mut Criterion) {
    let block =
        BlockRef { volume: volume(), kind: BlockKind::Data, inode: INODE, index: BlockIndex(7) };
    let place = Place { block, epoch: Epoch(3), sequence: 9, offset: 0, previous: None };
    for count in [1_u32, 127] {
        let extents = [RecordExtent { page: 4096, count, kind: ExtentKind::Data }];
        let crcs = vec![0x1234_5678; count as usize];
        let header = encode_header(&place, &extents, &crcs, &[]);
        criterion.bench_function(&format!("record/encode/{count}"), |bencher| {
            bencher.iter(|| encode_header(black_box(&place), &extents, black_box(&crcs), &[]));
        });
        criterion.bench_function(&format!("record/decode/{count}"), |bencher| {
            bencher.iter(|| decode_header(black_box(&header), block, 0).is_ok());
        });
    }
    let page = vec![0xa5; PAGE as usize];
    let mut group = criterion.benchmark_group("crc");
    group.throughput(Throughput::Bytes(PAGE.into()));
    group.bench_function("page", |bencher| bencher.iter(|| crc32fast::hash(black_box(&page))));
    group.finish();
}

/// An empty map, and the number of a full block that pages can point to.
fn map_with_block() -> (Map, u32) {
    let mut map = Map::new(volume(), BlockSpec::default());
    let block = map.table.add(INODE, BlockIndex(0));
    map.table.sealed(block, Seal { length: 1 << 19, crc: 0 });
    (map, block)
}

fn location(block: u32, page: u64) -> Location {
    Location { block, position: Position::plain(0, (page % 1000) as u32 * UNIT) }
}

/// Sets and looks up pages in the map of 1 GiB that was written in random order.
pub fn map(criterion: &mut Criterion) {
    const PAGES: u64 = (1 << 30) / PAGE as u64;
    let (mut map, block) = map_with_block();
    let mut page = scattered(PAGES);
    for _ in 0..2 * PAGES {
        let page = page();
        map.set(page, 1, Some(location(block, page)));
    }
    criterion.bench_function("map/set", |bencher| {
        bencher.iter(|| {
            let page = page();
            map.set(page, 1, Some(location(block, page)));
        });
    });
    criterion.bench_function("map/lookup", |bencher| {
        bencher.iter(|| map.lookup(page(), 1, |run| _ = black_box(run)));
    });
}

/// Appends 32 random pages to the log: record, checksums, map.
pub fn log(criterion: &mut Criterion) {
    const WRITES: u64 = 32;
    let identity =
        Identity { volume: volume(), inode: INODE, epoch: Epoch(1), block_size: 1 << 19 };
    let data = Bytes::from(vec![7; PAGE as usize]);
    let mut page = scattered(1 << 18);
    let mut log = Log::new(identity, None);
    let (mut map, mut overlay) = (Map::new(volume(), BlockSpec::default()), Overlay::default());
    let mut next = BlockIndex(0);
    let mut group = criterion.benchmark_group("log");
    group.throughput(Throughput::Elements(WRITES));
    group.bench_function("append", |bencher| {
        bencher.iter(|| {
            if log.blocks_left() < 2 {
                let window = WindowBlocks {
                    first: next,
                    peers: vec![vec![torus_blockstore::PeerId::decode([1; 16])]; 64],
                    ..WindowBlocks::default()
                };
                next = window.end();
                log.add_window(window);
            }
            for _ in 0..WRITES {
                overlay.write(page(), data.clone());
            }
            let mut ops = log.append(&mut overlay, &mut map, u64::MAX, Untried::Send, |_, _| ());
            log.request_sync(&mut ops);
            for op in ops {
                match op {
                    PoolOp::Append { append, end, .. } => {
                        log.acknowledged(append.block.index, end, append.sync);
                    }
                    PoolOp::Gather { .. } => unreachable!("nothing is copied"),
                    PoolOp::Seal { block, .. } => log.sealed(block.index),
                }
            }
        });
    });
    group.finish();
}

/// Begins a checkpoint after random writes to 64 GiB, and encodes a part of it. Requests wait for each of these steps.
pub fn checkpoint(criterion: &mut Criterion) {
    const PAGES: u64 = (64 << 30) / PAGE as u64;
    let (mut map, block) = map_with_block();
    let mut page = scattered(PAGES);
    let mut write = |map: &mut Map, count| {
        for page in std::iter::repeat_with(&mut page).take(count) {
            map.set(page, 1, Some(location(block, page)));
        }
    };
    write(&mut map, 2 * PAGES as usize);
    let mut inode = INodeRef { volume: volume(), inode: INODE };
    let mut group = criterion.benchmark_group("checkpoint");
    group.sample_size(10);
    for step in ["begin", "encode"] {
        group.bench_function(step, |bencher| {
            bencher.iter_custom(|times| {
                let mut taken = Duration::ZERO;
                for _ in 0..times {
                    write(&mut map, 100_000);
                    inode.inode.0 += 1;
                    let started = Instant::now();
                    map.prepare(inode, Epoch(1), 0);
                    let (begun, mut steps) = (started.elapsed(), 1);
                    while map.encode(ENCODED_AT_ONCE).is_none() {
                        steps += 1;
                    }
                    let encoded = started.elapsed() - begun;
                    taken += if step == "begin" { begun } else { encoded / steps };
                }
                taken
            });
        });
    }
    group.finish();
}
