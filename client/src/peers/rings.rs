//! How rings change, and how many copies of blocks they give.

use std::collections::BTreeMap;

use torus_blockstore::PeerId;
use torus_metadata::{
    Command, Domains, FeatureLevel, Peer, Ring, RingKind, RingMember, RingVersion, layouts,
};

use super::probe::Statuses;
use crate::advice::refused;
use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::text::count;
use crate::{Code, Failure};

/// The number of copies that a cluster gets unless somebody chooses another.
pub const USUAL_COPIES: u32 = 3;

/// The ring with the peers `joining` and without those of `leaving`, in one step. `None` if it is like this
/// already. Peers that stay keep their weight.
pub fn change(ring: &Ring, joining: &[Peer], leaving: &[PeerId]) -> Option<Ring> {
    let mut members = ring.members.clone();
    members.retain(|member| !leaving.contains(&member.peer));
    let new = missing(ring, joining).into_iter();
    members.extend(new.map(|peer| RingMember {
        class: peer.class().cloned(),
        ..RingMember::new(peer.id, peer.size_blocks, peer.failure_domain())
    }));
    next(ring, Ring { kind: RingKind::Ketama, members, ..ring.clone() })
}

/// The ring with the peers of a host that joins. If the ring has a copy on each of its hosts, and fewer than three, the new
/// host gets one too. Any other number was chosen by somebody, and stays.
pub fn with_host(ring: &Ring, joining: &[Peer]) -> Option<Ring> {
    let hosts = |ring: &Ring| Domains::of(ring).all_hosts();
    let after = change(ring, joining, &[])?;
    let gains_copy = ring.replication < USUAL_COPIES
        && ring.replication as usize == hosts(ring)
        && hosts(&after) > hosts(ring);
    Some(Ring { replication: ring.replication + u32::from(gains_copy), ..after })
}

/// The ring with this number of copies; `None` if it has them already.
pub fn with_replication(ring: &Ring, replication: u32) -> Option<Ring> {
    next(ring, Ring { replication, ..ring.clone() })
}

/// Refuses more copies than a class can carry whose volumes follow the ring's number, and one copy on a home without disks.
pub fn check_classes(metadata: &Metadata, replication: u32) -> Result<(), Failure> {
    let after = Ring { replication, ..metadata.ring.clone() };
    let (known, wanted) = (metadata.layouts(), layouts(&after, &metadata.volumes));
    let mut new = wanted
        .difference(&known)
        .filter(|it| it.only_host().is_some() || replication > metadata.ring.replication);
    new.try_for_each(|layout| after.check_class(layout)).map_err(|refusal| refused(&refusal))
}

/// The ring with these weights; `None` if it has them already.
pub fn with_weights(ring: &Ring, weights: &BTreeMap<PeerId, u64>) -> Option<Ring> {
    let mut new = ring.clone();
    for member in &mut new.members {
        member.resize(weights.get(&member.peer).copied().unwrap_or(member.size()));
    }
    next(ring, new)
}

/// Corrects the weights and the split of the ring, unless that would compete with a rebuild. Returns the new ring.
pub async fn balance(
    cluster: &Cluster,
    metadata: &Metadata,
    statuses: &Statuses,
    is_dry_run: bool,
) -> Result<Ring, Failure> {
    cluster.require(FeatureLevel::ROOM).await?;
    let is_up = |it: &RingMember| !it.is_away && matches!(statuses.get(&it.peer), Some(Ok(_)));
    if !metadata.ring.members.iter().all(is_up) {
        return Err(Failure::new(
            Code::Unavailable,
            "the disks are not balanced while one is down",
        )
        .with_hint("see 'torusctl status'"));
    }
    let mut after = cluster.weigh(&metadata.ring).await?;
    if !is_dry_run && after != metadata.ring {
        after.version.0 += 1;
        cluster.execute(Command::SetRing(after.clone())).await?;
    }
    Ok(after)
}

