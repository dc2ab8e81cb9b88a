//! Weighted consistent hashing. Every member has a number of points on a circle of 64-bit numbers,
//! in proportion to its weight. A block is also a point on the circle. It belongs to the members
//! whose points follow it.
//!
//! A member of average weight has [`POINTS_PER_MEMBER`] points, so that the shares match the
//! weights within a few percent. Point `j` of a peer is one half of `MD5(16 bytes of its UUID, u32
//! little-endian j / 2)`, as `u64` little-endian: the first half for even `j`, the second for odd.
//! It depends only on the peer, so a join or a changed weight moves as few blocks as possible. The
//! point of a block is the first half of the MD5 of its 24-byte reference. MD5 is used only to
//! distribute the points. It needs no cryptographic strength, because only the owner of a volume
//! can choose its block references.
//!
//! Members with too little weight for a point come last for every block, in their stored order.
//!
//! Source: libketama and CoreOS Torus, `ring/ketama.go`, which has 120 points of 32 bits a member.

use md5::{Digest, Md5};
use torus_blockstore::BlockRef;
use torus_metadata::RingMember;

/// Number of points of a member of average weight.
const POINTS_PER_MEMBER: u128 = 2048;

/// The circle: sorted points with the index of their member.
#[derive(Debug, Default)]
pub(super) struct Points(Vec<(u64, u32)>);

impl Points {
    pub(super) fn new(members: &[RingMember]) -> Self {
        let total: u128 = members.iter().map(|member| u128::from(member.weight)).sum();
        let all_points = POINTS_PER_MEMBER * members.len() as u128;
        let mut points = Vec::new();
        for (at, member) in (0_u32..).zip(members) {
            let share = all_points * u128::from(member.weight);
            let count = share.checked_div(total).and_then(|count| u32::try_from(count).ok());
            points.extend((0..count.unwrap_or_default()).map(|j| (point(member, j), at)));
        }
        // Equal points are ordered by member.
        points.sort_unstable();
        Self(points)
    }

    /// The indexes of all members, in the order in which their points follow that of the block.
    pub(super) fn walk(
        &self,
        block: &BlockRef,
        members: usize,
    ) -> impl Iterator<Item = usize> + use<'_> {
        let key = halves(Md5::digest(block.encode()).into())[0];
        let start = self.0.partition_point(|&(point, _)| point <= key);
        let circle = self.0[start..].iter().chain(&self.0[..start]).map(|&(_, at)| at as usize);
        let mut seen = vec![false; members];
        // The last ones have no points.
        circle
            .chain(0..members)
            .filter(move |&at| !std::mem::replace(&mut seen[at], true))
            .take(members)
    }
}

fn point(member: &RingMember, j: u32) -> u64 {
    let digest = Md5::new().chain_update(member.peer.encode()).chain_update((j / 2).to_le_bytes());
    halves(digest.finalize().into())[(j % 2) as usize]
}

fn halves(digest: [u8; 16]) -> [u64; 2] {
    let number = u128::from_le_bytes(digest);
    let mask = u128::from(u64::MAX);
    [number & mask, number >> 64].map(|half| u64::try_from(half).unwrap_or_default())
}
