//! Several disks in one host, which is what fails. Each host is a loopback address.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, binary, run, tool, wait_until};

const BOUND: Duration = Duration::from_secs(90);

/// A healthy cluster with a daemon on each of these hosts.
fn start(hosts: &[u8], replication: usize) -> Cluster {
    let mut cluster = Cluster::bare("128MiB");
    hosts.iter().for_each(|host| _ = cluster.add_daemon_on(*host, &[]));
    cluster.form(&ClusterOptions { replication, ..ClusterOptions::default() });
    cluster
}

#[track_caller]
fn wait_until_healthy(cluster: &Cluster) {
    cluster.wait_until_healthy(2 * BOUND);
}

/// Waits until there is a problem with this code. Returns its message, and all problems.
#[track_caller]
fn problem(cluster: &Cluster, code: &str) -> (String, Vec<Value>) {
    wait_until(&format!("there is the problem {code}"), BOUND, || {
        let status = cluster.ctl_json(&["status"]);
        let all = status["problems"].as_array().unwrap();
        let found = all.iter().find(|problem| problem["code"] == code).ok_or(status.clone())?;
        Ok::<_, Value>((found["message"].as_str().unwrap().to_owned(), all.clone()))
    })
}

/// Runs the command that a message recommends.
#[track_caller]
fn follow(cluster: &Cluster, message: &str) {
    let command = message.split("'torusctl ").nth(1).and_then(|rest| rest.split('\'').next());
    let command: Vec<_> =
        command.unwrap_or_else(|| panic!("no advice: {message}")).split(' ').collect();
    cluster.ctl_within(BOUND, &command).success();
}

/// Waits until the hosts have these numbers of running voters.
#[track_caller]
fn wait_for_votes(cluster: &Cluster, expected: &[usize]) {
    wait_until(&format!("the votes are {expected:?}"), BOUND, || {
        let mut hosts: BTreeMap<String, usize> = BTreeMap::new();
        for peer in cluster.peers() {
            let votes =
                peer["state"] == "up" && (peer["vote"] == "voter" || peer["vote"] == "leader");
            *hosts.entry(peer["host"].to_string()).or_default() += usize::from(votes);
        }
        if hosts.values().eq(expected) { Ok(()) } else { Err(format!("{hosts:?}")) }
    });
}

#[test]
fn a_large_host_does_not_take_all_copies_of_a_full_cluster() {
    let mut cluster = start(&[1, 2, 3, 3, 3], 3);
    cluster.create_volume("db", "200MiB");
    let status = cluster.ctl_json(&["status"]);
    assert_eq!(
        (&status["peers"]["usable"], &status["peers"]["free"]),
        (&(96 << 20).into(), &(96 << 20).into())
    );
    problem(&cluster, "overprovisioned");

    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    let data = vec![7; 1 << 20];
    let written = (0..200)
        .take_while(|at| client.write(at << 20, &data).and_then(|()| client.flush()).is_ok())
        .count();
    assert!((90..128).contains(&written), "{written} MiB were written");
    drop(client);
    server.stop();
    assert_eq!(cluster.ctl_json(&["status"])["redundancy"]["blocks_on_one_host"], 0);

    (2..5).for_each(|daemon| cluster.kill9(daemon));
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    assert!((0..written as u64).all(|at| client.read(at << 20, 1 << 20).unwrap() == data));
}

#[test]
fn two_disks_of_one_host_answer_no_flush() {
    // Only the first one votes, so the metadata stays available.
    let mut cluster = Cluster::bare("128MiB");
    [1, 1, 2, 3].iter().for_each(|host| _ = cluster.add_daemon_on(*host, &[]));
    cluster.form(&ClusterOptions { init: &["--voters", "1"], ..ClusterOptions::default() });
    cluster.create_volume("db", "16MiB");
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    cluster.kill9(2);
    let refusal = cluster.ctl(&["peer", "ok-to-stop", "127.0.0.3"]);
    assert!(refusal.code == 1 && refusal.stdout.contains("volumes need 2 hosts"), "{refusal}");
    cluster.kill9(3);
    std::thread::scope(|scope| {
        let flush = scope.spawn(|| client.write(0, &[1; 4096]).and_then(|()| client.flush()));
        wait_until("the writer waits", BOUND, || {
            Some(server.log())
                .filter(|log| !log.contains("too few peers or hosts"))
                .map_or(Ok(()), Err)
        });
        assert!(problem(&cluster, "peers-lost").0.contains("need 2 hosts, and 1 is up"));
        assert!(!flush.is_finished());
        cluster.restart(2);
        flush.join().unwrap().unwrap();
    });
}

