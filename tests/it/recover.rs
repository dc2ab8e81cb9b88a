//! The majority of the members is lost for good, and one of the others starts a new group.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{
    Cluster, ClusterOptions, History, Outcome, Process, Random, binary, copy_dir, free_port, run,
    wait_until,
};

use crate::members::wait_for_voters;
use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(40);

#[track_caller]
fn recover(cluster: &Cluster, index: usize, more: &[&str]) -> Outcome {
    let dir = cluster.data_dir(index);
    let dir = dir.to_str().expect("a path in UTF-8");
    let arguments = ["recover", "--data-dir", dir].into_iter().chain(more.iter().copied());
    run(&binary("torusctl"), arguments, BOUND)
}

#[test]
fn one_of_three_members_recovers_the_volumes_and_old_members_are_refused() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "512MiB", ..Default::default() });
    wait_for_voters(&cluster, 3, BOUND);
    cluster.create_volume("disk", "64MiB");
    let mut random = Random::seeded(83);
    let mut history = History::new(4096);
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    history.flushed_writes(&mut client, &mut random, 100).unwrap();
    drop(client);
    server.stop();
    let before = cluster.ctl_json(&["metadata", "dump"]);
    assert_refused(&recover(&cluster, 0, &["--yes"]), FAILURE, "in use");

    // Two members are lost; a copy of one reappears later.
    cluster.kill9_all();
    let old = cluster.folder().join("old");
    copy_dir(&cluster.data_dir(2), &old);
    for index in [1, 2] {
        fs::remove_dir_all(cluster.data_dir(index)).unwrap();
    }
    assert_refused_and_shown(&recover(&cluster, 0, &[]));
    let said = recover(&cluster, 0, &["--yes"]).success();
    for part in ["last change on this disk", "RECOVERING MAKES THIS DAEMON", "given up"] {
        assert!(said.stderr.contains(part), "{part:?} is missing: {said}");
    }
    assert!(said.stdout.contains("generation 2"), "{said}");

    cluster.restart(0);
    let after = wait_until("the group of one answers", BOUND, || {
        let dump = cluster.ctl(&["--json", "metadata", "dump"]);
        serde_json::from_str::<serde_json::Value>(&dump.stdout).map_err(|_| dump)
    });
    assert_eq!((&after["cluster"], &after["generation"]), (&before["cluster"], &2.into()));

    // The old member, at an address that the group knew, looks for others and finds the new group.
    let log = cluster.folder().join("old.log");
    let mut stale = Process::start("stale", &mut old_daemon(&cluster, &old), &log);
    assert_eq!(stale.wait(BOUND), 1, "{}", stale.log());
    let last = stale.log().lines().last().unwrap_or_default().to_owned();
    assert!(last.contains("generation 1") && last.contains("generation 2"), "{last}");
    assert!(last.contains("--join"), "{last}");

    // Daemons that join are new members and new peers.
    cluster.restart(1);
    cluster.restart(2);
    wait_for_voters(&cluster, 3, BOUND);
    cluster.wait_for_peers(3);
    cluster.create_volume("more", "64MiB");
    let members = cluster.ctl_json(&["member", "list"]);
    let ids = members["members"].as_array().unwrap().iter().map(|member| member["id"].as_u64());
    assert!(ids.flatten().all(|id| id > 3), "an ID is used again: {members}");
    for peer in cluster.peers().iter().filter(|peer| peer["state"] != "up") {
        let id = peer["id"].as_str().or(peer["uuid"].as_str()).expect("a peer's UUID");
        cluster.ctl(&["peer", "remove", "--force", id]).success();
    }
    cluster.ctl(&["peer", "add", "--all-peers"]).success();
    // With three copies on three peers, each peer has all blocks.
    wait_until("the newcomers hold all blocks", BOUND, || {
        let up = cluster.peers().into_iter().filter(|peer| peer["state"] == "up");
        let used: Vec<_> = up.filter_map(|peer| peer["used"].as_u64()).collect();
        let all = used.len() == 3 && used.iter().all(|bytes| *bytes == used[0]);
        if all && used[0] > 0 { Ok(()) } else { Err(format!("{used:?}")) }
    });
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    let prefix = history.check(&mut client).unwrap();
    assert_eq!(prefix.last, prefix.issued);
    history.flushed_writes(&mut client, &mut random, 100).unwrap();
    drop(client);
    server.stop();

    // The recovered daemon is not needed any more.
    cluster.kill9(0);
    let server =
        wait_until("the volume is served without the first", BOUND, || cluster.try_serve("disk"));
    let prefix = history.check(&mut server.connect().unwrap()).unwrap();
    assert_eq!(prefix.last, prefix.issued);
}

