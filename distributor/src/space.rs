//! The space of peers, and the limits that depend on it.
//!
//! Every peer keeps a *reserve* of its store. Checkpoints and garbage collection need some space
//! before they free more, and writes that were already accepted need space too. Two watermarks
//! follow from it:
//!
//! - *Nearly full*: at most twice the reserve is free. Writers collect more garbage, and the peer takes the copies of
//!   absent ones only for blocks that are one failure from their loss.
//! - *Full*: at most the reserve is free. The peer accepts no additional copies by repair or
//!   rebalancing. When the other peers cannot keep the copies of a block as far apart, the cluster is full
//!   and writers reject new data.
//!
//! The last quarter of the reserve is for checkpoints and recovery: writers can only add complete
//! blocks and INode blocks. New data blocks are placed there only if there are too few other hosts. Pieces that
//! replace copies may use half of that quarter. So whatever writers have done, coding has room to begin.
//!
//! An operator can lend half of the reserve to writers for a while, as a file system must write before it can trim.
//!
//! Even peers without any free block are chosen if there are not enough others for half of the copies.
//! A writer needs peers for its next blocks before it can delete old ones, so otherwise nobody could
//! free space any more.
//!
//! Pure. A peer that has not reported its usage yet counts as empty. It rejects requests that it
//! has no space for.

use torus_blockstore::{Geometry, PeerId, Space};
use torus_metadata_core::Domains;

use crate::Status;

/// The reserve is 1/20 of the store.
const RESERVE_DIVISOR: u64 = 20;
/// The minimum size of the reserve in bytes.
const MIN_RESERVE_BYTES: u64 = 64 << 20;
/// The reserve is never more than 1/4 of the store, even if that is less than the minimum.
const MAX_RESERVE_DIVISOR: u64 = 4;
/// 1/4 of the reserve is for checkpoints.
const CHECKPOINTS_DIVISOR: u64 = 4;

/// The space usage of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub used_blocks: u64,
    pub geometry: Geometry,
}

impl Usage {
    /// The usage of a store without any free block.
    pub(crate) const NO_SPACE: Self =
        Self { used_blocks: 0, geometry: Geometry { block_size: 0, capacity_blocks: 0 } };

    /// The usage in the status of a peer.
    pub fn of(status: &Status, block_size: u32) -> Self {
        let geometry = Geometry { block_size, capacity_blocks: status.capacity_blocks };
        Self { used_blocks: status.used_blocks, geometry }
    }

    /// The number of free blocks, including the reserve.
    pub fn free_blocks(&self) -> u64 {
        self.geometry.capacity_blocks.saturating_sub(self.used_blocks)
    }

    /// Whether only the reserve is free.
    pub fn is_full(&self) -> bool {
        self.room() == 0
    }

    /// Bytes that can be added until the peer is full.
    pub fn room(&self) -> u64 {
        let blocks = self.free_blocks().saturating_sub(reserve_blocks(self.geometry));
        blocks.saturating_mul(self.geometry.block_size.into())
    }

    /// The same while half of the reserve is lent.
    fn room_with_loan(&self) -> u64 {
        let blocks = self.free_blocks().saturating_sub(reserve_blocks(self.geometry).div_ceil(2));
        blocks.saturating_mul(self.geometry.block_size.into())
    }

    /// Whether at most twice the reserve is free.
    pub fn is_nearly_full(&self) -> bool {
        self.room() <= self.reserve()
    }

    /// Bytes of the reserve.
    fn reserve(&self) -> u64 {
        reserve_blocks(self.geometry).saturating_mul(self.geometry.block_size.into())
    }

    /// Whether even pieces that free more space elsewhere are refused.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.free_blocks() <= reserve_blocks(self.geometry) / CHECKPOINTS_DIVISOR / 2
    }

    fn room_for_log(&self) -> u64 {
        let kept = reserve_blocks(self.geometry) / CHECKPOINTS_DIVISOR;
        self.free_blocks().saturating_sub(kept).saturating_mul(self.geometry.block_size.into())
    }

    /// Whether only the part of the reserve is free that is kept for checkpoints.
    pub(crate) fn is_for_checkpoints(&self) -> bool {
        self.free_blocks() <= reserve_blocks(self.geometry) / CHECKPOINTS_DIVISOR
    }
}

