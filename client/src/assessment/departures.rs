//! Objections to a ring that would cost copies of blocks, or that the peers could never fill. Pure.

use std::collections::BTreeSet;

use torus_blockstore::{DiskClass, Layout, PeerId};
use torus_distributor::Usage;
use torus_health::{Cause, Shortage, judge};
use torus_metadata::{Domains, Effect, Force, Objection, Peer, Refusal, Ring, RingMember, Volume};

use super::evidence::Evidence;
use super::{objection, unsafe_change};
use crate::metadata::{Daemon, Metadata, ids};
use crate::peers::probe::Statuses;
use crate::peers::rings::{change, check_classes};
use crate::peers::space::{MORE_ROOM, free, lack_of_room, usable_in};
use crate::size::Bytes;
use crate::text::{count, of_class, some_names};
use crate::{Code, Failure};

pub(super) fn objections(evidence: &Evidence, effect: &Effect) -> Vec<Objection> {
    let Evidence { store, statuses, .. } = evidence;
    let metadata = &store.metadata;
    let after = effect.ring.as_ref().unwrap_or(&metadata.ring);
    let leaving = leaving(metadata, effect);
    let force = Some(Force::LoseCopies);
    // The disk of one that is down may have to leave before its successor can start.
    let are_all_down = ids(&leaving).into_iter().all(|peer| is_down(statuses, peer));
    let checks = [
        (check_last(metadata, after, effect), None),
        (check_answering(metadata, &leaving, after, statuses), force),
        // Even with force, a running peer is emptied first. It never would be of a copy that has no other place.
        (check_homes(metadata, after, statuses), None),
        (check_copies(metadata, after, statuses), force),
        (check_hosts(metadata, after, statuses), force.filter(|_| are_all_down)),
        (check_replication(metadata, after, statuses), None),
        (effect.volumes.iter().try_for_each(|it| check_own_copies(metadata, it, statuses)), None),
    ];
    let failures = checks.into_iter().filter_map(|(check, force)| Some((check.err()?, force)));
    failures.map(|(failure, force)| objection(&failure, force)).collect()
}

/// The peers whose copies are given up: they are down and leave the ring, or they are forgotten before they are empty. A
/// running peer that leaves the ring is emptied first.
pub(super) fn given_up(evidence: &Evidence, effect: &Effect) -> BTreeSet<PeerId> {
    let is_given_up = |peer: &PeerId| match evidence.statuses.get(peer) {
        None => false,
        Some(Err(_)) => true,
        Some(Ok(status)) => status.used_blocks > 0 && effect.ring.is_none(),
    };
    ids(&leaving(&evidence.store.metadata, effect)).into_iter().filter(is_given_up).collect()
}

/// Fails if a removal without force would cost copies of blocks, or could not be completed.
pub fn check(
    metadata: &Metadata,
    leaving: &[Daemon],
    joining: &[Peer],
    statuses: &Statuses,
) -> Result<(), Failure> {
    let after = change(&metadata.ring, joining, &ids(leaving));
    let after = after.as_ref().unwrap_or(&metadata.ring);
    check_answering(metadata, leaving, after, statuses)?;
    check_homes(metadata, after, statuses)?;
    check_copies(metadata, after, statuses)?;
    check_hosts(metadata, after, statuses)
}

/// The daemons that leave the ring, or are forgotten.
fn leaving(metadata: &Metadata, effect: &Effect) -> Vec<Daemon> {
    let leaves = |peer| {
        effect.forgotten.contains(&peer)
            || effect
                .ring
                .as_ref()
                .is_some_and(|ring| metadata.is_in_ring(peer) && !has(ring, peer))
    };
    metadata.daemons().into_iter().filter(|daemon| daemon.peer().is_some_and(leaves)).collect()
}

fn has(ring: &Ring, peer: PeerId) -> bool {
    ring.members.iter().any(|member| member.peer == peer)
}

fn keeps_all(metadata: &Metadata, after: &Ring) -> bool {
    metadata.ring.members.iter().all(|member| has(after, member.peer))
}

fn check_last(metadata: &Metadata, after: &Ring, effect: &Effect) -> Result<(), Failure> {
    let is_emptied = after.members.is_empty() && !metadata.ring.members.is_empty();
    let leave_all = !effect.leaving.is_empty()
        && effect.successor.is_none()
        && metadata.group.members.iter().all(|member| effect.leaving.contains(&member.node));
    if is_emptied || leave_all {
        return Err(Failure::new(Code::Unsafe, "no disk would be left to store blocks")
            .with_hint("add another one first"));
    }
    Ok(())
}

