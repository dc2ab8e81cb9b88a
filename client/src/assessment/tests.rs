//! The objections to changes of small clusters. [`cluster`] explains their notation.

use expect_test::{Expect, expect};
use torus_distributor::PeerError;
use torus_metadata::{HealthReports, LinkState, NodeId, Path};

use super::*;
use crate::fixtures::{cluster, peer, up, volume};
use crate::metadata::Daemon;
use crate::status::hosts::Hosts;
use crate::status::overview::Overview;
use crate::status::state::State;

/// A cluster with the volume `db`, in which the `announced` hosts are in maintenance.
fn evidence(copies: u32, peers: &str, announced: &[&str]) -> Evidence {
    let Overview { group, store: Some(store), .. } = cluster(copies, peers) else { panic!() };
    let mut metadata = store.metadata;
    metadata.volumes.push(volume(1, "db", None));
    metadata.maintenance = announced.iter().map(|host| ((*host).to_owned(), u64::MAX)).collect();
    let words = (1..).zip(peers.split(' ')).filter(|(_, word)| !word.contains('0'));
    let statuses = words.flat_map(|(number, word)| match word.contains('!') {
        true => [(peer(number).id, Err(PeerError::NoReply))].into(),
        false => up(&[number]),
    });
    Evidence::new(group, metadata, statuses.collect(), HealthReports::default())
}

fn daemons(evidence: &Evidence, name: &str) -> Vec<Daemon> {
    evidence.store.metadata.find_all(&[name.parse().unwrap()]).unwrap()
}

#[track_caller]
fn check(evidence: &Evidence, effect: &Effect, expected: Expect) {
    let line = |objection: Objection| match objection.overruled_by {
        None => format!("never: {objection}\n"),
        Some(force) => format!("{force:?}: {objection}\n"),
    };
    expected.assert_eq(&of_structure(evidence, effect).into_iter().map(line).collect::<String>());
}

#[track_caller]
fn check_departure(evidence: &Evidence, number: u16, expected: Expect) {
    let mut ring = evidence.store.metadata.ring.clone();
    ring.members.retain(|member| member.peer != peer(number).id);
    check(evidence, &Effect { ring: Some(ring), ..Effect::default() }, expected);
}