fn next(ring: &Ring, new: Ring) -> Option<Ring> {
    let is_same = (ring.replication, &ring.members) == (new.replication, &new.members);
    (!is_same).then(|| Ring { version: RingVersion(ring.version.0 + 1), ..new })
}

/// Those of the peers that are not in the ring.
pub fn missing(ring: &Ring, peers: &[Peer]) -> Vec<Peer> {
    let is_missing = |peer: &&Peer| ring.members.iter().all(|member| member.peer != peer.id);
    peers.iter().filter(is_missing).cloned().collect()
}

/// How many copies of each block there are.
pub fn copies(ring: &Ring) -> u64 {
    (ring.members.len() as u64).min(ring.replication.into()).max(1)
}

/// What to do if the ring has too few members to write with its number of copies.
pub fn too_small(ring: &Ring) -> Option<String> {
    let (members, copies) = (ring.members.len(), ring.replication);
    let needed = Domains::of(ring).needed(copies as usize).copies;
    (members < needed).then(|| format!(
        "volumes need {needed} disks for {copies} copies, and only {} can store blocks: add a disk, or run \
         'torusctl cluster set copies {members}'",
        count(members, "disk")
    ))
}

/// A sentence about the ring.
pub fn summary(ring: &Ring) -> String {
    let peers = count(ring.members.len(), "disk");
    format!("Blocks are stored on {peers}, {} of each.", count(copies(ring), "copy"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{peer, ring};

    #[test]
    fn one_peer_takes_the_place_of_another_in_one_step() {
        let [one, two, three] = [1, 2, 3].map(peer);
        let before = ring(&[1, 2]);
        let found = change(&before, std::slice::from_ref(&three), &[one.id]).unwrap();
        assert_eq!(
            (found.version.0, found.present()),
            (before.version.0 + 1, vec![two.id, three.id])
        );
        assert_eq!(change(&found, &[three], &[one.id]), None, "it is done");
    }

    #[test]
    fn the_first_peers_make_a_ketama_ring() {
        let empty = Ring { kind: RingKind::Empty, members: vec![], ..ring(&[1]) };
        let found = change(&empty, &[peer(1)], &[]).unwrap();
        assert_eq!((found.kind, found.present()), (RingKind::Ketama, vec![peer(1).id]));
        assert_eq!(change(&empty, &[], &[peer(1).id]), None);
    }

    #[test]
    fn a_cluster_gets_its_copies_as_hosts_join() {
        // Each digit is the host of the next disk.
        let copies = |first, hosts: &str| {
            let mut ring = Ring { replication: first, members: vec![], ..ring(&[1]) };
            let join = |(number, host)| {
                let disk = [Peer { address: format!("host{host}:{number}"), ..peer(number) }];
                ring = with_host(&ring, &disk).unwrap();
                assert_eq!(with_host(&ring, &disk), None, "a repetition changes nothing");
                ring.replication.to_string()
            };
            (1..).zip(hosts.chars()).map(join).collect::<String>()
        };
        assert_eq!(copies(1, "112234"), "112233");
        assert_eq!(copies(4, "12345"), "44444");
        let two_of_three = Ring { replication: 2, members: vec![], ..ring(&[1]) };
        let [a, b, c, d] =
            [1, 2, 3, 4].map(|it| Peer { address: format!("host{it}:1"), ..peer(it) });
        let two_of_three = change(&two_of_three, &[a, b, c], &[]).unwrap();
        assert_eq!(with_host(&two_of_three, &[d]).unwrap().replication, 2);
    }

    #[test]
    fn the_same_replication_is_no_change() {
        let ring = ring(&[1]);
        assert_eq!(with_replication(&ring, 2), None);
        assert_eq!(with_replication(&ring, 3).map(|ring| ring.replication), Some(3));
    }

    #[test]
    fn peers_that_stay_keep_their_weight() {
        let larger = Peer { size_blocks: 81920, ..peer(1) };
        let found = change(&ring(&[1]), &[larger, peer(2)], &[]).unwrap();
        assert!(found.members.iter().all(|member| member.weight == 40960));
    }
}
