//! Corrects the weights of a ring, so that unequal hosts fill evenly. Pure.
//!
//! The copies of a block are on different hosts. Once the large hosts have theirs, the small ones get the rest, which is more
//! than their share. Ceph calls that the multi-pick anomaly (ceph/ceph#10218). Only the weights change, so all versions place
//! blocks alike.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{Geometry, Layout, PeerId};
use torus_metadata_core::{BlockForm, Ring, RingKind, RingMember, Volume};

use super::{Placer, levels_shared, spread};
use crate::Usage;

const ROUNDS: usize = 24;
/// An evenness that is not worth improving, and the least gain that is worth moving data.
const GOOD: f64 = 0.98;
const GAIN_MIN: f64 = 0.02;
/// No member's correction is more than this many times that of another.
const CORRECTION_MAX: f64 = 32.0;
/// The number of sample blocks per member from which the shares of pieces are estimated. Shares of copies are exact.
const SAMPLES: u64 = 1000;

/// Computes the weights of a ring from the volumes of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Balancer<'a> {
    pub volumes: &'a [Volume],
    pub block_size: u32,
}

/// What the members of a ring must store, whatever their weights.
struct Demand {
    pools: BTreeMap<BlockForm, f64>,
    /// The bytes that each member may get without being the first to fill up.
    allowed: Vec<f64>,
}

impl Demand {
    fn trial(&self, ring: Ring) -> Trial {
        let placer = Placer::new(&ring);
        // A member that nothing uses keeps its weight.
        let mut fills: Vec<_> =
            self.allowed.iter().map(|it| f64::from(*it <= f64::MIN_POSITIVE)).collect();
        for (form, stored) in &self.pools {
            for (at, share) in shares(&placer, form).into_iter().enumerate() {
                fills[at] += stored * share / self.allowed[at];
            }
        }
        Trial { ring, fills }
    }
}

/// A ring, with how full each member would be when all usable space is written. 1 is full.
struct Trial {
    ring: Ring,
    fills: Vec<f64>,
}

impl Trial {
    fn evenness(&self) -> f64 {
        self.fills.iter().copied().fold(1.0, f64::max).recip()
    }

    /// Gives the fuller members less weight. A higher `power` makes a larger step.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a part of a sum of sizes"
    )]
    fn step(&self, power: f64) -> Ring {
        let mut ring = self.ring.clone();
        let correction = |(it, fill): (&RingMember, &f64)| {
            it.weight as f64 / it.size() as f64 / fill.clamp(0.5, 2.0).powf(power)
        };
        let corrections: Vec<f64> = ring.members.iter().zip(&self.fills).map(correction).collect();
        let most = CORRECTION_MAX * corrections.iter().copied().fold(f64::MAX, f64::min);
        let sizes = self.ring.members.iter().map(|it| it.size() as f64);
        let weights = sizes.clone().zip(corrections).map(|(size, it)| size * it.min(most));
        // Keep the sum equal to that of the sizes, so a member that an older program adds gets about its share.
        let scale = sizes.sum::<f64>() / weights.clone().sum::<f64>();
        for (member, weight) in ring.members.iter_mut().zip(weights) {
            member.size = Some(member.size());
            member.weight = (weight * scale).round().max(1.0) as u64;
        }
        ring
    }
}