/// The daemon at the address of the third one, with another data directory.
fn old_daemon(cluster: &Cluster, dir: &Path) -> std::process::Command {
    let mut command = std::process::Command::new(binary("torusd"));
    command.arg("--data-dir").arg(dir);
    command.args(["--size", "512MiB", "--peer-address", &cluster.address(2)]);
    command
}

/// Without confirmation nothing is changed, but the plan is shown.
#[track_caller]
fn assert_refused_and_shown(outcome: &Outcome) {
    assert_eq!(outcome.code, USAGE, "{outcome}");
    assert!(outcome.stderr.contains("given up"), "{outcome}");
    assert!(outcome.stderr.contains("--yes"), "{outcome}");
}

#[test]
fn the_only_member_that_is_left_gives_up_the_others() {
    let options =
        ClusterOptions { daemons: 2, replication: 2, size: "512MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    wait_for_voters(&cluster, 2, BOUND);
    cluster.create_volume("disk", "64MiB");
    let mut random = Random::seeded(84);
    let mut history = History::new(4096);
    let mut server = cluster.serve("disk");
    history.flushed_writes(&mut server.connect().unwrap(), &mut random, 100).unwrap();
    cluster.kill9_all();
    server.kill9();
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    recover(&cluster, 0, &["--yes"]).success();
    cluster.restart(0);

    let lost = wait_until("the lost peer is known to be down", BOUND, || {
        let list = cluster.ctl(&["--json", "peer", "list"]);
        let peers = serde_json::from_str::<Value>(&list.stdout).unwrap_or_default();
        let peers = peers["peers"].as_array().cloned().unwrap_or_default();
        let is_up = peers.iter().any(|peer| peer["state"] == "up");
        let lost = peers.iter().find(|peer| peer["state"] != "up" && is_up);
        lost.and_then(|peer| peer["uuid"].as_str().map(str::to_owned)).ok_or(list)
    });
    cluster.ctl_within(BOUND, &["peer", "remove", "--force", &lost]).success();
    assert_eq!(cluster.peers().len(), 1);
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    let prefix = history.check(&mut client).unwrap();
    assert_eq!(prefix.last, prefix.issued);
    history.flushed_writes(&mut client, &mut random, 100).unwrap();
}

#[test]
fn a_host_with_a_new_address_keeps_its_volumes() {
    let options =
        ClusterOptions { daemons: 1, replication: 1, size: "64MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    cluster.create_volume("disk", "16MiB");
    cluster.stop(0);
    let address = format!("127.0.0.1:{}", free_port());
    let start = |name: &str| {
        let mut command = std::process::Command::new(binary("torusd"));
        command.arg("--data-dir").arg(cluster.data_dir(0)).args(["--size", "64MiB"]);
        command.args(["--peer-address", &address]);
        Process::start(name, &mut command, &cluster.folder().join(format!("{name}.log")))
    };
    let mut refused = start("refused");
    assert_eq!(refused.wait(BOUND), 1, "{}", refused.log());
    let advice = format!("--moved-from {}", cluster.address(0));
    assert!(refused.log().contains(&advice), "{}", refused.log());
    recover(&cluster, 0, &["--peer-address", &address, "--yes"]).success();
    let _running = start("running");
    wait_until("the volume is there", BOUND, || {
        let list = run(&binary("torusctl"), ["-C", &address, "volume", "list"], BOUND);
        if list.stdout.contains("disk") { Ok(()) } else { Err(list) }
    });
}

#[test]
fn only_the_data_directory_of_a_member_can_be_recovered() {
    let mut cluster = Cluster::bare("256MiB");
    cluster.add_daemon();
    // This daemon waits for a cluster.
    cluster.stop(0);
    let part = "metadata";
    assert_refused(&recover(&cluster, 0, &["--yes"]), FAILURE, part);
    let nowhere = ["recover", "--yes", "--data-dir", "/nowhere"];
    assert_refused(&run(&binary("torusctl"), nowhere, BOUND), FAILURE, "not the data directory");

    cluster.restart(0);
    cluster.form(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() });
    cluster.stop(0);
    // A log with a missing part is not accepted as a shorter log.
    let log = cluster.data_dir(0).join("metadata/log");
    let files = fs::read_dir(log).unwrap().map(|file| file.unwrap().path());
    let newest = files.filter(|file| file.extension().is_some_and(|it| it == "log")).max().unwrap();
    let kept = fs::read(&newest).unwrap();
    fs::write(&newest, &kept[..kept.len() / 2]).unwrap();
    let damaged = recover(&cluster, 0, &["--yes"]);
    assert_eq!(damaged.code, FAILURE, "{damaged}");
    assert!(damaged.stderr.contains("cannot open the log"), "{damaged}");
    fs::write(&newest, kept).unwrap();
    recover(&cluster, 0, &["--yes"]).success();
    cluster.restart(0);
    cluster.create_volume("disk", "16MiB");
}

#[test]
fn metadata_whose_blocks_are_lost_is_recovered_for_a_new_peer() {
    let mut cluster =
        Cluster::start(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() });
    cluster.create_volume("disk", "16MiB");
    let former = cluster.peers()[0]["uuid"].clone();
    cluster.stop(0);
    let dir = cluster.data_dir(0);
    fs::remove_dir_all(dir.join("block")).unwrap();
    let refused = recover(&cluster, 0, &["--yes"]);
    assert_refused(&refused, FAILURE, "'peer' and 'cluster'");
    for name in ["peer", "cluster"] {
        fs::remove_file(dir.join(name)).unwrap();
    }
    recover(&cluster, 0, &["--yes"]).success();
    let folders = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name());
    let names: Vec<_> = folders.map(|name| name.into_string().unwrap()).collect();
    assert!(!names.iter().any(|name| name.contains("ing-")), "{names:?}");
    cluster.restart(0);
    wait_until("it is a new peer of the cluster that has the volume", BOUND, || {
        let peers = cluster.peers();
        let is_new = |peer: &Value| peer["state"] == "up" && peer["uuid"] != former;
        if peers.iter().any(is_new) { Ok(()) } else { Err(format!("{peers:?}")) }
    });
    assert_eq!(cluster.ctl_json(&["volume", "list"])["volumes"][0]["name"], "disk");
}