#[test]
fn peers_that_are_down_are_no_places_for_the_copies_of_one_that_leaves() {
    check_departure(&evidence(3, "a* b* c* d e", &[]), 1, expect![""]);
    check_departure(
        &evidence(3, "a* b* c* d! e!", &[]),
        1,
        expect![[r#"
            LoseCopies: without the disks that are down, blocks have 3 copies, and 2 disks would be left; first start disk 4 (d:40004), 5 (e:40005)
        "#]],
    );
    check_departure(
        &evidence(3, "a* b* c! d! e*0", &[]),
        1,
        expect![[r#"
            never: this would stop volume db: writes need 2 hosts, and 1 would be up; first start disk 3 (c:40003), 4 (d:40004)
            LoseCopies: without the disks that are down, blocks have 2 copies, and 1 disk would be left; first start disk 3 (c:40003), 4 (d:40004)
        "#]],
    );
}

#[test]
fn force_gives_up_a_peer_that_is_down_but_not_the_wrong_one() {
    let evidence = evidence(3, "a* b* c*!", &[]);
    check_departure(
        &evidence,
        3,
        expect![[r#"
            LoseCopies: disk 3 (c:40003) does not answer, so its blocks cannot be moved; start it, or if it is gone for good, run 'torusctl peer remove c:40003 --force'
            LoseCopies: blocks have 3 copies, and 2 disks would be left; add a disk first, or lower the number of copies with 'torusctl cluster set copies'
        "#]],
    );
    check_departure(
        &evidence,
        2,
        expect![[r#"
            LoseCopies: blocks have 3 copies, and 2 disks would be left; add a disk first, or lower the number of copies with 'torusctl cluster set copies'
            never: this would stop volume db: writes need 2 hosts, and 1 would be up; first start disk 3 (c:40003)
            LoseCopies: without the disks that are down, blocks have 2 copies, and 1 disk would be left; first start disk 3 (c:40003)
        "#]],
    );
}

#[test]
fn announced_hosts_count_as_down() {
    check_departure(
        &evidence(3, "a* b* c* d", &["c", "d"]),
        1,
        expect![[r#"
            never: this would stop volume db once the disks that are sick or in maintenance go down: writes need 2 hosts, and 1 would be up; first wait until host c, d has left maintenance
        "#]],
    );
}

#[test]
fn more_copies_must_not_need_more_hosts_than_are_up() {
    let evidence = evidence(2, "a* b! c! d*0 e*0", &[]);
    let mut ring = evidence.store.metadata.ring.clone();
    ring.replication = 3;
    check(
        &evidence,
        &Effect { ring: Some(ring), ..Effect::default() },
        expect![[r#"
            never: this would stop volume db: writes need 2 hosts, and 1 would be up; first start disk 2 (b:40002), 3 (c:40003)
        "#]],
    );
}

#[test]
fn new_voters_must_have_a_majority_that_runs_and_stays() {
    let voters = |ids: &[u64]| Effect {
        voters: Some(ids.iter().copied().map(NodeId).collect()),
        ..Effect::default()
    };
    check(&evidence(2, "a* b*! c*0", &[]), &voters(&[1, 3]), expect![""]);
    check(
        &evidence(2, "a* b*! c*0", &[]),
        &voters(&[1, 2]),
        expect![[r#"
            never: this would stop the metadata, and with it all volumes: it needs 2 running voters, and 1 would be left; first start disk 2 (b:40002)
        "#]],
    );
    check(
        &evidence(2, "a* b* c*0", &["b"]),
        &voters(&[1, 2]),
        expect![[r#"
        never: this would stop the metadata, and with it all volumes: it needs 2 running voters, and 1 would be left; first wait until host b has left maintenance
    "#]],
    );
}

#[track_caller]
fn check_stop(evidence: &Evidence, name: &str, expected: Expect) {
    let obstacles = stops::too_few(evidence, &daemons(evidence, name));
    expected.assert_eq(&obstacles.into_iter().map(|it| it.reason + "\n").collect::<String>());
}

#[test]
fn a_stop_must_leave_a_majority_and_half_of_the_copies() {
    check_stop(&evidence(2, "a* b* c", &[]), "c", expect![""]);
    check_stop(
        &evidence(2, "a* b* c", &[]),
        "b",
        expect![[r#"
        the metadata needs 2 running voters, and 1 would be left
    "#]],
    );
    check_stop(
        &evidence(3, "a* a b c! d*0 e*0", &[]),
        "b",
        expect![[r#"
        volumes need 2 hosts, and 1 would be left
    "#]],
    );
}

#[test]
fn a_host_in_maintenance_has_the_only_turn() {
    let evidence = evidence(3, "a* b* c*", &["a"]);
    check_stop(&evidence, "a", expect![""]);
    check_stop(
        &evidence,
        "b",
        expect![[r#"
        the metadata needs 2 running voters, and 1 would be left
        volumes need 2 hosts, and 1 would be left
    "#]],
    );
}

#[test]
fn a_host_whose_store_has_failed_needs_its_turn_but_one_that_is_down_does_not() {
    let effect = Effect { announced: vec!["b".to_owned()], ..Effect::default() };
    let mut failed = evidence(3, "a* b* c*", &["a"]);
    failed.store.peers.peers[1].state = State::Failed;
    assert_eq!(stops::stopping(&failed, &effect), daemons(&failed, "b"));
    assert_eq!(stops::stopping(&evidence(3, "a* b*! c*", &["a"]), &effect), []);
}

#[test]
fn the_hosts_that_are_left_must_reach_each_other() {
    let check = |peers, stopping: &str| {
        let mut evidence = evidence(3, peers, &[]);
        let path = Path {
            to: peer(3).id,
            passage: LinkState::Down,
            lasting_ms: 600_000,
            round_trip_micros: 0,
            loss_permille: 0,
            packet_bytes: 0,
        };
        evidence.store.symptoms.paths.push((peer(2).id, path));
        let Evidence { group, store, .. } = &evidence;
        let may_fail = Hosts::of(&store.metadata).may_fail(group, store);
        (stops::cut_apart(&evidence, &daemons(&evidence, stopping)).is_some(), may_fail)
    };
    assert_eq!(check("a* b* c*", "a"), (true, 0));
    assert_eq!(check("a* b* c*", "b"), (false, 0));
    assert_eq!(check("a* b* c* d* e*", "a"), (false, 1));
}

#[test]
fn nobody_may_stop_while_the_voters_change() {
    let mut evidence = evidence(2, "a* b* c", &[]);
    evidence.group.joint = true;
    check_stop(
        &evidence,
        "c",
        expect![[r#"
        the voters are changing, and the former ones are still needed
    "#]],
    );
}