fn check_answering(
    metadata: &Metadata,
    leaving: &[Daemon],
    after: &Ring,
    statuses: &Statuses,
) -> Result<(), Failure> {
    let Some(daemon) = leaving.iter().find(|it| it.peer().is_some_and(|id| is_down(statuses, id)))
    else {
        return Ok(());
    };
    let command = match after.members.iter().all(|member| metadata.is_in_ring(member.peer)) {
        true => format!("'torusctl peer remove {} --force'", metadata.name_in_commands(daemon)),
        false => "'torusctl peer replace' with --force".to_owned(),
    };
    let reason = format!("disk {daemon} does not answer, so its blocks cannot be moved");
    Err(Failure::new(Code::Unavailable, reason)
        .with_hint(format!("start it, or if it is gone for good, run {command}")))
}

fn is_down(statuses: &Statuses, peer: PeerId) -> bool {
    matches!(statuses.get(&peer), Some(Err(_)))
}

/// Refuses a ring that lacks the places or the room for the copies of those that leave.
fn check_copies(metadata: &Metadata, after: &Ring, statuses: &Statuses) -> Result<(), Failure> {
    if keeps_all(metadata, after) {
        return Ok(());
    }
    check_places(metadata, &metadata.ring, after)?;
    metadata.pools().iter().try_for_each(|pool| check_room(metadata, after, pool, statuses))
}

/// Objects to a ring that has places for all copies only on peers that are down. Those that leave would never be empty.
pub(super) fn endless_drain(evidence: &Evidence, effect: &Effect) -> Option<Objection> {
    let metadata = &evidence.store.metadata;
    let leaving = leaving(metadata, effect);
    let [before, after] = [&metadata.ring, effect.ring.as_ref()?].map(|ring| {
        let mut ring = ring.clone();
        ring.members.retain(|member| !is_down(&evidence.statuses, member.peer));
        ring
    });
    let remedy = evidence.remedy(|daemon| leaving.contains(daemon))?;
    let failure = check_places(metadata, &before, &after).err()?;
    let reason = format!("without the disks that are down, {}", failure.message());
    Some(unsafe_change(reason, remedy, Some(Force::LoseCopies), Vec::new()))
}

/// Refuses a number of copies that the classes and homes cannot carry, or that would fill the cluster.
fn check_replication(
    metadata: &Metadata,
    after: &Ring,
    statuses: &Statuses,
) -> Result<(), Failure> {
    let before = &metadata.ring;
    check_classes(metadata, after.replication)?;
    let lack = || lack_of_room(metadata, before, after, statuses);
    match (after.replication > before.replication).then(lack).flatten() {
        Some(lack) => Err(too_small(lack)),
        None => Ok(()),
    }
}

/// Refuses more copies of a volume if they would fill the peers. The size of compressed or cold data is not known, so such
/// volumes only get a warning.
fn check_own_copies(metadata: &Metadata, new: &Volume, statuses: &Statuses) -> Result<(), Failure> {
    let Metadata { ring, volumes, .. } = metadata;
    let Ok(at) = volumes.binary_search_by_key(&new.id, |it| it.id) else { return Ok(()) };
    let (old, layout) = (&volumes[at], new.layout(ring));
    let places = ring.present_in(&layout).len() as u64;
    let [had, gets] = [old, new].map(|it| u64::from(it.copies(ring)).min(places));
    let has_cold_data = old.classes.cold().is_some() || old.classes.coding().is_some();
    if gets <= had || old.compresses() || has_cold_data || old.classes != new.classes {
        return Ok(());
    }
    let (needed, room) = (metadata.used(old) * (gets - had), free(metadata, statuses, &layout));
    if needed <= room.saturating_mul(gets) {
        return Ok(());
    }
    let (name, needed) = (&new.name, Bytes(needed));
    Err(too_small(format!(
        "the new copies of volume {name} need {needed}, and would fill the disks"
    )))
}

fn too_small(lack_of_room: String) -> Failure {
    Failure::new(Code::NoSpace, lack_of_room).with_hint(format!("{MORE_ROOM} first"))
}

