//! Counts how many copies blocks have. Pure.
//!
//! Each block is counted by one peer: the first in the order of the ring that should store it and
//! has it, or if there is none, the one with the smallest ID that has it. Blocks that are still
//! being written are not counted, because their writer takes care of them.
//!
//! A block in pieces counts as having as many copies as peers must fail to lose it: three for all pieces of 4+2.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{ErasureCode, PeerId, Seal};

use super::plan::RemoteCopy;
use super::targets::Targets;
use crate::Redundancy;
use crate::service::forecast::Count;

/// The copies of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Copies {
    /// Number of peers that have it.
    pub(crate) live: usize,
    /// Number of peers that should have it.
    pub(crate) wanted: usize,
    /// The number of peers that should have it but do not.
    pub(crate) missing: usize,
    /// Whether this peer counts the block.
    pub(crate) is_counted: bool,
    /// Whether only the host of this peer has it, though the ring has others and the block should have several copies.
    pub(crate) is_on_one_host: bool,
    /// Whether it is stored in pieces.
    pub(crate) is_coded: bool,
}

impl Copies {
    /// The copies of a block that `this_peer` has with `seal`, according to the replies of others. `elsewhere` are the
    /// peers on other hosts.
    pub(super) fn of(
        this_peer: PeerId,
        seal: Seal,
        targets: &Targets,
        replies: &BTreeMap<PeerId, RemoteCopy>,
        elsewhere: &BTreeSet<PeerId>,
    ) -> Self {
        let Targets { peers: targets, is_being_written, .. } = targets;
        // Not counted while its seal is in transit. If that never arrives, the writer moves on, and it counts.
        let is_open = |peer| replies.get(peer) == Some(&RemoteCopy::Unsealed { is_open: true });
        let awaits_seal = *is_being_written && targets.iter().any(is_open);
        let others = replies.iter().filter(|(_, copy)| **copy == RemoteCopy::Sealed(seal));
        let holders = others.map(|(peer, _)| *peer).chain([this_peer]);
        let copies = Self::on(this_peer, holders, targets, elsewhere);
        Self { is_counted: copies.is_counted && !awaits_seal, ..copies }
    }

    /// The copies of a block that the `holders` have, and the `targets` should have.
    pub(super) fn on(
        this_peer: PeerId,
        holders: impl Iterator<Item = PeerId> + Clone,
        targets: &[PeerId],
        elsewhere: &BTreeSet<PeerId>,
    ) -> Self {
        let has = |peer: &PeerId| holders.clone().any(|holder| holder == *peer);
        let first = targets.iter().copied().find(has).or_else(|| holders.clone().min());
        Self {
            live: holders.clone().count(),
            wanted: targets.len(),
            missing: targets.iter().filter(|peer| !has(peer)).count(),
            is_counted: first == Some(this_peer),
            is_on_one_host: targets.len() > 1
                && !elsewhere.is_empty()
                && !holders.clone().any(|peer| elsewhere.contains(&peer)),
            is_coded: false,
        }
    }

    /// A block with all its pieces in place.
    pub(crate) fn of_complete(code: ErasureCode, is_counted: bool) -> Self {
        let live = code.parity() + 1;
        Self { live, wanted: live, missing: 0, is_counted, is_on_one_host: false, is_coded: true }
    }

    /// The count of this one block, whose copies or pieces have `size` bytes.
    pub(super) fn count(&self, size: u32) -> Count {
        let mut redundancy = Redundancy::default();
        redundancy.add(self, size);
        Count { redundancy, on_one_host: u64::from(self.is_counted && self.is_on_one_host) }
    }

    /// The number of failures that would lose the block. Blocks with the lowest margin are copied first.
    pub(crate) fn margin(&self) -> usize {
        if self.is_on_one_host { 1 } else { self.live }
    }
}

impl Redundancy {
    /// Counts a block of `length` bytes.
    pub(crate) fn add(&mut self, copies: &Copies, length: u32) {
        if copies.is_counted {
            match copies.live {
                0 => self.unreadable += 1,
                live => self.blocks[column(live)] += 1,
            }
            self.coded += u64::from(copies.is_coded);
            self.incomplete += u64::from(copies.live < copies.wanted);
            self.missing_bytes += copies.missing as u64 * u64::from(length);
        }
    }