/// The number of reserved blocks of a store: the larger of 5 % and 64 MiB, but at most a quarter.
pub fn reserve_blocks(store: Geometry) -> u64 {
    let min = MIN_RESERVE_BYTES.div_ceil(store.block_size.max(1).into());
    let max = store.capacity_blocks / MAX_RESERVE_DIVISOR;
    store.capacity_blocks.div_ceil(RESERVE_DIVISOR).max(min).min(max)
}

/// The free space for blocks with `copies` copies each. `live` are the members of the ring that are
/// up.
pub(crate) fn space(domains: &Domains, copies: usize, live: &[(PeerId, Option<Usage>)]) -> Space {
    let usable = |bytes: fn(Option<Usage>) -> u64| {
        let rooms: Vec<_> = live.iter().map(|&(peer, usage)| (peer, bytes(usage))).collect();
        domains.usable(&rooms, copies)
    };
    Space {
        free: usable(|usage| usage.map_or(u64::MAX, |usage| usage.room())),
        wanted: usable(|usage| usage.map_or(0, |usage| usage.reserve())),
        for_log: usable(|usage| usage.map_or(u64::MAX, |usage| usage.room_for_log())),
    }
}

/// [`Space::free`] while half of the reserve is lent.
pub(crate) fn free_with_loan(
    domains: &Domains,
    copies: usize,
    live: &[(PeerId, Option<Usage>)],
) -> u64 {
    let room = |usage: Option<Usage>| usage.map_or(u64::MAX, |usage| usage.room_with_loan());
    let rooms: Vec<_> = live.iter().map(|&(peer, usage)| (peer, room(usage))).collect();
    domains.usable(&rooms, copies)
}

