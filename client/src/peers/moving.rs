//! Moves the blocks of peers to others: checks whether that is possible, and waits until it is done.
//!
//! The peers move the blocks by themselves after the ring has changed.

use std::time::Duration;

use tokio::time::sleep;
use torus_blockstore::{DiskClass, Layout, PeerId};
use torus_distributor::{REBALANCE_WORKER, Usage};
use torus_health::{Cause, Shortage, judge};
use torus_metadata::{Domains, Peer, Queries, Refusal, Ring, RingMember, RingVersion, Volume};

use crate::cluster::{Cluster, now};
use crate::metadata::names;
use crate::metadata::{Daemon, Metadata};
use crate::observer::Observer;
use crate::peers::probe::{Statuses, statuses};
use crate::peers::rings::change;
use crate::peers::space::{shortage, usable_in};
use crate::size::Bytes;
use crate::status::problems::workers::await_worker;
use crate::text::{count, of_class, some_names};
use crate::volumes::opening::recover_left;
use crate::{Code, Failure};

/// How long a peer may be silent while its blocks move.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time without any progress after which the user is told where to look.
const STUCK: Duration = Duration::from_secs(60);
/// Within this time the writers of volumes use a new ring. Those of older versions do not while they are idle.
const WRITERS: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

/// The identities of these daemons as peers.
pub fn ids(daemons: &[Daemon]) -> Vec<PeerId> {
    daemons.iter().filter_map(Daemon::peer).collect()
}

/// How many peers store blocks after this change.
pub(super) fn remaining(metadata: &Metadata, leaving: &[Daemon], joining: &[Peer]) -> usize {
    let changed = change(&metadata.ring, joining, &ids(leaving));
    changed.as_ref().unwrap_or(&metadata.ring).members.len()
}

/// Refuses changes that would cost copies of blocks, or could not be completed.
pub fn check(
    metadata: &Metadata,
    leaving: &[Daemon],
    joining: &[Peer],
    statuses: &Statuses,
) -> Result<(), Failure> {
    let silent = |daemon: &&Daemon| {
        daemon.peer().is_some_and(|id| matches!(statuses.get(&id), Some(Err(_))))
    };
    if let Some(daemon) = leaving.iter().find(silent) {
        return Err(Failure::new(
            Code::Unavailable,
            format!("peer {daemon} does not answer, so its blocks cannot be moved"),
        )
        .with_hint(match joining.is_empty() {
            true => format!(
                "start it, or if it is gone for good, run 'torusctl peer remove {} --force'",
                daemon.handle()
            ),
            false => {
                "start it, or if it is gone for good, run 'torusctl peer replace' with --force"
                    .to_owned()
            }
        }));
    }
    let Some(after) = change(&metadata.ring, joining, &ids(leaving)) else { return Ok(()) };
    check_homes(metadata, &after, statuses)?;
    check_places(metadata, &after, &ids(leaving))?;
    for pool in metadata.pools() {
        check_room(metadata, &after, &pool, statuses)?;
    }
    check_hosts(metadata, &after, statuses)
}