#[test]
fn votes_are_spread_over_hosts_and_leave_a_dead_disk() {
    let mut cluster = start(&[1, 2, 3], 3);
    let join = |cluster: &mut Cluster, host| {
        let index = cluster.add_daemon_on(host, &["--auto-join"]);
        cluster.wait_for_peers(index + 1);
    };
    join(&mut cluster, 1);
    join(&mut cluster, 1);
    wait_until_healthy(&cluster);
    wait_for_votes(&cluster, &[1, 1, 1]);
    let refusal =
        cluster.ctl(&["peer", "promote", &cluster.address(3), "--instead-of", &cluster.address(1)]);
    assert!(refusal.code != 0 && refusal.stderr.contains("fewer hosts"), "{refusal}");
    join(&mut cluster, 2);
    wait_for_votes(&cluster, &[2, 2, 1]);
    join(&mut cluster, 3);
    wait_until_healthy(&cluster);
    assert_eq!(cluster.ctl_json(&["status"])["hosts"]["may_fail"], 1);

    cluster.ctl_line("cluster set heal-after 10s").success();
    cluster.kill9(2);
    wait_for_votes(&cluster, &[2, 2, 1]);
}

#[test]
fn the_name_of_a_host_means_all_its_disks() {
    let mut cluster = start(&[1, 1, 2], 2);
    let answer = cluster.ctl_line("peer ok-to-stop 127.0.0.1");
    assert!(answer.code == 1 && answer.stdout.contains("1 would be left"), "{answer}");
    cluster.ctl_line("peer ok-to-stop 127.0.0.2").success();
    assert_eq!(
        cluster.ctl_json(&["peer", "blocks", "127.0.0.1"])["peers"].as_array().unwrap().len(),
        2
    );
    let refusal = cluster.ctl_line("peer drain 127.0.0.1");
    assert!(refusal.code == 1 && refusal.stderr.contains("127.0.0.1:all"), "{refusal}");
    let refusal = cluster.ctl_line("peer drain 127.0.0.2:all");
    assert!(refusal.stderr.contains("copies on 2 hosts"), "{refusal}");

    [3, 3].iter().for_each(|host| _ = cluster.add_daemon_on(*host, &[]));
    cluster.wait_for_peers(5);
    assert_eq!(
        cluster.ctl_json(&["peer", "add", "127.0.0.3"])["added"].as_array().unwrap().len(),
        2
    );
    assert_eq!(
        cluster.ctl_json(&["peer", "drain", "127.0.0.1:all"])["drained"].as_array().unwrap().len(),
        2
    );
}

#[test]
fn a_dead_host_is_one_problem_whose_advice_leads_to_a_safe_cluster() {
    let mut cluster = start(&[1, 2, 3, 1, 2, 3], 3);
    cluster.fill("db", 4, "a");
    wait_until_healthy(&cluster);
    [2, 5].into_iter().for_each(|daemon| cluster.kill9(daemon));
    let message = wait_until("the host is down", BOUND, || {
        let (message, all) = problem(&cluster, "peer-down");
        if all.len() == 1 && message.contains("is down") { Ok(message) } else { Err(json(&all)) }
    });
    assert!(message.starts_with("host 127.0.0.3 "), "{message}");
    assert!(!message.contains("peer remove"), "it may just be rebooting: {message}");
    cluster.ctl_line("cluster set heal-after 10s").success();
    let message = wait_until("its removal is advised", BOUND, || {
        let message = problem(&cluster, "peer-down").0;
        if message.contains("peer remove 127.0.0.3:all") { Ok(message) } else { Err(message) }
    });
    follow(&cluster, &message);
    follow(&cluster, &problem(&cluster, "copies-share-host").0);
    wait_until_healthy(&cluster);
    cluster.assert_filled("db", 4, "a");
}

fn json(problems: &[Value]) -> Value {
    problems.into()
}

#[test]
fn the_last_of_three_hosts_is_told_the_way_out() {
    let mut cluster = start(&[1, 2, 3], 3);
    cluster.fill("db", 4, "a");
    let mut server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    client.write(0, &[b'a'; 4096]).and_then(|()| client.flush()).unwrap();
    wait_until_healthy(&cluster);
    server.kill9();
    [1, 2].into_iter().for_each(|daemon| cluster.kill9(daemon));
    wait_until("the others are called down", BOUND, || {
        let status = cluster.ctl(&["status"]);
        let is_right = status.stdout.matches(" is down").count() == 2
            && status.stdout.contains("torusctl recover")
            && !status.stdout.contains("no block lacked");
        if is_right { Ok(()) } else { Err(status) }
    });

    cluster.stop(0);
    let data_dir = cluster.data_dir(0);
    run(&binary("torusctl"), ["recover", "--yes", "--data-dir", data_dir.to_str().unwrap()], BOUND)
        .success();
    cluster.restart(0);
    cluster.wait_for_peers(1);
    cluster
        .ctl_within(BOUND, &["peer", "remove", "127.0.0.2:all", "127.0.0.3:all", "--force"])
        .success();
    let (message, all) = problem(&cluster, "peers-lost");
    assert!(!json(&all).to_string().contains("peer remove"), "{all:?}");
    follow(&cluster, &message);
    for _ in 0..cluster.peers().len() - 1 {
        follow(&cluster, &problem(&cluster, "peer-down").0);
    }
    wait_until_healthy(&cluster);
    cluster.assert_filled("db", 4, "a");
}

