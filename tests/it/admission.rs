//! The leader refuses the commands that would take the cluster down, whoever gives them and however many at once.

mod careless;

use std::thread;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, Outcome, wait_until};

use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(90);

/// A healthy cluster of so many hosts, with the volume `db`. Daemon 0 is on `127.0.0.1`, and so on.
fn start(hosts: u8, replication: usize, init: &'static [&'static str]) -> Cluster {
    let mut cluster = Cluster::bare("64MiB");
    (1..=hosts).for_each(|host| _ = cluster.add_daemon_on(host, &[]));
    cluster.form(&ClusterOptions { replication, init, ..ClusterOptions::default() });
    cluster.fill("db", 2, "d");
    cluster.wait_until_healthy(BOUND);
    cluster
}

fn at_once(cluster: &Cluster, lines: [&str; 2]) -> [Outcome; 2] {
    let run = |line: &str| cluster.ctl_within(BOUND, &Vec::from_iter(line.split(' ')));
    thread::scope(|scope| {
        lines.map(|line| scope.spawn(move || run(line))).map(|it| it.join().unwrap())
    })
}

#[track_caller]
fn assert_writable(cluster: &Cluster) {
    cluster.fill("probe", 1, "p");
    cluster.ctl_line("volume delete probe --now").success();
    cluster.assert_filled("db", 2, "d");
}

#[test]
fn no_force_takes_out_a_peer_that_the_volumes_need_now() {
    let mut cluster = start(4, 3, &["--voters", "1"]);
    cluster.ctl_line("cluster set heal-after off").success();
    cluster.stop(2);
    cluster.stop(3);
    let ring = cluster.ctl_json(&["ring", "get"]);
    for command in ["drain", "remove", "remove --force", "remove --force --lose-data"] {
        for dry_run in ["", " --dry-run"] {
            let refused = cluster.ctl_line(&format!("peer {command} 127.0.0.2:all{dry_run}"));
            assert_refused(&refused, FAILURE, "this would stop volume db");
            assert_refused(&refused, FAILURE, "first start disk");
        }
    }
    assert_eq!(cluster.ctl_json(&["ring", "get"]), ring);
    assert_writable(&cluster);
}

#[test]
fn no_change_fills_the_cluster() {
    let cluster = start(3, 1, &["--voters", "1"]);
    cluster.ctl_line("cluster set home none").success();
    cluster.fill("big", 100, "b");
    for line in ["volume set big --replication 2", "peer remove 127.0.0.3:all --force"] {
        for dry_run in ["", " --dry-run"] {
            assert_refused(&cluster.ctl_line(&format!("{line}{dry_run}")), FAILURE, "add a");
        }
    }
    assert_writable(&cluster);
}

#[test]
fn single_copies_in_the_trash_or_below_a_clone_do_not_hold_up_a_reboot() {
    let cluster = start(3, 3, &[]);
    for volume in ["trashed", "parent"] {
        cluster.fill(volume, 2, "s");
        cluster
            .ctl_line(&format!("volume set {volume} --replication 1 --home 127.0.0.3"))
            .success();
    }
    cluster.wait_until_healthy(BOUND);
    for line in [
        "volume delete trashed",
        "snapshot create parent@base",
        "volume clone parent@base clone",
        "volume set clone --replication 3 --home none",
        "cluster maintenance on --host 127.0.0.3 --wait --force --timeout 60s",
    ] {
        cluster.ctl_within(BOUND, &Vec::from_iter(line.split(' '))).success();
    }
}

#[test]
fn a_running_voter_stays_while_the_majority_needs_it() {
    let mut cluster = start(2, 2, &[]);
    let tiebreaker = cluster.add_daemon_on(3, &[]);
    crate::members::wait_for_voters(&cluster, 3, BOUND);
    cluster.stop(1);
    for command in ["peer remove", "member remove"] {
        let refused = cluster.ctl_line(&format!("{command} {}", cluster.address(tiebreaker)));
        assert_refused(&refused, FAILURE, "this would stop the metadata");
    }
    assert_writable(&cluster);
}

#[test]
fn a_peer_leaves_the_raft_group_only_if_no_volume_needs_it() {
    let mut cluster = start(3, 2, &[]);
    let (remove, home) = ("member remove 127.0.0.3:all", "volume set db --replication 1 --home");
    cluster.ctl_line(&format!("{home} 127.0.0.3")).success();
    assert_refused(&cluster.ctl_line(remove), FAILURE, "use 'torusctl peer remove'");
    cluster.ctl_line(&format!("{home} 127.0.0.1")).success();
    wait_until("the volume has moved", BOUND, || {
        let removed = cluster.ctl_line(remove);
        if removed.code == 0 { Ok(()) } else { Err(removed) }
    });
    let undo = format!("peer add {}", cluster.address(2));
    assert!(cluster.ctl_line("status").stdout.contains(&undo));
    cluster.stop(2);
    cluster.restart(2);
    wait_until("status names the undo", BOUND, || {
        let status = cluster.ctl_line("status");
        if status.stdout.contains(&undo) { Ok(()) } else { Err(status) }
    });
    cluster.ctl_line(&undo).success();
    cluster.wait_until_healthy(BOUND);
    assert_writable(&cluster);
}

