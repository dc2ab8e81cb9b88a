//! Each problem, with what to do about it.

use expect_test::{Expect, expect};
use strum::IntoEnumIterator;
use torus_metadata::{Census, FeatureLevel, Findings, Gap, Healing, Presence, Revision, SessionId};

use super::*;
use crate::fixtures::{group as example, store, up, volume};
use crate::metadata::Metadata;
use crate::status::peers::Peers;
use crate::status::state::{Role, State};
use crate::status::volumes::summary;

/// Problems as `code: message`, one a line.
fn lines(problems: &[Problem]) -> String {
    let line = |problem: &Problem| {
        let code = serde_json::json!(problem.code);
        format!("{}: {}", code.as_str().unwrap(), problem.message)
    };
    problems.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_worst_problem_says_how_the_cluster_is() {
    let health = |codes: &[ProblemCode]| {
        Severity::of(&codes.iter().map(|code| code.problem("")).collect::<Vec<_>>()) as u8
    };
    assert_eq!(health(&[]), 0);
    assert_eq!(health(&[ProblemCode::PeerUnused]), 0);
    assert_eq!(health(&[ProblemCode::PeerDown, ProblemCode::PeerUnused]), 1);
    assert_eq!(health(&[ProblemCode::PeerDown, ProblemCode::NoLeader]), 2);
}

#[test]
fn an_empty_ring_stores_nothing() {
    let mut store = store(&[1], &[1, 2, 3]);
    store.metadata.volumes.clear();
    store.metadata.ring.members.clear();
    store.peers.peers[0].member = false;
    let found = find(&example(&[true, true, true]), Some(&store));
    expect!["no-storage: no disk stores blocks: run 'torusctl peer add --all-peers'"]
        .assert_eq(&lines(&found));
}

#[test]
fn a_ring_with_too_few_peers_has_too_few_copies() {
    let mut store = store(&[1], &[1]);
    store.metadata.volumes.clear();
    let found = find(&example(&[true, false, false]), Some(&store));
    expect![[r#"
        no-quorum: too few hosts are up to change the metadata: start hosts until 2 of the 2 disks with a vote are up; if they are gone for good, see 'torusctl recover --help'
        too-few-peers: 2 copies of each block need 2 disks, but 1 disk can store them: add disks, or run 'torusctl cluster set copies 1'
        peer-down: disk 2 (127.0.0.1:40002) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove 127.0.0.1:40002 --force'
        peer-down: disk 3 (127.0.0.1:40003) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove 127.0.0.1:40003 --force'"#]].assert_eq(&lines(&found));
}

#[test]
fn volumes_cannot_be_written_when_most_peers_are_down() {
    let mut store = store(&[1, 2, 3], &[1]);
    store.metadata.ring.replication = 3;
    let found = find(&example(&[true, true, true]), Some(&store));
    assert_eq!((found[0].code, found[0].severity), (ProblemCode::PeersLost, Severity::Critical));

    store.peers.peers[2].state = State::Failed;
    let message = &find(&example(&[true, true, true]), Some(&store))[0].message;
    let advice = ": start disk 2 (127.0.0.1:40002); check disk 3 (127.0.0.1:40003)";
    assert!(message.ends_with(advice), "{message}");
}

#[test]
fn peers_that_leave_are_no_reason_to_worry() {
    let mut store = store(&[1, 2], &[1, 2, 3]);
    let group = example(&[true, true, true]);
    let mut found = find(&group, Some(&store));
    store.peers.peers[2].used = Some(0);
    found.extend(find(&group, Some(&store)));
    assert_eq!(Severity::of(&found), Severity::Notice);
    expect![[r#"
        peer-draining: disk 3 (127.0.0.1:40003) is being drained: keep it running until its last 5.0 GiB have moved, or undo that with 'torusctl peer add 127.0.0.1:40003'
        overprovisioned: the volumes can grow to 20.0 GiB, and the disks have room for 19.0 GiB: add disks before they are full
        peer-unused: disk 3 (127.0.0.1:40003) stores no blocks: run 'torusctl peer add 127.0.0.1:40003' to use it
        overprovisioned: the volumes can grow to 20.0 GiB, and the disks have room for 19.0 GiB: add disks before they are full"#]].assert_eq(&lines(&found));
}

#[test]
fn clocks_that_differ_are_told() {
    let mut group = example(&[true, true, true]);
    let store = store(&[1, 2, 3], &[1, 2, 3]);
    let mut check = |minutes: [u64; 4], expected: Expect| {
        let clocks = minutes.map(|minutes| Some(1_800_000_000_000 + minutes * 60_000));
        group.clock_ms = clocks[3];
        for (member, clock_ms) in group.members.iter_mut().zip(clocks) {
            member.clock_ms = clock_ms;
        }
        let mut found = find(&group, Some(&store));
        found.retain(|problem| problem.code == ProblemCode::ClockWrong);
        assert_eq!(Severity::of(&found), Severity::Notice);
        expected.assert_eq(&lines(&found));
    };
    check([0, 1, 0, 1], expect![""]);
    check(
        [0, 14400, 0, 0],
        expect![
            "clock-wrong: the clock of disk 2 (127.0.0.1:40002) says 2027-01-25T08:00:00Z, and others 2027-01-15T08:00:00Z: correct the wrong one, as tokens and credentials expire too early or too late until then"
        ],
    );
    check(
        [5, 5, 5, 0],
        expect![
            "clock-wrong: the clock of this host says 2027-01-15T08:00:00Z, and others 2027-01-15T08:05:00Z: correct the wrong one, as tokens and credentials expire too early or too late until then"
        ],
    );
}

#[test]
fn stores_that_fill_up_are_told() {
    let mut store = store(&[1, 2, 3], &[1, 2, 3]);
    let group = example(&[true, true, true]);
    let (size, name) = (20_u64 << 30, "left.importing-0a1b2c3d");
    let shares = [80, 89, 91, 96].map(|share| {
        store.peers.peers[0].used = Some(size / 100 * share);
        lines(&find(&group, Some(&store)))
    });
    expect![[r#"

        ---

        ---
        peer-nearly-full: disk 1 (127.0.0.1:40001) is nearly full (91%), and will soon take no new data: add a disk to its host, start it with a larger --size, or delete volumes and snapshots
        ---
        peer-full: disk 1 (127.0.0.1:40001) is full (96%), so it takes no new data: add a disk to its host, start it with a larger --size, or delete volumes and snapshots"#]].assert_eq(&shares.join("\n---\n"));
    store.peers.peers[0].used = Some(0);
    store.metadata.volumes =
        vec![volume(1, name, None), volume(2, name, Some("torusctl on host-1"))];
    expect!["import-left: volume left.importing-0a1b2c3d was left by an import that was killed: if no import is running, run 'torusctl volume delete left.importing-0a1b2c3d'"].assert_eq(&lines(&find(&group, Some(&store))));
}

#[test]
fn during_an_upgrade_the_peers_name_damaged_volumes() {
    let mut store = store(&[1, 2, 3], &[1, 2, 3]);
    store.metadata.level = FeatureLevel::COMPACTION;
    store.metadata.volumes = vec![volume(1, "disk", None)];
    for (row, volume, blocks) in [(0, 1, 2), (1, 1, 3), (2, 9, 1)] {
        let work = store.peers.peers[row].work.as_mut().unwrap();
        (work.damaged_volume, work.damaged_blocks) = (Some(volume), blocks);
    }
    expect!["data-damaged: volume disk is unavailable, as no disk that is up has an intact copy of some blocks: restore the data from a backup; 'torusctl scrub --volume disk' says which bytes"].assert_eq(&lines(&find(&example(&[true, true, true]), Some(&store))));
}

#[test]
fn two_daemons_need_a_third_vote() {
    let mut group = example(&[true, true, true]);
    group.members.pop();
    let two_voters = lines(&find(&group, None));
    group.members[1].role = Role::Learner;
    expect![[r#"
        no-spare-voter: with two daemons, no volume can be opened while one of them is down: add a third daemon; if it is only to vote, start it with 'torusd --no-storage --join 127.0.0.1:40001 --token TOKEN'
        no-spare-voter: with two daemons, no volume can be opened while the one at 127.0.0.1:40001 is down: add a third daemon; if it is only to vote, start it with 'torusd --no-storage --join 127.0.0.1:40001 --token TOKEN'"#]].assert_eq(&format!("{two_voters}\n{}", lines(&find(&group, None))));
}

#[test]
fn volumes_that_can_outgrow_the_peers_are_told() {
    let mut store = store(&[1, 2, 3], &[1, 2, 3]);
    store.metadata.volumes[0].size = 1 << 40;
    expect!["overprovisioned: the volumes can grow to 1.0 TiB, and the disks have room for 28.5 GiB: add disks before they are full"].assert_eq(&lines(&find(&example(&[true, true, true]), Some(&store))));
}

#[test]
fn a_voter_without_room_for_entries_is_not_part_of_the_majority() {
    let mut group = example(&[true, true, true]);
    group.members[2].role = Role::Voter;
    group.members[2].is_exhausted = true;
    assert_eq!(find(&group, None), []);
    assert_eq!(group.quorum(), "Metadata  3 copies, none can fail safely\n");
    group.members[1].state = State::Down;
    assert_eq!(group.quorum(), "Metadata  3 copies, 2 up: no majority has free space\n");
    expect![[r#"
        no-quorum: too few hosts have room for metadata, so nothing can be changed: free some space on the full metadata disks, or start the hosts that are down
        peer-down: disk 2 (127.0.0.1:40002) is down: start it, or check its hardware and its network"#]]
    .assert_eq(&lines(&find(&group, None)));
}

#[test]
fn volumes_are_not_called_healthy_while_no_leader_can_confirm_it() {
    let (mut store, mut group) = (store(&[1, 2, 3], &[1, 2, 3]), example(&[true, true, true]));
    store.metadata.is_stale = true;
    assert_eq!(summary(&store.verdicts()), "2 volumes are healthy");
    group.leader = None;
    store.peers = Peers::new(&store.metadata, &group, &up(&[1, 2, 3]));
    assert_eq!(summary(&store.verdicts()), "2 volumes are unavailable: myVolume, disk");
}

#[test]
fn slow_disks_are_blamed_only_if_an_election_needs_them() {
    let mut group = example(&[true, true, true]);
    (group.leader, group.quorum_acked_ms) = (None, None);
    group.members.iter_mut().for_each(|member| member.role = Role::Voter);
    group.members[0].slow_vote_ms = Some(310);
    let mut found = find(&group, None);
    group.members[2].slow_vote_ms = Some(450);
    found.extend(find(&group, None));
    expect![[r#"
        no-leader: too few hosts agree on the metadata, so nothing can be changed: one is being elected; try again in a few seconds; if this persists, see 'torusctl network'
        no-leader: too few hosts agree on the metadata, so nothing can be changed: disks may be too slow for an election, as a sync takes 310 ms on disk 1 (127.0.0.1:40001), 450 ms on disk 3 (127.0.0.1:40003); if this persists, take other load off these disks"#]]
    .assert_eq(&lines(&found));
}

#[test]
fn each_thing_that_is_wrong_with_the_group_has_a_line() {
    let mut group = example(&[true, true, true]);
    assert_eq!(find(&group, None), []);
    group.joint = true;
    group.quorum_acked_ms = Some(7500);
    group.members[0].is_full = true;
    group.members[1].unsaved = Some(250_000);
    group.members[1].lag = Some(5000);
    (group.members[0].differs, group.members[1].differs) = (true, true);
    group.members[1].feature_level = Some(1);
    group.members[2].state = State::OtherCluster;
    let mut found = find(&group, None);
    group.quorum_acked_ms = Some(40);
    for state in [
        State::OtherMember,
        State::NoMember,
        State::Damaged,
        State::Down,
        State::Unresolved,
        State::Failed,
        State::Unreachable,
    ] {
        group.members[2].state = state;
        let third = |problem: &Problem| problem.message.contains("peer 3");
        found.extend(find(&group, None).into_iter().filter(third));
    }
    expect![[r#"
        no-quorum: most hosts have not been reached for 7 s: check the network between the hosts with 'torusctl network'
        voters-changing: a change of the votes is not finished: wait a few seconds, or repeat the command that began it
        metadata-differs: the disks 1 (127.0.0.1:40001), 2 (127.0.0.1:40002) have different metadata, and no majority says which is right: start the hosts that are down; if there are none, compare their volumes, and see 'torusctl recover --help'
        metadata-disk-full: disk 1 (127.0.0.1:40001) has no space left for the metadata, so it accepts no changes: free some space there
        snapshot-overdue: disk 2 (127.0.0.1:40002) has written no snapshot of the metadata for 250000 log entries: check the device and its log
        peer-behind: disk 2 (127.0.0.1:40002) is 5000 log entries behind: check its hardware and its network
        address-taken: a daemon of another cluster has the address of disk 3 (127.0.0.1:40003): start the right one
        old-version: disk 2 (127.0.0.1:40002) has an older version than others: upgrade it, as new features require all hosts to be upgraded"#]].assert_eq(&lines(&found));
}

/// Of three peers in the ring, the last is down. The others have sessions.
#[track_caller]
fn check_absence(presence: Presence, healing: Healing, replication: u32, expected: Expect) {
    let up = [true, true, false];
    let mut store = store(&[1, 2, 3], &[1, 2]);
    store.metadata.volumes.clear();
    (store.metadata.ring.replication, store.metadata.healing) = (replication, healing);
    for peer in &mut store.metadata.peers {
        peer.presence = Presence::Present(SessionId(1));
    }
    store.metadata.peers[2].presence = presence;
    let statuses = crate::fixtures::up(&[1, 2]);
    store.peers = Peers::new(&store.metadata, &example(&up), &statuses);
    expected.assert_eq(&lines(&find(&example(&up), Some(&store))));
}

#[test]
fn the_metadata_decides_whether_a_peer_is_down() {
    check_absence(
        Presence::Present(SessionId(1)),
        Healing::default(),
        2,
        expect![
            "peer-down: disk 3 (127.0.0.1:40003) does not answer this host, but the cluster heard from it just now: try again in a few seconds; if this persists, check the network between this host and that one"
        ],
    );
}

#[test]
fn a_dead_peer_has_an_outlook() {
    let absent = |minutes: u64| Presence::Absent { ms: minutes * 60_000 };
    let healing = Healing::default();
    check_absence(
        absent(4),
        healing,
        2,
        expect![
            "peer-down: disk 3 (127.0.0.1:40003) is down: start it, or check its hardware and its network; otherwise its blocks are copied to other disks in 6m"
        ],
    );
    check_absence(
        absent(10),
        healing,
        2,
        expect![
            "peer-down: disk 3 (127.0.0.1:40003) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove 127.0.0.1:40003 --force'; its blocks are being copied to other disks"
        ],
    );
    check_absence(
        absent(10),
        healing,
        3,
        expect![
            "peer-down: disk 3 (127.0.0.1:40003) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove 127.0.0.1:40003 --force'; its blocks cannot be copied, because 3 copies need as many disks, hosts or zones, and 2 are left"
        ],
    );
    let maintenance = Healing { is_in_maintenance: true, ..healing };
    check_absence(
        absent(4),
        maintenance,
        2,
        expect![[r#"
            peer-down: disk 3 (127.0.0.1:40003) is down: start it, or check its hardware and its network
            maintenance: during maintenance, the blocks of absent disks are not copied: run 'torusctl cluster maintenance off' when it is over"#]],
    );
}

#[track_caller]
fn check_hosts(copies: u32, peers: &str, expected: Expect) {
    expected.assert_eq(&lines(&problems(&crate::fixtures::cluster(copies, peers))));
}

#[test]
fn a_dead_host_is_one_problem() {
    check_hosts(
        3,
        "a* a b* b c*! c!",
        expect![
            "peer-down: host c (disks 5, 6) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove c:all --force'"
        ],
    );
    check_hosts(
        2,
        "a@k* b@l* m/c@m*! m/d@m!",
        expect![
            "peer-down: the machine of c and d (disks 3, 4) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove c:all d:all --force'"
        ],
    );
    check_hosts(
        3,
        "a* a b* b c* c!",
        expect![
            "peer-down: disk 6 (c:40006) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove c:40006 --force'"
        ],
    );
    check_hosts(
        3,
        "a* a b! c! d*0 e*0",
        expect![[r#"
            peers-lost: writes need 2 hosts, and 1 is up: start disk 3 (b:40003), 4 (c:40004)
            peer-down: disk 3 (b:40003) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove b:40003 --force'
            peer-down: disk 4 (c:40004) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove c:40004 --force'"#]],
    );
}

#[test]
fn copies_that_share_a_host_are_a_problem() {
    check_hosts(3, "a* a* a*", expect![[""]]);
    check_hosts(
        3,
        "a* a b* b c*0",
        expect![
            "copies-share-host: 3 copies of each block share 2 hosts or machines, so one has several: add a host, or run 'torusctl cluster set copies 2'"
        ],
    );
    check_hosts(
        3,
        "a@m* b@m c@n* d@o*",
        expect![
            "copies-share-host: two copies of a block can be on the machine of a and b: restart its daemons with a --zone that no other host uses"
        ],
    );
    check_hosts(
        3,
        "a@m* b@m* c@m*",
        expect![
            "one-machine: all hosts are one machine, so all copies and votes are lost with it: put daemons on other machines"
        ],
    );
    let mut overview = crate::fixtures::cluster(3, "a* b* c*");
    let Metadata { ring, volumes, .. } = &mut overview.store.as_mut().unwrap().metadata;
    let census = Census {
        ring: ring.version,
        revision: Revision(u64::MAX),
        gap: Some(Gap::SecondHost),
        ..Census::default()
    };
    *volumes = vec![volume(1, "disk", None)];
    volumes[0].findings = Some(Box::new(Findings { census, ..Findings::default() }));
    expect!["blocks-on-one-host: volume disk is degraded, as some blocks would not survive the loss of one host: they are being restored; if this persists, add a disk to the hosts that are full, or a host"].assert_eq(&lines(&problems(&overview)));
}

#[test]
fn votes_that_share_a_host_are_a_problem() {
    check_hosts(
        2,
        "r/a* r/b s/c* s/d*",
        expect![[r#"
            no-spare-voter: zone s has 2 of 3 votes, so no volume can be opened while it is down: add a third zone; if it is only to vote, start it with 'torusd --no-storage'
            third-copy-possible: blocks have 2 copies, so only one is left while a host is down, and 4 hosts could hold 3: run 'torusctl cluster set copies 3', which leaves 25.3 GiB usable"#]],
    );
    check_hosts(
        3,
        "a* a* a* b* c*",
        expect![
            "votes-on-one-host: host a has 3 of 5 votes, so no volume can be opened while it is down: votes move to other hosts within seconds once those are up and upgraded"
        ],
    );
    check_hosts(
        2,
        "a* a* b*",
        expect![
            "no-spare-voter: host a has 2 of 3 votes, so no volume can be opened while it is down: add a third host; if it is only to vote, start it with 'torusd --no-storage'"
        ],
    );
}

#[test]
fn a_leader_without_a_majority_does_not_know_who_is_there() {
    let Overview { mut group, store: Some(mut store), .. } =
        crate::fixtures::cluster(3, "a* b*! c*!")
    else {
        panic!()
    };
    group.quorum_acked_ms = Some(51_000);
    store
        .metadata
        .peers
        .iter_mut()
        .for_each(|peer| peer.presence = Presence::Present(SessionId(1)));
    store.peers = Peers::new(&store.metadata, &group, &up(&[1]));
    expect![[r#"
        no-quorum: most hosts have not been reached for 51 s: start hosts until 2 of the 3 disks with a vote are up; if they are gone for good, see 'torusctl recover --help'
        peers-lost: writes need 2 hosts, and 1 is up: start disk 2 (b:40002), 3 (c:40003)
        peer-down: disk 2 (b:40002) is down: start it, or check its hardware and its network
        peer-down: disk 3 (c:40003) is down: start it, or check its hardware and its network"#]].assert_eq(&lines(&find(&group, Some(&store))));
    assert_eq!(store.peers.safety.line(), "not known while disks are down or sick");
}

#[test]
fn the_last_peer_names_the_way_out() {
    let Overview { mut group, store: Some(mut store), .. } = crate::fixtures::cluster(3, "a* b!")
    else {
        panic!()
    };
    group.members.truncate(1);
    store.metadata.ring.members.truncate(1);
    let mut statuses = up(&[1]);
    statuses.insert(store.metadata.peers[1].id, Err(torus_distributor::PeerError::NoReply));
    store.peers = Peers::new(&store.metadata, &group, &statuses);
    expect![[r#"
        peers-lost: volumes need 2 disks for 3 copies, and only 1 disk can store blocks: add a disk, or run 'torusctl cluster set copies 1'
        peer-down: disk 2 (b:40002) has left the cluster, but is still listed: it can be forgotten when volumes can be written again"#]].assert_eq(&lines(&find(&group, Some(&store))));
    store.metadata.ring.replication = 1;
    expect!["peer-down: disk 2 (b:40002) has left the cluster, but is still listed: run 'torusctl peer remove b:40002 --force' again to forget it; if it remains listed, a volume may have its last writes only there, and --lose-data gives them up"].assert_eq(&lines(&find(&group, Some(&store))));
}

#[test]
fn a_peer_that_was_removed_is_no_remedy_for_too_few_peers() {
    let Overview { mut group, store: Some(mut store), .. } = crate::fixtures::cluster(3, "a* b!")
    else {
        panic!()
    };
    group.members.truncate(1);
    let Metadata { ring, volumes, .. } = &mut store.metadata;
    let awaited = ring.members.drain(1..).map(|it| it.peer).collect();
    let census = Census { gap: Some(Gap::Copies), awaited, ..Census::default() };
    *volumes = vec![volume(1, "db", None)];
    volumes[0].findings = Some(Box::new(Findings { census, ..Findings::default() }));
    store.peers = Peers::new(&store.metadata, &group, &up(&[1]));
    let message = &find(&group, Some(&store))[0].message;
    assert!(message.starts_with("volume db is unavailable"), "{message}");
    assert!(message.ends_with("run 'torusctl cluster set copies 1'"), "{message}");
}

#[test]
fn each_code_has_a_section_in_the_guide() {
    let guide = include_str!("../../../../docs/troubleshooting.md");
    let headings = guide.lines().filter_map(|line| line.strip_prefix("## `")?.strip_suffix('`'));
    let codes: Vec<_> = ProblemCode::iter().collect();
    assert_eq!(serde_json::json!(headings.collect::<Vec<_>>()), serde_json::json!(codes));
}