    /// Records that a counted block has gained a copy.
    pub(crate) fn gain(&mut self, copies: &mut Copies, length: u32) {
        let before = *copies;
        copies.live += 1;
        copies.missing = copies.missing.saturating_sub(1);
        if copies.is_counted {
            let old = &mut self.blocks[column(before.live)];
            *old = old.saturating_sub(1);
            self.blocks[column(copies.live)] += 1;
            let is_complete = before.live < before.wanted && copies.live >= copies.wanted;
            self.incomplete = self.incomplete.saturating_sub(u64::from(is_complete));
            self.missing_bytes = self.missing_bytes.saturating_sub(length.into());
        }
    }

    /// Records that a block has got `count` parts of `length` bytes. The next count says how safe it is with them.
    pub(crate) fn gain_parts(&mut self, copies: &Copies, count: usize, length: u32) {
        if copies.is_counted {
            self.missing_bytes =
                self.missing_bytes.saturating_sub(count as u64 * u64::from(length));
        }
    }
}

/// Which of so many equally suited holders of parts, in the order of their IDs, works for a block and counts it.
pub(super) fn steward_among(holders: usize, seal: Seal) -> usize {
    seal.crc as usize % holders
}

fn column(copies: usize) -> usize {
    copies.clamp(1, 4) - 1
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::{Just, Strategy};
    use proptest::sample::subsequence;

    use super::*;
    use crate::service::forecast::{Forecast, Prospect};

    fn peer(number: u128) -> PeerId {
        PeerId::decode(number.to_be_bytes())
    }

    fn placed_on(peers: Vec<PeerId>) -> Targets {
        Targets {
            peers,
            is_kept: false,
            is_short: false,
            cold: None,
            is_being_written: false,
            is_plain: true,
        }
    }

    /// Counts a block of 5 bytes on peer 2. `targets` are the peers that should have it, `holders`
    /// the others that have it.
    #[track_caller]
    fn check(targets: &[u128], holders: &[u128], expected: Expect) {
        let seal = Seal { length: 5, crc: 7 };
        let targets: Vec<_> = targets.iter().copied().map(peer).collect();
        let mut replies: BTreeMap<_, _> =
            targets.iter().map(|target| (*target, RemoteCopy::Missing)).collect();
        replies.remove(&peer(2));
        replies.extend(holders.iter().map(|it| (peer(*it), RemoteCopy::Sealed(seal))));
        let mut copies = Copies::of(peer(2), seal, &placed_on(targets), &replies, &BTreeSet::new());
        let mut counted = Redundancy::default();
        counted.add(&copies, seal.length);
        let show = |counted: &Redundancy| {
            let Redundancy { blocks, incomplete, missing_bytes, .. } = counted;
            format!("{blocks:?} {incomplete} incomplete, {missing_bytes} B missing")
        };
        let mut text = vec![show(&counted)];
        while copies.is_counted && copies.missing > 0 {
            counted.gain(&mut copies, seal.length);
            text.push(show(&counted));
        }
        expected.assert_eq(&text.join("\n"));
    }

    #[test]
    fn the_first_peer_that_should_have_a_block_counts_it() {
        check(&[2, 3], &[3], expect!["[0, 1, 0, 0] 0 incomplete, 0 B missing"]);
        check(&[3, 2], &[3], expect!["[0, 0, 0, 0] 0 incomplete, 0 B missing"]);
    }

    #[test]
    fn a_block_is_left_out_only_while_its_writer_can_seal_it() {
        let is_counted = |is_being_written, is_open| {
            let targets = Targets { is_being_written, ..placed_on(vec![peer(1), peer(2)]) };
            let replies = [(peer(2), RemoteCopy::Unsealed { is_open })].into();
            let seal = Seal { length: 5, crc: 7 };
            Copies::of(peer(1), seal, &targets, &replies, &BTreeSet::new()).is_counted
        };
        assert!(!is_counted(true, true));
        assert!(is_counted(true, false), "the peer has restarted");
        assert!(is_counted(false, true), "the writer has moved on");
    }

    #[test]
    fn copies_are_counted_as_they_are_made() {
        check(
            &[3, 2, 4],
            &[],
            expect![[r#"
                [1, 0, 0, 0] 1 incomplete, 10 B missing
                [0, 1, 0, 0] 1 incomplete, 5 B missing
                [0, 0, 1, 0] 0 incomplete, 0 B missing"#]],
        );
    }

    #[test]
    fn a_copy_in_another_place_counts_until_it_is_dropped() {
        // Peer 1 is being drained, and 3 takes its place.
        check(
            &[2, 3],
            &[1],
            expect![[r#"
                [0, 1, 0, 0] 0 incomplete, 5 B missing
                [0, 0, 1, 0] 0 incomplete, 0 B missing"#]],
        );
        // No peer has it that should have it.
        check(&[3], &[1], expect!["[0, 0, 0, 0] 0 incomplete, 0 B missing"]);
        check(
            &[3],
            &[4],
            expect![[r#"
                [0, 1, 0, 0] 0 incomplete, 5 B missing
                [0, 0, 1, 0] 0 incomplete, 0 B missing"#]],
        );
    }

    #[test]
    fn copies_on_one_host_are_like_one_copy() {
        let seal = Seal { length: 5, crc: 7 };
        let margin = |targets: &[u128], holders: &[u128], elsewhere: &[u128]| {
            let peers = |numbers: &[u128]| numbers.iter().copied().map(peer).collect::<Vec<_>>();
            let replies = peers(holders).into_iter().map(|it| (it, RemoteCopy::Sealed(seal)));
            let elsewhere = peers(elsewhere).into_iter().collect();
            let targets = placed_on(peers(targets));
            let copies = Copies::of(peer(1), seal, &targets, &replies.collect(), &elsewhere);
            (copies.is_on_one_host, copies.margin())
        };
        assert_eq!(margin(&[1, 4, 5], &[2, 3], &[4, 5]), (true, 1));
        assert_eq!(margin(&[1, 4, 5], &[2, 4], &[4, 5]), (false, 3));
        assert_eq!(margin(&[1, 2, 3], &[2, 3], &[]), (false, 3), "there is no other host");
        assert_eq!(margin(&[1], &[], &[4, 5]), (false, 1), "one copy was asked for");
    }

    /// Peer 1 and up to three others, in any order.
    fn places() -> impl Strategy<Value = Vec<u128>> {
        let others = subsequence(Vec::from_iter(2..8), 0..4);
        others.prop_flat_map(|others| Just([vec![1], others].concat()).prop_shuffle())
    }

    proptest::proptest! {
        /// Peer 1 counts. Each host has two peers.
        #[test]
        fn a_forecast_is_what_a_new_count_finds(
            blocks in vec(places(), 1..6),
            down in btree_set((2..8_u128).prop_map(peer), 0..3),
        ) {
            let hosts = |peers: &[PeerId]| BTreeSet::from_iter(peers.iter().map(|it| it.0.as_u128().div_ceil(2))).len();
            let (seal, elsewhere) = (Seal { length: 5, crc: 7 }, (3..8).map(peer).collect());
            let (mut forecast, mut counted) = (Forecast::default(), Count::default());
            for places in blocks.into_iter().map(|it| Vec::from_iter(it.into_iter().map(peer))) {
                forecast.add(&Prospect::of_copy(peer(1), 5, &places, hosts(&places), &elsewhere));
                let up = places.iter().filter(|it| **it != peer(1) && !down.contains(it));
                let replies = up.map(|it| (*it, RemoteCopy::Sealed(seal))).collect();
                counted.add(&Copies::of(peer(1), seal, &placed_on(places), &replies, &elsewhere).count(5));
            }
            match forecast.count(&down, |peers| hosts(peers) == 1) {
                Some(foreseen) => proptest::prop_assert_eq!(foreseen, counted),
                None => proptest::prop_assert!(down.len() > 1),
            }
        }
    }

    #[test]
    fn peers_add_up() {
        let one = Redundancy {
            blocks: [1, 0, 2, 0],
            incomplete: 1,
            missing_bytes: 7,
            ..Redundancy::default()
        };
        let sum = Redundancy {
            blocks: [2, 0, 4, 0],
            incomplete: 2,
            missing_bytes: 14,
            ..Redundancy::default()
        };
        assert_eq!(one.plus(&one), sum);
    }
}
