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

use std::sync::{Arc, Weak};

use md5::{Digest, Md5};
use parking_lot::Mutex;
use torus_blockstore::{BlockRef, PeerId};
use torus_metadata_core::RingMember;

/// Number of points of a member of average weight.
const POINTS_PER_MEMBER: u128 = 2048;

/// The circles that this process uses, for sharing. One takes 0.2 ms per member to compute, and most rings have the
/// same circle: they differ only in which members are away, or in the number of copies.
static IN_USE: Mutex<Vec<Weak<Points>>> = Mutex::new(Vec::new());

/// The circle.
#[derive(Debug, Default)]
pub(super) struct Points {
    /// The members and their weights, which determine the circle.
    weights: Vec<(PeerId, u64)>,
    /// The points in ascending order, each with the index of its member.
    sorted: Vec<(u64, u32)>,
}

impl Points {
    pub(super) fn of(members: &[RingMember]) -> Arc<Self> {
        let weights: Vec<_> = members.iter().map(|member| (member.peer, member.weight)).collect();
        let known = IN_USE.lock().iter().filter_map(Weak::upgrade).find(|it| it.weights == weights);
        known.unwrap_or_else(|| {
            let points = Arc::new(Self::compute(weights));
            let mut in_use = IN_USE.lock();
            in_use.retain(|it| it.strong_count() > 0);
            in_use.push(Arc::downgrade(&points));
            points
        })
    }

    fn compute(weights: Vec<(PeerId, u64)>) -> Self {
        let total: u128 = weights.iter().map(|(_, weight)| u128::from(*weight)).sum();
        let all_points = POINTS_PER_MEMBER * weights.len() as u128;
        let mut sorted = Vec::new();
        for (at, (peer, weight)) in (0_u32..).zip(&weights) {
            let share = all_points * u128::from(*weight);
            let count = share.checked_div(total).and_then(|count| usize::try_from(count).ok());
            sorted.extend(points(*peer).take(count.unwrap_or_default()).map(|point| (point, at)));
        }
        // Equal points are ordered by member.
        sorted.sort_unstable();
        Self { weights, sorted }
    }

    /// Calls `visit` for each arc between two points, with its part of the circle and the [walk](Self::walk) of its blocks.
    pub(super) fn for_each_arc(&self, mut visit: impl FnMut(f64, &[usize])) {
        let mut walk: Vec<usize> = (0..self.weights.len()).collect();
        // One step back puts one member first. The first lap only finds the walk at the end of the circle.
        for is_counted in [false, true] {
            let points = self.sorted.iter().rev();
            for (&(end, member), &(start, _)) in points.clone().zip(points.cycle().skip(1)) {
                let position = walk.iter().position(|it| *it == member as usize);
                walk[..=position.unwrap_or_default()].rotate_right(1);
                if is_counted {
                    visit(end.wrapping_sub(start) as f64 / u64::MAX as f64, &walk);
                }
            }
        }
    }

    /// The indexes of all members, in the order in which their points follow that of the block.
    pub(super) fn walk(
        &self,
        block: &BlockRef,
        members: usize,
    ) -> impl Iterator<Item = usize> + use<'_> {
        let key = halves(Md5::digest(block.encode()).into())[0];
        let start = self.sorted.partition_point(|&(point, _)| point <= key);
        let (before, after) = self.sorted.split_at(start);
        let circle = after.iter().chain(before).map(|&(_, at)| at as usize);
        let mut seen = vec![false; members];
        // Members without points come last.
        circle
            .chain(0..members)
            .filter(move |&at| !std::mem::replace(&mut seen[at], true))
            .take(members)
    }
}

fn points(peer: PeerId) -> impl Iterator<Item = u64> {
    (0_u32..).flat_map(move |pair| {
        let digest = Md5::new().chain_update(peer.encode()).chain_update(pair.to_le_bytes());
        halves(digest.finalize().into())
    })
}

fn halves(digest: [u8; 16]) -> [u64; 2] {
    let number = u128::from_le_bytes(digest);
    let mask = u128::from(u64::MAX);
    [number & mask, number >> 64].map(|half| u64::try_from(half).unwrap_or_default())
}
