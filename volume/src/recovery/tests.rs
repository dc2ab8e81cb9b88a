//! Tests which blocks recovery reads, and which copy of a block it uses.

use super::ending::{is_damaged, is_end_known};
use super::*;
use bytes::Bytes;
use expect_test::{Expect, expect};
use torus_blockstore::{BlockKind, Seal, VolumeId};
use torus_metadata_core::{LogPosition, RingVersion};

use crate::record::{ExtentKind, PAGE, Place, RecordExtent, encode_header};

const INODE: INodeIndex = INodeIndex(5);

fn window(first: u64, count: u64, after: Option<(u64, u32)>) -> Window {
    let after =
        after.map(|(block, offset)| LogPosition { inode: INODE, block: BlockIndex(block), offset });
    Window {
        layout: None,
        epoch: Epoch(1),
        inode: INODE,
        ring: RingVersion(1),
        excluded: Default::default(),
        first: BlockIndex(first),
        count,
        after,
    }
}

#[track_caller]
fn check_steps(windows: &[Window], from: u64, expected: Expect) {
    let log_blocks = log_blocks(windows, INODE, BlockIndex(from));
    let output: Vec<String> = log_blocks
        .iter()
        .map(|step| match step.final_length {
            Some(length) => format!("{}(w{})!{length}", step.index.0, step.window),
            None if step.failed_over => format!("{}(w{})!", step.index.0, step.window),
            None => format!("{}(w{})", step.index.0, step.window),
        })
        .collect();
    expected.assert_eq(&output.join(" "));
}

#[test]
fn windows_are_read_in_order() {
    let windows = [window(0, 3, None), window(3, 2, None)];
    check_steps(&windows, 1, expect!["1(w0) 2(w0) 3(w1) 4(w1)"]);
}

#[test]
fn after_a_failover_the_log_continues_in_the_next_window() {
    let windows = [window(0, 3, None), window(3, 2, None), window(5, 2, Some((1, 4608)))];
    check_steps(&windows, 0, expect!["0(w0)! 1(w0)!4608 5(w2) 6(w2)"]);
}

#[test]
fn windows_of_an_unfinished_recovery_are_ignored() {
    let other = Window { inode: INodeIndex(6), ..window(0, 9, None) };
    check_steps(&[window(0, 2, None), other], 0, expect!["0(w0) 1(w0)"]);
}

fn block(index: u64) -> BlockRef {
    BlockRef {
        volume: VolumeId::new(1).unwrap(),
        kind: BlockKind::Data,
        inode: INODE,
        index: BlockIndex(index),
    }
}

/// A block of `count` records with one page each, starting at sequence number `first`.
fn records(index: u64, first: u64, count: u64, previous: Option<(u64, u32)>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for sequence in first..first + count {
        let place = Place {
            block: block(index),
            epoch: Epoch(1),
            sequence,
            offset: bytes.len() as u32,
            previous: previous
                .filter(|_| bytes.is_empty())
                .map(|(index, length)| (BlockIndex(index), length)),
        };
        let page = vec![sequence as u8; PAGE as usize];
        let extent = RecordExtent { page: sequence, count: 1, kind: ExtentKind::Data };
        bytes.extend_from_slice(&encode_header(&place, &[extent], &[crc32fast::hash(&page)], &[]));
        bytes.extend_from_slice(&page);
    }
    bytes
}

#[track_caller]
fn check_best(chain: Chain, limit: u32, copies: &[(BlockState, Vec<u8>)], expected: Expect) {
    let copies: Vec<_> = copies.iter().map(|(state, bytes)| copy(*state, bytes, None)).collect();
    let best = best_copy(block(1), Epoch(1), chain, limit, copies.iter().enumerate());
    let output = best.map_or("none".to_owned(), |(which, found)| {
        let sealed = if found.sealed { " sealed" } else { "" };
        format!("copy {which}: {} records, {} bytes{sealed}", found.headers.len(), found.length)
    });
    expected.assert_eq(&output);
}

const CHAIN: Chain = Chain { previous: Previous::Block(BlockIndex(0), 4608), sequence: Some(1) };

#[test]
fn the_longest_run_of_valid_records_is_taken() {
    let whole = records(1, 2, 3, Some((0, 4608)));
    let mut torn = whole.clone();
    torn[5000] ^= 1;
    let copies = [(BlockState::Unsettled, torn), (BlockState::Unsettled, whole)];
    check_best(CHAIN, u32::MAX, &copies, expect!["copy 1: 3 records, 13824 bytes"]);
    check_best(CHAIN, u32::MAX, &copies[..1], expect!["copy 0: 1 records, 4608 bytes"]);
    check_best(CHAIN, 9216, &copies, expect!["copy 1: 2 records, 9216 bytes"]);
}

#[test]
fn a_sealed_copy_is_preferred_to_a_longer_one() {
    let whole = records(1, 2, 3, Some((0, 4608)));
    let sealed = BlockState::Sealed(Seal::of(&whole[..9216]));
    let copies = [(BlockState::Unsettled, whole.clone()), (sealed, whole[..9216].to_vec())];
    check_best(CHAIN, u32::MAX, &copies, expect!["copy 1: 2 records, 9216 bytes sealed"]);
}

#[test]
fn records_that_do_not_continue_the_chain_are_ignored() {
    let gap = records(1, 3, 3, Some((0, 4608)));
    let shorter = records(1, 2, 3, Some((0, 4096)));
    check_best(CHAIN, u32::MAX, &[(BlockState::Unsettled, gap)], expect!["none"]);
    check_best(CHAIN, u32::MAX, &[(BlockState::Unsettled, shorter)], expect!["none"]);
    let garbage = Bytes::from(vec![0x5a; 8192]).to_vec();
    check_best(CHAIN, u32::MAX, &[(BlockState::Unsettled, garbage)], expect!["none"]);
}