/// Refuses a ring in which single copies do not fit their home. Only the operator knows which volumes must stay apart.
fn check_homes(metadata: &Metadata, after: &Ring, statuses: &Statuses) -> Result<(), Failure> {
    let Metadata { ring, volumes, .. } = metadata;
    for layout in metadata.layouts() {
        let Some(host) = layout.only_host() else { continue };
        let bound = || volumes.iter().filter(|it| it.layouts(ring).any(|it| it == layout));
        let Some((moving, room)) = moving_and_room(metadata, after, &layout, statuses) else {
            continue;
        };
        // Other volumes can go to other hosts. The metadata does not know the size of snapshots.
        let size =
            |it: &Volume| if it.snapshots.is_empty() { metadata.used(it) / 3 * 4 } else { moving };
        let moving = bound().map(size).fold(0, u64::saturating_add).min(moving);
        if moving > room || after.check_class(&layout).is_err() {
            let names = some_names(bound().map(|it| &*it.name));
            let why = format!("host {host} would have no room for the only copy of {names}");
            return Err(Failure::new(Code::Unsafe, why).with_hint(
                "choose another home first, with 'torusctl volume set VOLUME --home HOST'",
            ));
        }
    }
    Ok(())
}

/// Refuses a ring that lacks places for the copies or pieces of a volume because these peers leave.
fn check_places(metadata: &Metadata, before: &Ring, after: &Ring) -> Result<(), Failure> {
    let new = Metadata::new_volume();
    let mut situation = metadata.situation();
    situation.ring = after.clone();
    // What this ring lacks is certain, however old the metadata is.
    situation.is_stale = false;
    let (peers, hosts) = (before.members.len(), Domains::of(before).hosts(&before.present()));
    let leaving: Vec<_> = before.members.iter().filter(|it| !has(after, it.peer)).collect();
    // Peers keep their blocks if their class is too small, so they would never be empty.
    let loses = |class: Option<&DiskClass>| {
        leaving.iter().any(|it| class.is_none() || it.class.as_ref() == class)
    };
    let fewer = "or lower the number of copies with 'torusctl cluster set copies'";
    let verdicts = judge(&situation, metadata.volumes.iter().chain([&new]));
    for cause in verdicts.iter().flat_map(|verdict| &verdict.causes) {
        let Cause::Shortage(shortage) = cause else { continue };
        let (why, hint) = match shortage {
            &Shortage::Peers { copies, found } if found < peers => (
                format!(
                    "blocks have {} copies, and {} would be left",
                    copies.min(peers),
                    count(found, "disk")
                ),
                format!("add a disk first, {fewer}"),
            ),
            &Shortage::Hosts { copies, found } if found < hosts => (
                format!(
                    "blocks have copies on {} hosts, and {} would be left",
                    copies.min(hosts),
                    count(found, "host")
                ),
                format!("add a host first, {fewer}"),
            ),
            Shortage::Class(refusal @ Refusal::ClassTooSmall { class, .. })
                if loses(Some(class)) =>
            {
                (
                    format!("afterwards {refusal}"),
                    "add a disk of that class first, or give its volumes another with 'torusctl \
                 volume set'"
                        .to_owned(),
                )
            }
            Shortage::Code(refusal @ Refusal::CodeTooWide { class, .. })
                if loses(class.as_ref()) =>
            {
                (
                    format!("afterwards {refusal}"),
                    "add a disk first, or change the code with 'torusctl volume set VOLUME --cold-code CODE'"
                        .to_owned(),
                )
            }
            _ => continue,
        };
        return Err(Failure::new(Code::Unsafe, why).with_hint(hint));
    }
    Ok(())
}

/// The bytes on the members in `pool` that leave, and the room of those that stay. `None` if none leaves that answers.
fn moving_and_room(
    metadata: &Metadata,
    after: &Ring,
    pool: &Layout,
    statuses: &Statuses,
) -> Option<(u64, u64)> {
    let block_size = metadata.global.block_size;
    let usage = |member: &RingMember| {
        let status = statuses.get(&member.peer).filter(|_| member.suits(pool))?;
        Some(Usage::of(status.as_ref().ok()?, block_size))
    };
    let leaves = |member: &&RingMember| after.members.iter().all(|it| it.peer != member.peer);
    let moving = metadata.ring.members.iter().filter(leaves).filter_map(usage);
    let moving = moving
        .map(|it| it.used_blocks)
        .reduce(u64::saturating_add)?
        .saturating_mul(block_size.into());
    let shunned = after.shunned(pool);
    let room = after.members.iter().filter(|it| !shunned.contains(&it.peer)).filter_map(usage);
    let room = room.fold(0_u64, |sum, usage| sum.saturating_add(usage.room()));
    Some((moving, room))
}

