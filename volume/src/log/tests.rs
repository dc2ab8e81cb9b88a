//! Runs scripts of writes and acknowledgements, and checks which operations are sent and what is
//! durable.

use super::*;
use crate::record::{PAGE, UNIT};
use expect_test::{Expect, expect};
use torus_blockstore::{BlockSpec, INodeRef};

/// Blocks of 64 KiB: a header and 15 pages fill one.
const BLOCK_SIZE: u32 = 64 * 1024;

pub(crate) struct Harness {
    pub(crate) log: Log,
    pub(crate) overlay: Overlay,
    pub(crate) map: Map,
    output: String,
}

impl Harness {
    pub(crate) fn new(blocks: usize) -> Self {
        let identity = Identity {
            volume: VolumeId::new(1).unwrap(),
            inode: INodeIndex(2),
            epoch: Epoch(3),
            block_size: BLOCK_SIZE,
        };
        let mut log = Log::new(identity, None);
        log.add_window(WindowBlocks {
            first: BlockIndex(0),
            peers: vec![vec![PeerId::decode([1; 16])]; blocks],
            ..WindowBlocks::default()
        });
        let map = Map::new(identity.volume, BlockSpec::default());
        Self { log, overlay: Overlay::default(), map, output: String::new() }
    }

    fn output(&mut self, what: &str, ops: Vec<PoolOp>) {
        self.output.push_str(what);
        self.output.push(':');
        for op in ops {
            let text = match op {
                PoolOp::Append { append, end, .. } => {
                    let sync = if append.sync { " sync" } else { "" };
                    format!(" [{} {}..{end}{sync}]", append.block.index.0, append.offset)
                }
                PoolOp::Gather { .. } => unreachable!("the scripts copy nothing"),
                PoolOp::Seal { block, seal, .. } => {
                    format!(" [seal {} at {}]", block.index.0, seal.length)
                }
            };
            self.output.push_str(&text);
        }
        self.output.push_str(&format!(" durable {}/{}\n", self.log.durable(), self.log.sequence()));
    }
}

/// Runs a script of `wPAGE+COUNT` (write), `zPAGE+COUNT` (zero), `append`, `sync`, `close`,
/// `aBLOCK@END` (acknowledged), `sBLOCK@END` (synced), `xBLOCK` (sealed).
#[track_caller]
fn check(blocks: usize, script: &str, expected: Expect) {
    let mut harness = Harness::new(blocks);
    for step in script.split_whitespace() {
        let numbers: Vec<u32> =
            step.split(|c: char| !c.is_ascii_digit()).flat_map(str::parse).collect();
        let Harness { log, overlay, map, .. } = &mut harness;
        let index = |number: u32| BlockIndex(u64::from(number));
        let ops = match step.as_bytes() {
            b"append" => log.append(overlay, map, u64::MAX, Untried::Send, |_, _| ()),
            b"sync" => {
                let mut ops = log.append(overlay, map, u64::MAX, Untried::Send, |_, _| ());
                log.request_sync(&mut ops);
                ops
            }
            b"close" => log.close_block(map).into_iter().collect(),
            [b'w', ..] => {
                let bytes = vec![7; (numbers[1] * PAGE) as usize];
                overlay.write(u64::from(numbers[0]), Bytes::from(bytes));
                continue;
            }
            [b'z', ..] => {
                overlay.zero(u64::from(numbers[0]), numbers[1]);
                continue;
            }
            [b'a', ..] => {
                log.acknowledged(index(numbers[0]), numbers[1], false);
                Vec::new()
            }
            [b's', ..] => {
                log.acknowledged(index(numbers[0]), numbers[1], true);
                Vec::new()
            }
            [b'x', ..] => {
                log.sealed(index(numbers[0]));
                Vec::new()
            }
            _ => panic!("unknown step {step}"),
        };
        harness.output(step, ops);
    }
    expected.assert_eq(&harness.output);
}