impl Balancer<'_> {
    /// The fraction of the usable space that is written when the first member is full.
    pub fn evenness(&self, ring: &Ring) -> f64 {
        self.demand(ring).trial(ring.clone()).evenness()
    }

    /// The evenness, if it is below 95 % and even one step would be worth moving data. Much cheaper than balancing.
    pub fn improvable(&self, ring: &Ring) -> Option<f64> {
        let demand = (ring.kind == RingKind::Ketama).then(|| self.demand(ring))?;
        let now = demand.trial(ring.clone());
        Some(now.evenness())
            .filter(|it| *it < 0.95 && demand.trial(now.step(1.0)).evenness() >= it + GAIN_MIN)
    }

    /// The ring with better weights. The weights are kept if the gain is small, and while a member
    /// is away: a rebuild must move only that member's blocks.
    pub fn balance(&self, ring: &Ring) -> Ring {
        if ring.kind != RingKind::Ketama
            || ring.members.iter().any(|it| it.is_away || it.weight == 0)
        {
            return ring.clone();
        }
        let demand = self.demand(ring);
        let mut best = demand.trial(ring.clone());
        let before = best.evenness();
        let mut power = 1.0;
        for _ in 0..ROUNDS {
            if best.evenness() >= GOOD || power < 0.2 {
                break;
            }
            match demand.trial(best.step(power)) {
                next if next.evenness() > best.evenness() => (best, power) = (next, power * 1.5),
                _ => power /= 2.0,
            }
        }
        let plain = (best.evenness() < GOOD).then(|| demand.trial(Self::plain(ring)));
        let best = plain.filter(|it| it.evenness() > best.evenness()).unwrap_or(best);
        if best.evenness() >= before + GAIN_MIN { best.ring } else { ring.clone() }
    }

    /// The ring without corrections.
    pub fn plain(ring: &Ring) -> Ring {
        let mut ring = ring.clone();
        ring.members.iter_mut().for_each(|it| it.weight = it.size());
        ring
    }

    fn demand(&self, ring: &Ring) -> Demand {
        let room = |it: &RingMember| {
            let geometry = Geometry { block_size: self.block_size, capacity_blocks: it.size() };
            (it.peer, Usage { used_blocks: 0, geometry }.room())
        };
        let rooms = ring.members.iter().map(room).collect();
        let mut pools = self.pools(ring, &rooms);
        let mut allowed = vec![f64::MIN_POSITIVE; ring.members.len()];
        pools.retain(|form, stored| {
            let usable = form.usable(ring, &rooms);
            for (member, allowed) in ring.members.iter().zip(&mut allowed) {
                if usable > 0 && form.admits(member) {
                    *allowed += *stored * rooms[&member.peer] as f64 / usable as f64;
                }
            }
            usable > 0
        });
        Demand { pools, allowed }
    }

    /// The bytes of the volumes by form. One set of weights serves them all. In an empty cluster the defaults decide.
    fn pools(&self, ring: &Ring, rooms: &BTreeMap<PeerId, u64>) -> BTreeMap<BlockForm, f64> {
        // Weights for blocks on any disk would make equal disks of one class fill unequally.
        let layouts = ring.members.iter().map(|it| Layout::on(it.class.clone(), ring.replication));
        let mut defaults: BTreeSet<_> = layouts.collect();
        defaults.retain(|it| ring.check_class(it).is_ok());
        if defaults.is_empty() {
            defaults.insert(Layout::anywhere(ring.replication));
        }
        let expected = |form: BlockForm| (form.clone(), form.usable(ring, rooms) as f64 / 100.0);
        let mut pools: BTreeMap<_, _> =
            defaults.into_iter().map(BlockForm::Copies).map(expected).collect();
        // Weights do not affect where a single copy with a home is, so such volumes are skipped.
        for volume in self.volumes.iter().filter(|it| it.layout(ring).only_host().is_none()) {
            let Some(head) = volume.head.as_ref().filter(|it| it.volume == volume.id) else {
                continue;
            };
            // The metadata does not say how much data is young, so assume a tenth.
            let used = head.used_bytes as f64;
            let young = volume.first_form(ring);
            *pools.entry(young).or_default() += used * 0.1;
            *pools.entry(volume.final_form(ring)).or_default() += used * 0.9;
        }
        pools
    }
}