#[test]
fn addresses_of_one_machine_are_a_problem_until_they_have_a_zone() {
    let mut cluster = Cluster::bare("128MiB");
    for (host, machine) in [(1, "a"), (2, "b"), (3, "c"), (4, "c")] {
        cluster.add_daemon_on(host, &["--machine", machine]);
    }
    cluster.form(&ClusterOptions::default());
    cluster.fill("db", 8, "a");
    let (message, _) = problem(&cluster, "copies-share-host");
    assert!(message.contains("127.0.0.3 and 127.0.0.4") && message.contains("--zone"), "{message}");
    for daemon in [2, 3] {
        cluster.stop(daemon);
        cluster.restart_with(daemon, &["--machine", "c", "--zone", "c"]);
    }
    wait_until_healthy(&cluster);
    let peer = cluster.peers().into_iter().find(|peer| peer["host"] == "127.0.0.2").unwrap();
    let data_dir = fs::canonicalize(cluster.data_dir(1)).unwrap();
    assert_eq!(peer["data_dir"], data_dir.to_str().unwrap());
    let device = run(&tool("findmnt"), ["-nvo", "SOURCE", "-T", data_dir.to_str().unwrap()], BOUND);
    assert_eq!(peer["device"].as_str(), device.success().stdout.lines().last());

    [2, 3].into_iter().for_each(|daemon| cluster.kill9(daemon));
    cluster.assert_filled("db", 8, "a");
}

#[test]
fn blocks_on_one_host_are_a_problem_until_they_have_moved() {
    let mut cluster = start(&[1, 1], 2);
    cluster.fill("db", 8, "a");
    wait_until_healthy(&cluster);
    cluster.ctl_line("cluster set rebuild-rate 64KiB").success();
    cluster.add_daemon_on(2, &["--auto-join"]);
    problem(&cluster, "blocks-on-one-host");
    cluster.ctl_line("cluster set rebuild-rate auto").success();
    wait_until_healthy(&cluster);
}

#[test]
fn a_host_that_is_too_small_for_its_copies_is_added_with_a_warning() {
    let mut cluster = start(&[1, 1], 2);
    cluster.fill("db", 40, "a");
    cluster.set_size("32MiB");
    cluster.add_daemon_on(2, &[]);
    let added = cluster.ctl(&["peer", "add", &cluster.address(2)]).success();
    assert!(added.stdout.contains("room for 24.0 MiB: add a disk"), "{added}");
}

#[test]
fn the_blocks_of_a_dead_disk_do_not_fill_the_other_disk_of_its_host() {
    let mut cluster = start(&[1, 2, 3, 1, 2, 3], 3);
    cluster.fill("db", 104, "a");
    cluster.ctl_line("cluster set heal-after 10s").success();
    // At full speed, such a small store is full before it has reported that it is nearly full.
    cluster.ctl_line("cluster set rebuild-rate 4MiB").success();
    cluster.kill9(5);
    wait_until("the other disk has taken what it can", BOUND, || {
        let status = cluster.ctl_json(&["status"]);
        let is_idle = status["redundancy"]["bytes_per_second"] == 0;
        if cluster.used(2) >= 64 << 20 && is_idle { Ok(()) } else { Err(status) }
    });
    cluster.fill("more", 1, "b");
    let removed =
        cluster.ctl_within(BOUND, &["peer", "remove", &cluster.address(5), "--force"]).success();
    assert!(removed.stdout.contains("add a disk to the smallest host"), "{removed}");
}

#[test]
fn init_gives_two_hosts_two_copies() {
    let mut cluster = Cluster::bare("128MiB");
    [1, 2, 1, 2].iter().for_each(|host| _ = cluster.add_daemon_on(*host, &[]));
    assert_eq!(cluster.ctl_json(&["init"])["replication"], 2);
}

#[test]
fn the_cluster_is_healthy_soon_after_a_removed_peer_is_stopped() {
    let mut cluster = start(&[1, 1, 1], 2);
    cluster.fill("db", 4, "a");
    cluster.ctl_within(BOUND, &["peer", "remove", &cluster.address(2)]).success();
    wait_until_healthy(&cluster);
    run(&binary("torusctl"), ["-C", &cluster.address(2), "health"], BOUND).success();
    cluster.stop(2);
    wait_until_healthy(&cluster);
}