#[test]
fn a_write_and_a_flush_are_one_append() {
    check(
        4,
        "w0+1 sync s0@4608 sync",
        expect![[r#"
        sync: [0 0..4608 sync] durable 0/1
        s0@4608: durable 1/1
        sync: durable 1/1
    "#]],
    );
}

#[test]
fn a_flush_of_sent_writes_is_an_empty_append() {
    check(
        4,
        "w0+1 append a0@4608 sync s0@4608",
        expect![[r#"
        append: [0 0..4608] durable 0/1
        a0@4608: durable 0/1
        sync: [0 4608..4608 sync] durable 0/1
        s0@4608: durable 1/1
    "#]],
    );
}

#[test]
fn writes_of_one_batch_share_a_record() {
    check(
        4,
        "w0+1 w9+1 z5+2 append",
        expect![[r#"
        append: [0 0..8704] durable 0/1
    "#]],
    );
}

#[test]
fn a_full_block_is_sealed_and_the_next_is_used() {
    check(
        4,
        "w0+20 sync x0 s1@20992",
        expect![[r#"
        sync: [0 0..61952] [seal 0 at 61952] [1 0..20992 sync] durable 0/2
        x0: durable 1/2
        s1@20992: durable 2/2
    "#]],
    );
}

#[test]
fn a_record_is_durable_only_after_all_before_it() {
    check(
        4,
        "w0+20 sync s1@20992 x0",
        expect![[r#"
        sync: [0 0..61952] [seal 0 at 61952] [1 0..20992 sync] durable 0/2
        s1@20992: durable 0/2
        x0: durable 2/2
    "#]],
    );
}

#[test]
fn writes_wait_if_no_block_is_free() {
    check(
        1,
        "w0+20 sync",
        expect![[r#"
        sync: [0 0..61952] [seal 0 at 61952] durable 0/1
    "#]],
    );
}

#[test]
fn unsealed_blocks_are_read_from_memory() {
    let mut harness = Harness::new(2);
    let data = Bytes::from([vec![1; 4096], vec![2; 4096]].concat());
    harness.overlay.write(3, data.clone());
    harness.log.append(&mut harness.overlay, &mut harness.map, u64::MAX, Untried::Send, |_, _| ());
    let mut found = Vec::new();
    harness.map.lookup(4, 1, |run| found.push(run));
    let location = found[0].location.unwrap();
    let offset = u32::from(location.offset()) * UNIT;
    let block = harness.map.table.get(location.block).unwrap().block;
    let piece = harness.log.read(block, offset).unwrap();
    assert_eq!(piece, data.slice(4096..));
    let content = harness.log.close_all_blocks(&mut harness.map);
    assert_eq!(content[0].seal.length, 512 + 8192);
    let mut crc = crc32fast::Hasher::new();
    for part in &content[0].data {
        let Part::Bytes(bytes) = part else { panic!("{part:?}") };
        crc.update(bytes);
    }
    assert_eq!(content[0].seal.crc, crc.finalize());
}

/// Writes `pages` pages to blocks of 512 KiB, the default size. Returns the memory of the map and
/// the block table per byte of the volume.
fn memory_of(pages: u64, page: impl Fn(u64) -> u64, run: u32) -> f64 {
    let identity = Identity {
        volume: VolumeId::new(1).unwrap(),
        inode: INodeIndex(2),
        epoch: Epoch(3),
        block_size: 512 * 1024,
    };
    let (mut log, mut overlay) = (Log::new(identity, None), Overlay::default());
    let mut map = Map::new(identity.volume, BlockSpec::default());
    let blocks = pages as usize / 64;
    log.add_window(WindowBlocks {
        first: BlockIndex(0),
        peers: vec![vec![PeerId::decode([1; 16])]; blocks],
        ..WindowBlocks::default()
    });
    let data = Bytes::from(vec![0; (run * PAGE) as usize]);
    for index in 0..pages / u64::from(run) {
        overlay.write(page(index) * u64::from(run), data.clone());
        for op in log.append(&mut overlay, &mut map, u64::MAX, Untried::Send, |_, _| ()) {
            if let PoolOp::Seal { block, .. } = op {
                log.sealed(block.index);
            }
        }
    }
    if let Some(PoolOp::Seal { block, .. }) = log.close_block(&mut map) {
        log.sealed(block.index);
    }
    let inode = INodeRef { volume: identity.volume, inode: INodeIndex(3) };
    map.prepare(inode, identity.epoch, 0);
    map.encode(usize::MAX).unwrap();
    map.memory() as f64 / (pages * u64::from(PAGE)) as f64
}

#[test]
fn the_map_takes_little_memory() {
    const MIB_PER_GIB: f64 = 1.0 / 1024.0;
    let sequential = memory_of(1 << 17, |index| index, 256);
    assert!(sequential <= 0.1 * MIB_PER_GIB, "{} MiB a GiB", sequential / MIB_PER_GIB);
    // Consecutive writes go to distant pages.
    let random = memory_of(1 << 14, |index| index * 4099 % (1 << 14), 1);
    assert!(random <= 2.5 * MIB_PER_GIB, "{} MiB a GiB", random / MIB_PER_GIB);
}