/// The bytes that each member gets for a byte of blocks.
fn shares(placer: &Placer, form: &BlockForm) -> Vec<f64> {
    let members = &placer.ring.members;
    let (BlockForm::Copies(layout), RingKind::Ketama) = (form, placer.ring.kind) else {
        let mut counts = BTreeMap::new();
        let samples = SAMPLES * members.len() as u64;
        let part = ((samples * form.parts(&placer.ring).1) as f64).recip();
        for peer in (0..samples).flat_map(|number| placer.sample(number, form)) {
            *counts.entry(peer).or_default() += part;
        }
        return members.iter().map(|it| counts.remove(&it.peer).unwrap_or_default()).collect();
    };
    let layout = &placer.ring.with_split(layout.clone());
    let row =
        |one: &RingMember| members.iter().map(|it| levels_shared(&one.zone, &it.zone)).collect();
    let shared: Vec<Vec<usize>> = members.iter().map(row).collect();
    let is_used: Vec<bool> = members.iter().map(|it| !it.is_away && it.suits(layout)).collect();
    let mut shares = vec![0.0; members.len()];
    let copies = layout.copies as usize;
    placer.points.for_each_arc(|length, walk| {
        let mut walk = walk.iter().copied().filter(|at| is_used[*at]);
        let order = spread(&mut walk, layout, |one, other| shared[one][other]);
        order.into_iter().take(copies).for_each(|at| shares[at] += length);
    });
    shares
}

#[cfg(test)]
mod tests {
    use torus_metadata_core::RingVersion;

    use super::*;
    use crate::testing::peer;

    const EMPTY: Balancer<'_> = Balancer { volumes: &[], block_size: 1 << 19 };
    const BLOCKS: u64 = 50_000;
    /// The copies, and the sizes of the hosts.
    const CLUSTERS: [(u32, &[u64]); 7] = [
        (3, &[1, 1, 1, 1]),
        (3, &[4, 4, 4, 1]),
        (3, &[1, 1, 1, 4, 4, 4]),
        (3, &[1, 1, 2, 2]),
        (3, &[1, 1, 1, 4, 4]),
        (2, &[2, 2, 1]),
        (3, &[1, 2, 3, 4, 1, 2, 3, 4, 2, 3]),
    ];

    fn member(number: u128, size: u64) -> RingMember {
        RingMember::new(peer(number), size << 20, number.to_string())
    }

    fn ring(replication: u32, sizes: &[u64]) -> Ring {
        let members = (1..).zip(sizes).map(|(number, size)| member(number, *size)).collect();
        Ring { version: RingVersion(1), kind: RingKind::Ketama, replication, members, split: None }
    }

    fn places(ring: &Ring) -> Vec<Vec<PeerId>> {
        let (placer, form) =
            (Placer::new(ring), BlockForm::Copies(Layout::anywhere(ring.replication)));
        (0..BLOCKS).map(|number| placer.sample(number, &form)).collect()
    }

    fn count(places: &[Vec<PeerId>], member: &RingMember) -> u64 {
        places.iter().filter(|it| it.contains(&member.peer)).count() as u64
    }

    #[test]
    fn the_first_disk_is_full_at_95_percent_or_later() {
        let percents = CLUSTERS.map(|(copies, sizes)| {
            assert_eq!(EMPTY.improvable(&ring(copies, sizes)).is_some(), sizes != [1; 4]);
            let ring = EMPTY.balance(&ring(copies, sizes));
            assert_eq!(EMPTY.balance(&ring), ring, "a second call moves nothing");
            let rooms = ring.members.iter().map(|it| (it.peer, it.size())).collect();
            let usable = BlockForm::Copies(Layout::anywhere(copies)).usable(&ring, &rooms);
            let places = places(&ring);
            let full_at = ring.members.iter().map(|it| it.size() * BLOCKS / count(&places, it));
            100 * full_at.min().unwrap() / usable
        });
        assert!(percents.iter().all(|it| *it >= 95), "{percents:?}");
        expect_test::expect!["[98, 99, 99, 98, 97, 99, 97]"].assert_eq(&format!("{percents:?}"));
    }