fn copy(state: BlockState, bytes: &[u8], synced: Option<u32>) -> BlockCopy {
    BlockCopy { state, bytes: Bytes::copy_from_slice(bytes), synced }
}

/// Whether these copies of block 1 show the end of the log.
fn show_end(copies: &[&BlockCopy]) -> bool {
    let best = best_copy(block(1), Epoch(1), CHAIN, u32::MAX, copies.iter().copied().enumerate());
    let copies: Vec<_> = copies.iter().copied().map(Some).collect();
    is_end_known(block(1), Epoch(1), &copies, best.map_or(0, |(_, records)| records.length))
}

fn unsettled_shows_end(bytes: &[u8], synced: Option<u32>) -> bool {
    show_end(&[&copy(BlockState::Unsettled, bytes, synced)])
}

/// Three records, which end at 4608, 9216 and 13824, and unused space.
fn slot() -> Vec<u8> {
    [records(1, 2, 3, Some((0, 4608))), vec![0; 4096]].concat()
}

#[test]
fn without_a_synced_length_only_an_intact_copy_shows_the_end_of_the_log() {
    let whole = &slot()[..13824];
    assert!(show_end(&[&copy(BlockState::Open { length: 13824 }, whole, None)]));
    assert!(!show_end(&[&copy(BlockState::Open { length: 17920 }, &slot(), None)]));
    // After the end, a slot has zeros or the records of other blocks.
    let used_before = [whole, &records(7, 2, 3, None)].concat();
    assert!(unsettled_shows_end(&used_before, None) && unsettled_shows_end(&slot(), None));
    // A single damaged bit anywhere in the last record.
    for at in 9216..13824 {
        let mut damaged = slot();
        damaged[at] ^= 1;
        assert!(!unsettled_shows_end(&damaged, None), "byte {at}");
    }
    // The second record was lost, but not the third.
    let mut torn = slot();
    torn[4608..9216].fill(0);
    assert!(!unsettled_shows_end(&torn, None));
    assert!(!unsettled_shows_end(&[], None), "the peer has lost its copy");
}

#[test]
fn any_tear_after_the_synced_length_ends_the_log() {
    // The records of the former block differ from the new ones only in its index and their pages.
    for former in [vec![0; 13824], records(7, 12, 3, Some((6, 4608)))] {
        for lost_sectors in 0..1 << 9 {
            let mut torn = slot();
            for sector in (0..9).filter(|sector| lost_sectors >> sector & 1 == 1) {
                let range = 4608 + sector * 512..4608 + (sector + 1) * 512;
                torn[range.clone()].copy_from_slice(&former[range]);
            }
            assert!(unsettled_shows_end(&torn, Some(4608)), "sectors {lost_sectors:b}");
        }
    }
}

#[test]
fn the_tear_of_a_nearly_empty_page_is_not_taken_for_rot() {
    let mut page = vec![0; PAGE as usize];
    page[700] = 1;
    let previous = Some((BlockIndex(0), 4608));
    let place = Place { block: block(1), epoch: Epoch(1), sequence: 2, offset: 0, previous };
    let extent = RecordExtent { page: 0, count: 1, kind: ExtentKind::Data };
    let header = encode_header(&place, &[extent], &[crc32fast::hash(&page)], &[]);
    assert!(unsettled_shows_end(&[&header[..], &[0; PAGE as usize]].concat(), Some(0)));
}

#[test]
fn rot_before_the_synced_length_never_ends_the_log() {
    for sector in 0..27 {
        for filler in [0, 0xa5] {
            let mut bytes = slot();
            bytes[sector * 512..][..512].fill(filler);
            let rotten = copy(BlockState::Unsettled, &bytes, Some(13824));
            assert!(is_damaged(block(1), &rotten), "sector {sector}");
            assert!(!show_end(&[&rotten]) && !show_end(&[&rotten, &rotten]), "sector {sector}");
        }
    }
}

#[test]
fn records_behind_the_flaw_of_one_copy_keep_another_from_ending_the_log() {
    let states = [(BlockState::Open { length: 13824 }, None), (BlockState::Unsettled, Some(13824))];
    for (state, synced) in states {
        let rotten_in = |record: usize| {
            let mut bytes = slot()[..13824].to_vec();
            bytes[record * 4608 + 1024..][..512].fill(0xa5);
            copy(state, &bytes, synced)
        };
        assert!(!show_end(&[&rotten_in(0), &rotten_in(1)]), "{state:?}");
    }
}

#[test]
fn a_wrong_byte_leaves_the_end_in_doubt_even_if_the_synced_length_lags() {
    for at in (9216..9728).chain((9728..13824).step_by(13)) {
        let mut bytes = slot();
        bytes[at] ^= [0x01, 0x80, 0xff][at % 3];
        let doubtful = copy(BlockState::Unsettled, &bytes, Some(9216));
        assert!(!show_end(&[&doubtful]), "byte {at}");
        assert!(!is_damaged(block(1), &doubtful) && show_end(&[&doubtful, &doubtful]));
    }
}

#[test]
fn an_intact_copy_that_follows_a_torn_block_ends_the_log() {
    let after_more = records(1, 3, 3, Some((0, 9216)));
    assert!(unsettled_shows_end(&after_more, Some(13824)));
    assert!(show_end(&[&copy(BlockState::Open { length: 13824 }, &after_more, None)]));
}