#[test]
fn of_two_changes_that_are_safe_only_alone_one_is_refused() {
    let cluster = start(4, 3, &[]);
    let [one, other] = wait_until("three hosts vote", BOUND, || {
        let peers = cluster.peers();
        let followers = peers.iter().filter(|peer| peer["vote"] == "voter");
        <[_; 2]>::try_from(Vec::from_iter(followers.map(|peer| peer["host"].clone())))
            .map_err(|hosts| format!("{hosts:?}"))
    });
    let reboots = [one, other]
        .map(|host| format!("cluster maintenance on --host {}", host.as_str().unwrap()));
    let drains = ["3", "4"].map(|host| format!("peer drain 127.0.0.{host}:all --no-wait"));
    for [one, other] in [reboots, drains] {
        let outcomes = at_once(&cluster, [&one, &other]);
        assert_eq!(outcomes.iter().filter(|it| it.code == 0).count(), 1, "{outcomes:?}");
        cluster.ctl_line("cluster maintenance off").success();
    }
    assert_writable(&cluster);
}

#[test]
fn a_dry_run_changes_nothing_and_a_change_prints_its_undo() {
    let cluster = start(3, 2, &[]);
    let state = || {
        let ring = cluster.ctl_json(&["ring", "get"]);
        let members = ring["members"].as_array().unwrap().len();
        let voters = cluster.ctl_json(&["member", "status"])["voters_max"].take();
        let copies = (ring["replication"].clone(), cluster.info("db")["replication"].take());
        (members, copies, voters, cluster.ctl_json(&["cluster", "get"]))
    };
    let before = state();
    for line in [
        "peer drain 127.0.0.3:all",
        "ring set-replication 3",
        "volume set db --replication 3",
        "member voters 1",
        "cluster maintenance on --host 127.0.0.2",
    ] {
        let dry_run = cluster.ctl_line(&format!("{line} --dry-run")).success();
        assert!(dry_run.stdout.to_lowercase().contains("would "), "{dry_run}");
        assert_eq!(state(), before, "{line}");
        let changed = cluster.ctl_json(&Vec::from_iter(line.split(' ')));
        assert_ne!(state(), before, "{line}");
        let undo = changed["undo"].as_str().unwrap().strip_prefix("torusctl ").unwrap();
        cluster.ctl_line(undo).success();
        assert_eq!(state(), before, "{undo}");
        cluster.wait_until_healthy(BOUND);
    }
}

#[test]
fn maintenance_lets_hosts_reboot_only_in_turn() {
    let mut cluster = start(3, 3, &[]);
    let lock = |host| format!("cluster maintenance on --host 127.0.0.{host}");
    cluster.ctl_line(&format!("{} --wait", lock(2))).success();
    let in_turn = "wait until host 127.0.0.2 has left maintenance";
    assert_refused(&cluster.ctl_line(&lock(3)), FAILURE, in_turn);
    let asked = cluster.ctl_line("peer ok-to-stop 127.0.0.3");
    assert!(asked.code != 0 && asked.to_string().contains(in_turn), "{asked}");
    let impatient = cluster.ctl_line(&format!("{} --wait --timeout 1s", lock(3)));
    assert!(impatient.code != 0 && impatient.stderr.contains("still must not stop"), "{impatient}");

    let mut next = cluster.ctl_begin(&Vec::from_iter(format!("{} --wait", lock(3)).split(' ')));
    cluster.stop(1);
    assert_writable(&cluster);
    let health = cluster.ctl_line("health");
    assert!(!health.stdout.contains("peer remove"), "{health}");
    cluster.restart(1);
    cluster.ctl_line("cluster maintenance off --host 127.0.0.2").success();
    assert_eq!(next.wait(BOUND), 0, "{}", next.log());
    cluster.stop(1);
    let again = cluster.ctl_line(&format!("{} --wait --timeout 1s", lock(3)));
    assert!(again.code != 0 && again.stderr.contains("still must not stop"), "{again}");
    cluster.restart(1);
    cluster.ctl_within(BOUND, &Vec::from_iter(format!("{} --wait", lock(3)).split(' '))).success();
    cluster.kill9(2);
    wait_until("there is a leader", BOUND, || match cluster.ctl_line("volume list") {
        listed if listed.code == 0 => Ok(()),
        failed => Err(failed),
    });
    assert_writable(&cluster);
}
