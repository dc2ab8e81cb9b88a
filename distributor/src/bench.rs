//! Benchmarks of the frame codec and of the ring, run by `benches/distributor.rs`.

use std::collections::BTreeSet;
use std::hint::black_box;

use bytes::Bytes;
use criterion::{Criterion, Throughput};

use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex, PeerId, VolumeId};
use torus_metadata_core::{Ring, RingKind, RingMember, RingVersion};
use uuid::Uuid;

use crate::Placer;
use crate::protocol::frame::{Body, FrameReader, Head, encode};

/// Encodes and decodes frames with the payload of a single page and of a whole block.
pub fn frames(criterion: &mut Criterion) {
    let head = Head { op: 1, flags: 0, status: 0, id: 7 };
    for length in [4096_usize + 512, 1 << 19] {
        let body = || Body { fields: vec![5; 40], payload: Bytes::from(vec![0xa5; length]).into() };
        let mut group = criterion.benchmark_group("frame");
        group.throughput(Throughput::Bytes(length as u64));
        let template = body();
        group.bench_function(format!("encode/{length}"), |bencher| {
            bencher.iter(|| encode(head, black_box(template.clone())));
        });
        let bytes = encode(head, body()).concat();
        group.bench_function(format!("decode/{length}"), |bencher| {
            let mut reader = FrameReader::new(&[][..], 1 << 20);
            bencher.iter(|| {
                reader.receive(black_box(&bytes));
                reader.buffered().is_ok_and(|frame| frame.is_some())
            });
        });
        group.finish();
    }
}

/// Measures building a placer and looking up the peers of blocks, in rings of ten and of a thousand peers.
pub fn ring(criterion: &mut Criterion) {
    let Some(volume) = VolumeId::new(1) else { return };
    let mut group = criterion.benchmark_group("ring");
    group.sample_size(20);
    for peers in [10, 1000] {
        let member =
            |id: u128| RingMember::new(PeerId(Uuid::from_u128(id)), 1, format!("host-{id}"));
        let members = (0..peers).map(member).collect();
        let ring = Ring {
            version: RingVersion(1),
            kind: RingKind::Ketama,
            replication: 3,
            members,
            split: None,
        };
        group.bench_function(format!("prepare/{peers}"), |bencher| {
            bencher.iter(|| Placer::new(&ring))
        });
        let placer = Placer::new(&ring);
        let mut index = 0;
        group.bench_function(format!("places/{peers}"), |bencher| {
            bencher.iter(|| {
                index += 1;
                let (kind, inode) = (BlockKind::Data, INodeIndex(1));
                let block = BlockRef { volume, kind, inode, index: BlockIndex(index) };
                placer.places(black_box(&block), &BTreeSet::new(), None)
            });
        });
    }
    group.finish();
}