/// Refuses a ring whose members in `pool` have no room for the blocks of those that leave.
fn check_room(
    metadata: &Metadata,
    after: &Ring,
    pool: &Layout,
    statuses: &Statuses,
) -> Result<(), Failure> {
    let (moving, room) = moving_and_room(metadata, after, pool, statuses).unwrap_or_default();
    if moving <= room {
        return Ok(());
    }
    let (moving, class, room) = (Bytes(moving), of_class(" of the class ", pool), Bytes(room));
    Err(Failure::new(
        Code::NoSpace,
        format!("{moving} must move, and the other disks{class} have room for {room}"),
    )
    .with_hint("add a disk first"))
}

/// Refuses a ring whose hosts are too small for the copies.
fn check_hosts(metadata: &Metadata, after: &Ring, statuses: &Statuses) -> Result<(), Failure> {
    let shrinks =
        |pool| usable_in(metadata, after, pool) < usable_in(metadata, &metadata.ring, pool);
    let pools = metadata.pools();
    let is_smaller = !keeps_all(metadata, after) && pools.iter().any(shrinks);
    let shortage = lack_of_room(metadata, &metadata.ring, after, statuses).filter(|_| is_smaller);
    shortage.map_or(Ok(()), |shortage| Err(too_small(shortage)))
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use torus_distributor::PeerError;

    use super::*;
    use crate::fixtures::{metadata, peer, up};

    #[track_caller]
    fn check_of(members: &[u16], names: &[&str], answer: &[u16], expected: Expect) {
        let metadata = metadata(members);
        let names: Vec<_> = names.iter().map(|name| name.parse().unwrap()).collect();
        let leaving = metadata.find_all(&names).unwrap();
        let mut statuses = up(answer);
        for peer in &metadata.peers {
            statuses.entry(peer.id).or_insert(Err(PeerError::NoReply));
        }
        let found = check(&metadata, &leaving, &[], &statuses);
        expected.assert_eq(&found.map_or_else(|failure| failure.line(), |()| "may go".to_owned()));
    }

    #[test]
    fn peers_may_leave_while_enough_are_left_for_all_copies() {
        check_of(&[1, 2, 3], &["3"], &[1, 2, 3], expect!["may go"]);
        check_of(
            &[1, 2, 3],
            &["2", "3"],
            &[1, 2, 3],
            expect![
                "blocks have 2 copies, and 1 disk would be left; add a disk first, or lower the number of copies with 'torusctl cluster set copies'"
            ],
        );
    }

    #[test]
    fn hosts_must_be_left_for_all_copies_with_room_for_them() {
        let check = |peers: &str, name: &str| {
            let metadata = crate::fixtures::cluster(3, peers).store.unwrap().metadata;
            let mut statuses = up(&[1, 2, 3, 4, 5]);
            statuses.values_mut().flatten().for_each(|status| status.used_blocks = 24_000);
            let leaving = metadata.find_all(&[name.parse().unwrap()]).unwrap();
            check(&metadata, &leaving, &[], &statuses).unwrap_err().line()
        };
        expect!["blocks have copies on 3 hosts, and 2 hosts would be left; add a host first, or lower the number of copies with 'torusctl cluster set copies'"]
            .assert_eq(&check("a* a b* b c*", "c"));
        expect!["volumes store 19.5 GiB, and the hosts would have room for 19.0 GiB; add a disk to the smallest host first"]
            .assert_eq(&check("a* a b* b c* c", "5"));
    }

    #[test]
    fn a_repeated_drain_costs_no_further_copy() {
        check_of(&[1, 2], &["3"], &[1, 2, 3], expect!["may go"]);
    }

    #[test]
    fn peers_that_are_down_cannot_be_drained() {
        check_of(
            &[1, 2, 3],
            &["3"],
            &[1, 2],
            expect![
                "disk 3 (127.0.0.1:40003) does not answer, so its blocks cannot be moved; start it, or if it is gone for good, run 'torusctl peer remove 127.0.0.1:40003 --force'"
            ],
        );
    }

    #[test]
    fn the_others_must_have_room() {
        let mut statuses = up(&[1, 2, 3]);
        for number in [1, 2] {
            let status = statuses.get_mut(&peer(number).id).unwrap().as_mut().unwrap();
            status.used_blocks = status.capacity_blocks;
        }
        let metadata = metadata(&[1, 2, 3]);
        let leaving = metadata.find_all(&["3".parse().unwrap()]).unwrap();
        let failure = check(&metadata, &leaving, &[], &statuses).unwrap_err();
        expect!["5.0 GiB must move, and the other disks have room for 0 B; add a disk first"]
            .assert_eq(&failure.line());
    }
}
