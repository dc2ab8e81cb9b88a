//! Estimates how a change of the ring would move blocks, by placing made-up ones. Pure.

use std::collections::BTreeMap;

use torus_blockstore::{Layout, PeerId};
use torus_distributor::Placer;
use torus_metadata::{BlockForm, Peer, Ring};

use super::probe::Statuses;
use crate::metadata::Metadata;

/// Number of made-up blocks that are placed for all forms together.
const SAMPLES: u64 = 200_000;

/// What a change of the ring would do.
#[derive(Debug, PartialEq, Eq)]
pub struct Estimate {
    /// The part of all copies that each peer has now and would have then, in thousandths.
    pub shares: BTreeMap<PeerId, [u64; 2]>,
    /// Bytes of all copies, and of those that would be made.
    pub used: u64,
    pub moved: u64,
}

pub fn estimate(metadata: &Metadata, after: &Ring, statuses: &Statuses) -> Estimate {
    let rings = [Placer::new(&metadata.ring), Placer::new(after)];
    let pools = bytes_by_form(metadata, &metadata.ring, statuses);
    let used: u64 = pools.values().sum();
    let samples = SAMPLES / pools.len().max(2) as u64;
    // Of u128, as stores can have many terabytes.
    let (mut weights, mut moved) = (BTreeMap::<PeerId, [u128; 2]>::new(), 0);
    for (pool, bytes) in pools {
        // In an empty cluster, all pools count alike.
        let weight = u128::from(if used == 0 { 1 } else { bytes });
        let (mut total, mut new, parts) = (0, 0, pool.parts(after).0);
        for number in 0..samples {
            let places = rings.each_ref().map(|ring| ring.sample(number, &pool));
            let is_new = |&(at, peer): &(usize, &PeerId)| match pool {
                BlockForm::Copies(_) => !places[0].contains(peer),
                BlockForm::Pieces(_) => places[0].get(at) != Some(peer),
            };
            new += places[1].iter().enumerate().filter(is_new).count() as u128;
            total += places[1].len() as u128;
            for (which, places) in places.iter().enumerate() {
                places.iter().for_each(|peer| {
                    weights.entry(*peer).or_default()[which] += weight * 1000 / u128::from(parts)
                });
            }
        }
        moved += u128::from(bytes) * new / total.max(1);
    }
    let narrow = |wide: u128| u64::try_from(wide).unwrap_or(u64::MAX);
    let sums = [0, 1].map(|which| weights.values().map(|it| it[which]).sum::<u128>().max(1));
    let shares = weights
        .into_iter()
        .map(|(peer, own)| (peer, [0, 1].map(|at| narrow(own[at] * 1000 / sums[at]))));
    Estimate { shares: shares.collect(), used, moved: narrow(moved) }
}

/// The bytes on the peers, by their form. The peers count only the coded blocks, so the data of the volumes divides the rest.
pub(super) fn bytes_by_form(
    metadata: &Metadata,
    ring: &Ring,
    statuses: &Statuses,
) -> BTreeMap<BlockForm, u64> {
    let Metadata { volumes, global, .. } = metadata;
    let coded: u64 = statuses.values().flatten().map(|it| it.redundancy.coded).sum();
    let codings = volumes.iter().filter_map(|it| Some((it.classes.coding()?, metadata.used(it))));
    let (mut pools, mut found) = (bytes_by_pool(metadata, ring, statuses), BTreeMap::new());
    for (coding, data) in divide(coded * u64::from(global.block_size), codings) {
        let pool = pools.entry(Layout::on(coding.class.clone(), ring.replication));
        let pool = pool.or_default();
        let bytes = (data * coding.code.width() as u64 / coding.code.data() as u64).min(*pool);
        *pool -= bytes;
        found.insert(BlockForm::Pieces(coding), bytes);
    }
    for (pool, bytes) in pools {
        let users = volumes.iter().filter_map(|volume| {
            let layout = volume.layouts(ring).find(|it| it.class == pool.class)?;
            Some((
                BlockForm::Copies(volume.layout_on(layout.class, ring)),
                metadata.used(volume) * u64::from(volume.copies(ring)),
            ))
        });
        found.extend(divide(bytes, users.chain([(BlockForm::Copies(pool.clone()), 0)])));
    }
    found
}

/// Divides bytes in proportion to claims, or equally if all are 0.
fn divide<K: Ord>(bytes: u64, claims: impl Iterator<Item = (K, u64)>) -> BTreeMap<K, u64> {
    let mut sums = BTreeMap::new();
    claims.for_each(|(key, claim)| *sums.entry(key).or_insert(1) += u128::from(claim));
    let total: u128 = sums.values().sum();
    let part = |claim: u128| u64::try_from(u128::from(bytes) * claim / total).unwrap_or(bytes);
    sums.into_iter().map(|(key, claim)| (key, part(claim))).collect()
}

/// The bytes on the peers, by the class that they are kept to. The peers do not say that, so those of volumes without a
/// class are taken to be spread evenly.
fn bytes_by_pool(metadata: &Metadata, ring: &Ring, statuses: &Statuses) -> BTreeMap<Layout, u64> {
    let Metadata { peers, volumes, global, .. } = metadata;
    let used = |pool: &Layout| {
        let status = |peer: &Peer| {
            statuses.get(&peer.id).filter(|_| pool.admits(peer.class()))?.as_ref().ok()
        };
        peers.iter().filter_map(status).map(|it| it.used_blocks).sum::<u64>()
            * u64::from(global.block_size)
    };
    let weight = |pool: &Layout| {
        ring.members.iter().filter(|it| it.suits(pool)).map(|it| it.size()).sum::<u64>()
    };
    let anywhere = Layout::anywhere(ring.replication);
    let loose = volumes.iter().filter(|volume| volume.layouts(ring).any(|it| it.class.is_none()));
    let loose: u64 = loose.map(|it| metadata.used(it) * u64::from(it.copies(ring))).sum();
    let kept = |pool: Layout| {
        let bytes = used(&pool)
            .saturating_sub(loose / 1000 * (weight(&pool) * 1000 / weight(&anywhere).max(1)));
        (Layout::on(pool.class, ring.replication), bytes)
    };
    let mut pools: BTreeMap<_, _> =
        metadata.pools().into_iter().filter(|it| it.class.is_some()).map(kept).collect();
    pools.insert(anywhere.clone(), used(&anywhere).saturating_sub(pools.values().sum()));
    pools
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cluster, peer, up, volume};
    use crate::peers::rings::change;

    #[test]
    fn a_disk_that_leaves_moves_blocks_only_within_its_class() {
        let mut metadata = cluster(2, "a:ssd* b:ssd* a:hdd b:hdd b:hdd").store.unwrap().metadata;
        metadata.volumes = vec![volume(1, "db", None)];
        let classes = &mut metadata.volumes[0].classes;
        (classes.class, classes.cold_class) = ("ssd".parse().ok(), "hdd".parse().ok());
        let after = change(&metadata.ring, &[], &[peer(5).id]).unwrap();
        let Estimate { shares, used, moved } = estimate(&metadata, &after, &up(&[1, 2, 3, 4, 5]));
        assert_eq!(
            [1, 2, 3].map(|number| shares[&peer(number).id]),
            [[200; 2], [200; 2], [300; 2]]
        );
        assert_eq!(shares[&peer(4).id][1], 300);
        assert!((130..170).contains(&(moved * 1000 / used)), "{moved} of {used}");
    }
}