/// Refuses a ring in which single copies do not fit their home. Only the operator knows which volumes must stay apart.
pub(super) fn check_homes(
    metadata: &Metadata,
    after: &Ring,
    statuses: &Statuses,
) -> Result<(), Failure> {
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
fn check_places(metadata: &Metadata, after: &Ring, leaving: &[PeerId]) -> Result<(), Failure> {
    let (new, mut situation, before) =
        (Metadata::new_volume(), metadata.situation(), &metadata.ring);
    situation.ring = after.clone();
    // What this ring lacks is certain, however old the metadata is.
    situation.is_stale = false;
    let (peers, hosts) = (before.members.len(), Domains::of(before).hosts(&before.present()));
    let leaving: Vec<_> = before.members.iter().filter(|it| leaving.contains(&it.peer)).collect();
    // Peers keep their blocks if their class is too small, so they would never be empty.
    let loses = |class: Option<&DiskClass>| {
        leaving.iter().any(|it| class.is_none() || it.class.as_ref() == class)
    };
    let fewer = "or lower the number of copies with 'torusctl ring set-replication'";
    let verdicts = judge(&situation, metadata.volumes.iter().chain([&new]));
    for cause in verdicts.iter().flat_map(|verdict| &verdict.causes) {
        let Cause::Shortage(shortage) = cause else { continue };
        let (why, hint) = match shortage {
            &Shortage::Peers { copies, found } if found < peers => (
                format!(
                    "blocks have {} copies, and {} would be left",
                    copies.min(peers),
                    count(found, "peer")
                ),
                format!("add a peer first, {fewer}"),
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
    let room = after.members.iter().filter_map(usage);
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
        format!("{moving} must move, and the other peers{class} have room for {room}"),
    )
    .with_hint("add a peer first"))
}

/// Refuses a ring whose hosts are too small for the copies.
fn check_hosts(metadata: &Metadata, after: &Ring, statuses: &Statuses) -> Result<(), Failure> {
    let shrinks =
        |pool| usable_in(metadata, after, pool) < usable_in(metadata, &metadata.ring, pool);
    let pools = metadata.pools();
    let is_smaller = pools.iter().any(shrinks);
    let shortage = shortage(metadata, &metadata.ring, after, statuses).filter(|_| is_smaller);
    shortage
        .map_or(Ok(()), |shortage| Err(Failure::new(Code::NoSpace, format!("{shortage} first"))))
}

/// Waits until the peers have no blocks any more, according to the ring of this version.
pub(super) async fn wait_until_empty(
    cluster: &Cluster,
    metadata: &Metadata,
    leaving: &[Daemon],
    ring: RingVersion,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let emptied = follow_move(cluster, metadata, leaving, ring, observer);
    await_worker(REBALANCE_WORKER, cluster, observer, emptied).await
}

async fn follow_move(
    cluster: &Cluster,
    metadata: &Metadata,
    leaving: &[Daemon],
    ring: RingVersion,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let mut metadata = metadata.clone();
    metadata.peers.retain(|peer| ids(leaving).contains(&peer.id));
    if metadata.peers.is_empty() {
        return Ok(());
    }
    let stop = observer.stop()?;
    observer.step(format!("moving blocks of peer {}", names(leaving.to_vec())));
    let (mut total, mut last, mut answered, mut moved) = (0, u64::MAX, now(), now());
    loop {
        let members = cluster.ring().await?.members;
        if members.iter().any(|it| metadata.peers.iter().any(|peer| peer.id == it.peer)) {
            return Err(added_again());
        }
        let is_settled = settle_volumes(cluster, ring).await?;
        if let Some(left) = blocks_left(&statuses(&metadata).await, ring) {
            answered = now();
            if left != last {
                (last, moved) = (left, now());
            }
            if left == 0 && (is_settled || moved.elapsed() > WRITERS) {
                return Ok(());
            }
            let bytes = left.saturating_mul(metadata.global.block_size.into());
            total = bytes.max(total);
            observer.advance(total - bytes, total);
        } else if answered.elapsed() > SILENCE_TIMEOUT {
            return Err(Failure::new(
                Code::Unavailable,
                format!("peer {} stopped answering", names(leaving.to_vec())),
            )
            .with_hint("start it and repeat the command"));
        }
        if moved.elapsed() > STUCK {
            moved = now();
            observer.warn("no block has moved for a minute; 'torusctl status' shows what is wrong");
        }
        if stop.run_until_cancelled(sleep(PAUSE)).await.is_none() {
            return Err(Failure::new(
                Code::Interrupted,
                "interrupted; the blocks keep moving, and the same command waits for them \
             again",
            ));
        }
    }
}

pub(super) fn added_again() -> Failure {
    Failure::new(Code::Conflict, "a peer was added again while its blocks were moved to others")
}

/// Blocks that the peers still have; `None` while one of them does not answer.
fn blocks_left(statuses: &Statuses, ring: RingVersion) -> Option<u64> {
    let mut left = 0;
    for status in statuses.values() {
        let status = status.as_ref().ok()?;
        // A peer that does not know the new ring yet may still take blocks.
        left += status.used_blocks.max(u64::from(status.ring < ring.0));
    }
    Some(left)
}

/// Returns whether all volumes are written according to this ring. Recovers those whose last user died:
/// until then, the end of their log stays where it is.
pub(super) async fn settle_volumes(cluster: &Cluster, ring: RingVersion) -> Result<bool, Failure> {
    let mut volumes: Vec<_> =
        cluster.query(Queries::volumes).await?.volumes.into_values().collect();
    volumes.retain(|volume| volume.windows.iter().any(|window| window.ring < ring));
    if let Some(deleted) = volumes.iter().find(|volume| volume.trashed.is_some()) {
        return Err(Failure::new(
            Code::WrongState,
            format!(
                "the deleted volume {0} was not closed properly, so its blocks cannot move: run 'torusctl volume \
             undelete {0}', or destroy it with 'torusctl volume purge {0}', then repeat this command",
                deleted.name
            ),
        ));
    }
    let is_settled = volumes.is_empty();
    volumes.retain(|volume| volume.lock.is_none());
    if volumes.is_empty() {
        return Ok(is_settled);
    }
    recover_left(cluster, &volumes).await?;
    Ok(false)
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
                "blocks have 2 copies, and 1 peer would be left; add a peer first, or lower the number of copies with 'torusctl ring set-replication'"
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
        expect!["blocks have copies on 3 hosts, and 2 hosts would be left; add a host first, or lower the number of copies with 'torusctl ring set-replication'"]
            .assert_eq(&check("a* a b* b c*", "c"));
        expect!["volumes store 19.5 GiB, and the hosts would have room for 19.0 GiB: add a disk to the smallest host first"]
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
                "peer 3 (127.0.0.1:40003) does not answer, so its blocks cannot be moved; start it, or if it is gone for good, run 'torusctl peer remove 3 --force'"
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
        expect!["5.0 GiB must move, and the other peers have room for 0 B; add a peer first"]
            .assert_eq(&failure.line());
    }

    #[test]
    fn a_peer_that_uses_an_older_ring_is_not_empty() {
        let mut statuses = up(&[3]);
        let status = statuses.get_mut(&peer(3).id).unwrap().as_mut().unwrap();
        (status.used_blocks, status.ring) = (0, 4);
        assert_eq!(blocks_left(&statuses, RingVersion(5)), Some(1));
        assert_eq!(blocks_left(&statuses, RingVersion(4)), Some(0));
    }
}