    /// The copies that a change makes, in percent of what the members gain.
    fn moved(before: &[Vec<PeerId>], ring: &Ring) -> u64 {
        let after = places(ring);
        let gain = |it| count(&after, it).saturating_sub(count(before, it));
        let pairs = after.iter().zip(before);
        let made = pairs.flat_map(|(new, old)| new.iter().filter(|it| !old.contains(it)));
        100 * made.count() as u64 / ring.members.iter().map(gain).sum::<u64>()
    }

    /// A host of size 1, 2 or 4 joins, or the first or the last one leaves: with corrected weights, then with plain ones. A ring
    /// has 2,048 points for each member, so one that is not average changes the points of all others.
    #[test]
    fn the_data_that_a_change_moves() {
        let percents = |ring: &Ring, weigh: fn(&Ring) -> Ring| {
            let ring = weigh(ring);
            let (before, all) = (places(&ring), &ring.members);
            let joins = [1, 2, 4].map(|size| [&all[..], &[member(99, size)]].concat());
            let changes =
                joins.into_iter().chain([all[1..].to_vec(), all[..all.len() - 1].to_vec()]);
            Vec::from_iter(
                changes.map(|members| moved(&before, &weigh(&Ring { members, ..ring.clone() }))),
            )
        };
        let lines = CLUSTERS.map(|(copies, sizes)| {
            let ring = ring(copies, sizes);
            format!(
                "{:?} {:?}\n",
                percents(&ring, |it| EMPTY.balance(it)),
                percents(&ring, Balancer::plain)
            )
        });
        expect_test::expect![[r#"
            [100, 115, 135, 100, 100] [100, 104, 109, 100, 100]
            [141, 116, 104, 100, 100] [126, 107, 101, 100, 100]
            [178, 124, 108, 160, 143] [144, 108, 106, 140, 104]
            [167, 133, 115, 100, 100] [110, 101, 104, 100, 100]
            [170, 161, 136, 122, 102] [126, 102, 104, 115, 102]
            [122, 104, 106, 100, 100] [116, 101, 105, 100, 100]
            [203, 120, 115, 214, 106] [195, 116, 114, 193, 107]
        "#]]
        .assert_eq(&lines.concat());
    }

    #[test]
    fn a_single_hard_disk_does_not_make_equal_ssds_unequal() {
        let mut ring = ring(3, &[1; 5]);
        ring.members.iter_mut().for_each(|it| it.class = "ssd".parse().ok());
        (ring.members[4].class, ring.members[4].zone) = ("hdd".parse().ok(), "1".to_owned());
        assert_eq!(EMPTY.balance(&ring), ring);
    }

    #[test]
    fn a_full_host_leaves_room_for_four_copies_in_two_zones() {
        let mut ring = Ring { split: Some(torus_blockstore::Split::Even), ..ring(4, &[1; 5]) };
        ring.members
            .iter_mut()
            .zip("aabbb".chars())
            .for_each(|(it, zone)| it.zone = format!("{zone}/{}", it.zone));
        let usable = |first| {
            let rooms = (1..).map(peer).zip([first, 90, 90, 90, 90]).collect();
            BlockForm::Copies(Layout::anywhere(4)).usable(&ring, &rooms)
        };
        assert_eq!([90, 0].map(usable), [90, 90]);
    }

    #[test]
    fn a_hundred_peers_fill_evenly() {
        let mut ring = ring(3, &[1, 2, 4, 4].repeat(25));
        ring.members
            .iter_mut()
            .zip((0..4).cycle())
            .for_each(|(it, host)| it.zone = format!("{host}"));
        assert!(EMPTY.evenness(&ring) < 0.8 && EMPTY.evenness(&EMPTY.balance(&ring)) > 0.9);
    }

    #[test]
    fn weights_stay_if_they_cannot_help_or_a_member_is_away() {
        let mut healing = ring(3, &[4, 4, 4, 1, 1]);
        healing.members[4].is_away = true;
        for ring in [ring(3, &[]), ring(3, &[1, 2, 4]), ring(3, &[1; 4]), healing] {
            assert_eq!(EMPTY.balance(&ring), ring);
        }
    }
}