/// The healthy peers that get new blocks. Those with too few free blocks are left out, the fullest first, as long as the
/// others keep the copies as far apart. Those with none are left out too if the others suffice for writes. A nearly full
/// cluster that lacks hosts uses one peer of each, so that no host takes a block twice.
pub(crate) fn peers_with_room(
    domains: &Domains,
    copies: usize,
    healthy: &[(PeerId, Option<Usage>)],
) -> Vec<PeerId> {
    let mut scarce: Vec<(u64, PeerId)> = healthy
        .iter()
        .rev()
        .filter_map(|&(peer, usage)| {
            usage.filter(Usage::is_for_checkpoints).map(|usage| (usage.free_blocks(), peer))
        })
        .collect();
    scarce.sort_by_key(|&(free, _)| free);
    let mut peers: Vec<PeerId> = healthy.iter().map(|&(peer, _)| peer).collect();
    let Space { free, wanted, .. } = space(domains, copies, healthy);
    let fewer = domains.copies_when_short(&peers, copies);
    if free < wanted && fewer < copies.min(peers.len()) {
        let mut all = healthy.to_vec();
        all.sort_by_key(|(_, usage)| usage.map_or(u64::MAX, |usage| usage.free_blocks()));
        domains.drop_spare(&mut peers, fewer, all.into_iter().map(|(peer, _)| peer));
    }
    domains.drop_spare(&mut peers, copies, scarce.iter().map(|&(_, peer)| peer));
    let has_room = |peer: &PeerId| !scarce.contains(&(0, *peer));
    let with_room: Vec<PeerId> = peers.iter().copied().filter(has_room).collect();
    if domains.suffice(&with_room, copies) { with_room } else { peers }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};
    use torus_metadata_core::{Ring, RingKind, RingMember, RingVersion};

    const MIB: u32 = 1 << 20;

    fn reserve(block_size: u32, capacity_blocks: u64) -> u64 {
        reserve_blocks(Geometry { block_size, capacity_blocks })
    }

    #[test]
    fn the_reserve_is_a_twentieth_or_64_mib_or_a_quarter() {
        let rows = [0, 1, 3, 4, 100, 256, 257, 1000, 1280, 1281, 100_000].map(|capacity| {
            format!("{capacity}: {} {}", reserve(MIB, capacity), reserve(512 << 10, capacity))
        });
        expect![[r#"
            0: 0 0
            1: 0 0
            3: 0 0
            4: 1 1
            100: 25 25
            256: 64 64
            257: 64 64
            1000: 64 128
            1280: 64 128
            1281: 65 128
            100000: 5000 5000"#]]
        .assert_eq(&rows.join("\n"));
        assert_eq!(reserve(u32::MAX, u64::MAX), u64::MAX.div_ceil(20));
    }

    /// Prints the space of a ring with `copies` copies per block, and the peers that get no new
    /// blocks. `peers` has the number of free blocks of each peer, `?` for an unknown usage and `x`
    /// for a peer that is down, after its host if it shares one. Each peer has 1000 blocks of 1 MiB. 64 are the reserve, 16 its last
    /// quarter.
    #[track_caller]
    fn check(copies: usize, peers: &str, expected: Expect) {
        let geometry = Geometry { block_size: MIB, capacity_blocks: 1000 };
        let (mut live, mut members) = (Vec::new(), Vec::new());
        for (number, word) in (1_u128..).zip(peers.split_whitespace()) {
            let (host, word) = word.split_once(':').unwrap_or(("", word));
            let peer = PeerId::decode(number.to_be_bytes());
            members.push(RingMember::new(peer, 1, host.to_owned()));
            let usage = match word {
                "x" => continue,
                "?" => None,
                free => Some(Usage { used_blocks: 1000 - free.parse::<u64>().unwrap(), geometry }),
            };
            live.push((peer, usage));
        }
        let ring = Ring {
            version: RingVersion(1),
            kind: RingKind::Ketama,
            replication: 1,
            members,
            split: None,
        };
        let domains = Domains::of(&ring);
        let used = peers_with_room(&domains, copies, &live);
        let full = live.iter().filter(|(peer, _)| !used.contains(peer));
        let full: Vec<_> = full.map(|(peer, _)| peer.0.as_u128().to_string()).collect();
        let room = match space(&domains, copies, &live).free {
            0 => String::from("full"),
            u64::MAX => String::from("room"),
            room => format!("room for {} MiB", room >> 20),
        };
        expected.assert_eq(format!("{room}, without {}", full.join(" ")).trim_end());
    }

    #[test]
    fn a_ring_is_full_if_too_few_peers_have_space() {
        check(2, "1000 1000 1000", expect!["room for 1404 MiB, without"]);
        check(2, "65 65 64", expect!["room for 1 MiB, without"]);
        check(2, "65 64 64", expect!["full, without"]);
        check(1, "64 65", expect!["room for 1 MiB, without"]);
    }

    #[test]
    fn a_ring_is_full_if_too_few_hosts_have_space() {
        check(3, "a:64 b:64 c:900 c:900 c:900", expect!["full, without"]);
        check(3, "a:9 b:9 c:900 c:900 c:900", expect!["full, without"]);
        check(3, "a:0 b:0 c:900 c:900 c:900", expect!["full, without"]);
        check(3, "a:0 b:9 c:900 c:900 c:900", expect!["full, without 1"]);
        check(3, "a:9 a:74 b:900 c:900", expect!["room for 10 MiB, without 1"]);
    }

    #[test]
    fn copies_of_a_dead_host_do_not_fill_the_others() {
        check(3, "a:200 a:200 b:200 b:200 c:x", expect!["room for 272 MiB, without"]);
        check(3, "a:90 a:80 b:200 b:300 c:x", expect!["room for 42 MiB, without 2 3"]);
    }

    #[test]
    fn peers_that_are_down_are_ignored() {
        check(3, "65 65 x", expect!["room for 1 MiB, without"]);
        check(3, "65 64 x", expect!["full, without"]);
        check(3, "x x x", expect!["room, without"]);
        check(3, "", expect!["room, without"]);
    }

    #[test]
    fn peers_with_unknown_usage_count_as_empty() {
        check(2, "? ?", expect!["room, without"]);
        check(2, "? 0", expect!["full, without 2"]);
    }

    #[test]
    fn peers_with_few_free_blocks_are_avoided_while_enough_others_remain() {
        check(2, "100 100 17", expect!["room for 36 MiB, without"]);
        check(2, "100 100 16", expect!["room for 36 MiB, without 3"]);
        check(2, "16 100 5", expect!["full, without 3"]);
        check(2, "3 9 5", expect!["full, without 1"]);
        check(3, "3 9 5", expect!["full, without"]);
    }

    #[test]
    fn completely_full_peers_are_avoided_unless_too_few_others_remain() {
        check(3, "100 100 0", expect!["full, without 3"]);
        check(2, "100 0", expect!["full, without 2"]);
        check(3, "100 0 0", expect!["full, without"]);
        check(2, "0 0", expect!["full, without"]);
        check(2, "0 0 0", expect!["full, without 3"]);
    }
}
