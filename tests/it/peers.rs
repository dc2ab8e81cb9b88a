//! Peers come and go by single commands, and `torusctl` says how the cluster is.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use torus_tests::{
    Cluster, ClusterOptions, History, NbdServer, Process, Random, Stopwatch, binary, config_home,
    slack, wait_until,
};

use crate::refused::{FAILURE, assert_refused};

/// A removal moves blocks, and waits for the writers of volumes.
const BOUND: Duration = Duration::from_secs(90);
/// Pages that are written, over and over: 8 MiB.
const PAGES: u64 = 2048;

fn options(daemons: usize, replication: usize) -> ClusterOptions {
    ClusterOptions { daemons, replication, size: "512MiB", ..Default::default() }
}

/// A volume that is in use, with something in it; nobody writes any more.
#[track_caller]
fn written(cluster: &mut Cluster) -> (NbdServer, History) {
    cluster.create_volume("disk", "64MiB");
    let server = cluster.serve("disk");
    let mut history = History::new(PAGES);
    write(&server, &mut history);
    (server, history)
}

#[track_caller]
fn write(server: &NbdServer, history: &mut History) {
    let mut random = Random::seeded(history.issued() + 1);
    history.flushed_writes(&mut server.connect().unwrap(), &mut random, 400).unwrap();
}

#[track_caller]
fn assert_holds(server: &NbdServer, history: &mut History) {
    let prefix = history.check(&mut server.connect().unwrap()).unwrap();
    assert_eq!(prefix.last, prefix.issued);
}

/// The peer at the address of daemon `index`, as the cluster lists it.
#[track_caller]
fn row(cluster: &Cluster, index: usize) -> Option<Value> {
    let address = cluster.address(index);
    cluster.peers().into_iter().find(|peer| peer["address"] == *address)
}

#[track_caller]
fn id(cluster: &Cluster, index: usize) -> String {
    row(cluster, index).expect("a peer")["id"].to_string()
}

#[test]
fn init_alone_makes_a_cluster_that_is_ready() {
    let mut cluster = Cluster::bare("256MiB");
    for _ in 0..3 {
        cluster.add_daemon();
    }
    let made = cluster.ctl_json(&["init"]);
    assert_eq!((&made["peers"], &made["replication"]), (&json!(3), &json!(3)), "{made}");
    assert!(made["warnings"].to_string().contains("this host only"), "{made}");
    cluster.create_volume("disk", "16MiB");
    cluster.serve("disk").stop();
    let again = cluster.ctl(&["peer", "add", "--all-peers"]).success().stdout;
    assert!(again.contains("already"), "{again}");
    assert_eq!(cluster.ctl(&["health"]).success().stdout.lines().next(), Some("healthy"));
}

#[test]
fn the_leader_is_removed_while_a_volume_is_in_use_and_another_gets_its_vote() {
    let mut cluster = Cluster::start(&options(4, 2));
    let (server, mut history) = written(&mut cluster);
    let leader = cluster.leader();
    let removed = id(&cluster, leader);
    let text = cluster.ctl_within(BOUND, &["peer", "remove", &removed]).success().stdout;
    assert!(!text.contains("stays in"), "{text}");
    assert_eq!(row(&cluster, leader), None);
    cluster.stop(leader);
    assert_refused(
        &cluster.ctl_within(BOUND, &["peer", "remove", &removed]),
        FAILURE,
        "there is no disk",
    );

    write(&server, &mut history);
    assert_holds(&server, &mut history);
    let votes = cluster.peers().iter().filter(|peer| peer["vote"] != "learner").count();
    assert_eq!(votes, 3, "{:?}", cluster.peers());
    server.stop();
}

#[test]
fn a_drain_that_was_interrupted_is_finished_by_the_same_command() {
    let mut cluster = Cluster::start(&options(4, 2));
    let (server, mut history) = written(&mut cluster);
    let leader = cluster.leader();
    let [drained, other] = [(leader + 1) % 4, (leader + 2) % 4];
    let id = id(&cluster, drained);
    // It has to confirm its copies before the others are deleted.
    cluster.pause(other);
    let mut drain = cluster.ctl_begin(&["peer", "drain", &id]);
    wait_until("the ring has changed", BOUND, || {
        let ring = cluster.ctl_json(&["ring", "get"]);
        if ring["members"].as_array().unwrap().len() == 3 { Ok(()) } else { Err(ring) }
    });
    drain.interrupt();
    assert_eq!(drain.wait(BOUND), FAILURE, "{}", drain.log());
    assert!(drain.log().contains("the same command"), "{}", drain.log());
    assert!(cluster.used(drained) > 0, "nothing was left to move");
    cluster.resume(other);

    cluster.ctl_within(BOUND, &["peer", "drain", &id]).success();
    assert_eq!(cluster.used(drained), 0);
    let stays = row(&cluster, drained).expect("it stays a peer");
    assert_eq!((&stays["member"], stays["vote"].is_string()), (&json!(false), true), "{stays}");
    assert_holds(&server, &mut history);
    server.stop();
    assert_refused(&cluster.ctl_within(BOUND, &["peer", "drain", "999"]), FAILURE, "disk 999");
}