#[test]
fn a_host_that_was_only_off_is_not_recovered() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "64MiB", ..Default::default() });
    wait_for_voters(&cluster, 3, BOUND);
    cluster.stop(2);
    for options in [&["--yes"][..], &["--yes", "--lose-data"]] {
        assert_refused(&recover(&cluster, 2, options), FAILURE, "the cluster needs no recovery");
    }
    cluster.restart(2);
    cluster.wait_until_healthy(BOUND);
}

#[test]
fn a_member_with_later_changes_says_so_and_the_cluster_names_them() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "64MiB", ..Default::default() });
    wait_for_voters(&cluster, 3, BOUND);
    cluster.fill("db", 1, "o");
    cluster.wait_until_healthy(BOUND);
    cluster.stop(2);
    cluster.fill("photos", 1, "p");
    let server = cluster.serve("db");
    server.connect().unwrap().write_through(0, &[7; 4096]).unwrap();
    server.stop();
    cluster.kill9_all();
    recover(&cluster, 2, &["--yes"]).success();
    cluster.restart(2);
    cluster.restart(1);

    let later = "later writes to db, and the later volume photos";
    let (code, log) = cluster.ended(1, BOUND);
    assert!(code == 1 && log.contains(later) && log.contains("to keep those"), "{log}");
    crate::monitoring::wait_for_event(&cluster, later);
    assert_eq!(cluster.info("db")["state"], "damaged");

    // The operator keeps them, and the first daemon that was recovered gives way.
    cluster.stop(2);
    recover(&cluster, 1, &["--yes"]).success();
    cluster.restart(1);
    let log = cluster.folder().join("first.log");
    let mut first = Process::start("first", &mut cluster.daemon_command(2), &log);
    assert_eq!(first.wait(BOUND), 1, "{}", first.log());
    assert!(first.log().contains("was recovered after this one"), "{}", first.log());
    assert_eq!(cluster.info("photos")["name"], "photos");
}