#[test]
fn a_dead_peer_is_removed_by_force_and_its_copies_are_made_anew() {
    // Three are left to vote, so that one more may fail.
    let mut cluster = Cluster::start(&options(4, 2));
    let (server, mut history) = written(&mut cluster);
    let leader = cluster.leader();
    let [dead, next] = [(leader + 1) % 4, (leader + 2) % 4];
    let id = id(&cluster, dead);
    cluster.kill9(dead);
    wait_until("the cluster is degraded", BOUND, || {
        let health = cluster.ctl(&["--json", "status", "--check"]);
        let found = health.stdout.contains("\"peer-down\"") && health.code == 1;
        if found { Ok(()) } else { Err(health) }
    });
    assert_refused(&cluster.ctl_within(BOUND, &["peer", "remove", &id]), FAILURE, "--force");
    cluster.ctl_within(BOUND, &["peer", "remove", "--force", &id]).success();
    wait_until("all copies are there", BOUND, || {
        let list = cluster.ctl_json(&["peer", "list"]);
        if list["balanced"] == true { Ok(()) } else { Err(list) }
    });
    // The last census may be from before the repair.
    cluster.run_worker("census");
    assert_eq!(cluster.ctl(&["health"]).code, 0);
    server.stop();

    // One copy of two is enough, and the dead peer had neither.
    cluster.kill9(next);
    let server = cluster.serve("disk");
    assert_holds(&server, &mut history);
    server.stop();
}

#[test]
fn status_says_how_a_new_daemon_takes_the_place_of_a_dead_one_at_its_address() {
    let mut cluster = Cluster::start(&options(3, 2));
    let (server, mut history) = written(&mut cluster);
    let dead = (cluster.leader() + 1) % 3;
    let advice = format!("peer replace {} {} --force", id(&cluster, dead), cluster.address(dead));
    cluster.kill9(dead);
    // Of its data, only the key of the cluster is left.
    std::fs::remove_dir_all(cluster.data_dir(dead)).unwrap();
    std::fs::create_dir(cluster.data_dir(dead)).unwrap();
    let key = |index| cluster.data_dir(index).join("authority.pem");
    std::fs::copy(key((dead + 1) % 3), key(dead)).unwrap();
    let log = cluster.folder().join("new.log");
    let _new = Process::start("new", &mut cluster.daemon_command(dead), &log);
    wait_until("status names the command", BOUND, || {
        let status = cluster.ctl(&["status"]);
        if status.stdout.contains(&advice) { Ok(()) } else { Err(status) }
    });
    cluster.ctl_within(BOUND, &advice.split(' ').collect::<Vec<_>>()).success();
    cluster.wait_for_health(0);
    assert_eq!(cluster.peers().len(), 3);
    assert_holds(&server, &mut history);
    server.stop();
}

#[test]
fn status_is_quick_while_a_daemon_hangs() {
    let mut cluster = Cluster::start(&options(3, 2));
    let hung = (cluster.leader() + 1) % 3;
    cluster.pause(hung);
    let watch = Stopwatch::start();
    let status = cluster.ctl(&["status"]).success();
    assert!(status.stdout.contains("degraded"), "{status}");
    // One limit of 2 s, and time to start the program.
    let took = watch.elapsed();
    assert!(took < Duration::from_secs(4) + slack(), "{took:?}");
    cluster.resume(hung);
}

#[test]
fn a_peer_takes_the_place_of_another_where_all_are_needed() {
    let mut cluster = Cluster::start(&options(3, 3));
    let (server, mut history) = written(&mut cluster);
    let old = id(&cluster, 2);
    assert_refused(&cluster.ctl_within(BOUND, &["peer", "remove", &old]), FAILURE, "3 copies");
    let new = cluster.add_daemon();
    cluster.ctl_within(BOUND, &["peer", "replace", &old, &cluster.address(new)]).success();
    assert_eq!(row(&cluster, 2), None);
    cluster.stop(2);
    assert!(cluster.used(new) > 0, "it has no blocks");
    assert_holds(&server, &mut history);
    server.stop();
}

#[test]
fn scripts_learn_how_the_cluster_is_by_an_exit_code() {
    let mut cluster = Cluster::start(&options(3, 1));
    cluster.wait_for_health(0);
    cluster.kill9(2);
    cluster.wait_for_health(1);
    cluster.kill9(1);
    cluster.wait_for_health(2);
    cluster.kill9(0);
    cluster.wait_for_health(2);
}

#[test]
fn a_reader_that_has_gone_away_is_no_error() {
    let cluster = Cluster::start(&options(1, 1));
    let members = cluster.members();
    for (program, arguments) in [
        ("torusctl", vec!["--help"]),
        ("torusblk", vec!["--help"]),
        ("torusd", vec!["--version"]),
        ("torusctl", vec!["-C", &members, "peer", "list"]),
        ("torusctl", vec!["-C", &members, "watch"]),
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(binary(program));
        command.args(&arguments).env("XDG_CONFIG_HOME", config_home()).stdout(writer);
        let output = command.output();
        let output = output.unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && stderr.is_empty(), "{program} {arguments:?}: {stderr}");
    }
}
