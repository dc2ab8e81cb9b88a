//! The blocks of a dead peer are copied to others without a command.

use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, History, Random, wait_until};

use crate::load::Load;

const BOUND: Duration = Duration::from_secs(90);
/// Pages that are written repeatedly: 16 MiB.
const PAGES: u64 = 4096;

/// Waits until the ring has this many members that are away.
#[track_caller]
pub(crate) fn wait_for_away(cluster: &Cluster, count: usize) {
    wait_until(&format!("{count} members are away"), BOUND, || {
        let ring = cluster.ctl_json(&["ring", "get"]);
        let members = ring["members"].as_array().unwrap();
        let away = members.iter().filter(|member| member["away"] == true).count();
        if away == count { Ok(()) } else { Err(ring) }
    });
}

/// Waits until every block has `copies` copies, as `torusctl status` counts them.
#[track_caller]
pub(crate) fn wait_for_all_copies(cluster: &Cluster, copies: &str) {
    wait_until("all blocks have their copies", BOUND, || {
        let redundancy = &cluster.ctl_json(&["status"])["redundancy"];
        let is_complete = redundancy["incomplete_blocks"] == 0 && redundancy["blocks"][copies] != 0;
        if is_complete { Ok(()) } else { Err(redundancy.clone()) }
    });
}

/// Waits until all peers have sessions. Before that, nobody misses them.
#[track_caller]
pub(crate) fn wait_for_sessions(cluster: &Cluster) {
    wait_until("all peers have sessions", BOUND, || {
        let peers = cluster.peers();
        let has_session = |peer: &serde_json::Value| peer["presence"] == "present";
        if peers.iter().all(has_session) { Ok(()) } else { Err(format!("{peers:?}")) }
    });
}

#[test]
fn two_peers_die_one_after_another_and_return() {
    let options = ClusterOptions { daemons: 5, replication: 3, ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    cluster.ctl(&["cluster", "set", "heal-after", "10s"]).success();
    cluster.create_volume("disk", "64MiB");
    let mut history = History::new(PAGES);
    let mut random = Random::seeded(21);
    // The first has the leader, the second may be any.
    let leader = cluster.leader();
    let dead = [leader, (leader + 1) % 5];
    for (count, &peer) in (1..).zip(&dead) {
        let server = cluster.serve("disk");
        let load = Load::start(server.connect().unwrap(), history, Random(random.draw()));
        load.wait_for(500);
        cluster.kill9(peer);
        wait_for_away(&cluster, count);
        load.wait_for(500);
        let report = load.finish();
        report.result.expect("no error");
        println!("the longest request took {:.1?}", report.longest_pause);
        server.stop();
        history = report.history;
        println!("{} blocks have all copies", cluster.wait_for_balance());
    }

    let moved = cluster.blocks_moved();
    for peer in dead {
        cluster.restart(peer);
    }
    wait_for_away(&cluster, 0);
    // They also have blocks that were deleted while they were away. The writer will delete them.
    cluster.wait_for_repair();
    let (moved, kept) = (cluster.blocks_moved() - moved, cluster.used(dead[1]) >> 19);
    println!("{moved} blocks were copied for the return, {kept} are on the second peer");
    let server = cluster.serve("disk");
    let prefix = history.check(&mut server.connect().unwrap()).unwrap();
    assert_eq!(prefix.last, prefix.issued);
    server.stop();
}

#[test]
fn a_peer_keeps_its_blocks_and_its_place_while_it_is_away() {
    let options = ClusterOptions { daemons: 4, replication: 2, ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    cluster.ctl(&["cluster", "set", "heal-after", "10s"]).success();
    // It has no garbage, so the peers leave its blocks alone.
    cluster.fill("disk", 12, "a");
    cluster.wait_for_balance();

    let absent = (cluster.leader() + 1) % 4;
    let used = cluster.used(absent);
    cluster.stop(absent);
    wait_for_away(&cluster, 1);
    cluster.wait_for_balance();
    // A copy is listed before its sync, and counted after it.
    cluster.run_worker("rebalance");
    let moved = cluster.blocks_moved();
    assert!(moved > 0, "nothing was copied");
    cluster.restart(absent);
    wait_for_away(&cluster, 0);
    cluster.wait_for_balance();
    assert_eq!(cluster.blocks_moved(), moved, "its copies were still valid");
    assert_eq!(cluster.used(absent), used);
}

#[test]
fn nobody_is_advised_to_remove_a_peer_that_was_heard_just_now() {
    let mut cluster = Cluster::start(&ClusterOptions::default());
    let silent = (cluster.leader() + 1) % 3;
    wait_for_sessions(&cluster);
    cluster.pause(silent);
    let status = cluster.ctl(&["status"]).success();
    assert!(status.stdout.contains("does not answer this host"), "{status}");
    assert!(!status.stdout.contains("peer remove"), "{status}");
    cluster.ctl_line("cluster set heal-after 10s").success();
    wait_until("it has been gone for longer than a reboot takes", BOUND, || {
        let status = cluster.ctl(&["status"]);
        if status.stdout.contains("peer remove") { Ok(()) } else { Err(status) }
    });
    cluster.resume(silent);
    cluster.wait_for_health(0);
}

#[test]
fn the_used_space_does_not_grow_when_a_host_falls_silent() {
    let mut cluster = Cluster::bare("256MiB");
    (1..=4).for_each(|host| _ = cluster.add_daemon_on(host, &[]));
    cluster.form(&ClusterOptions { replication: 2, ..ClusterOptions::default() });
    cluster.fill("db", 16, "d");
    wait_for_sessions(&cluster);
    let space = |cluster: &Cluster, silent: u64, is_ready: &dyn Fn(&Value) -> bool| {
        let space = wait_until("the space is known", BOUND, || {
            let space = cluster.ctl_json(&["space"]);
            if space["silent_peers"] == silent && is_ready(&space) { Ok(space) } else { Err(space) }
        });
        ["usable", "used", "free"].map(|field| space[field].as_u64().unwrap())
    };
    let [usable, used, free] = space(&cluster, 0, &|_| true);
    assert!(used + free == usable && used >= 16 << 20, "{usable} {used} {free}");
    cluster.pause((cluster.leader() + 1) % 4);
    let after = space(&cluster, 1, &|space| space["free"].as_u64().unwrap() < free / 5 * 4);
    assert!(after[0] == usable && after[1].abs_diff(used) < used / 2, "{after:?}, before {used}");
}

#[test]
fn settings_are_checked_and_maintenance_is_shown() {
    let cluster = Cluster::start(&ClusterOptions::default());
    let refused = cluster.ctl(&["cluster", "set", "heal-after", "1s"]);
    assert!(refused.code != 0 && refused.stderr.contains("10 seconds"), "{refused}");
    cluster.ctl(&["cluster", "maintenance", "on"]).success();
    let health = cluster.ctl(&["health"]);
    assert!(health.stdout.contains("maintenance off"), "{health}");
    // Scripts for rolling restarts wait for the copies.
    cluster.ctl(&["wait", "--healthy", "--timeout", "20s"]).success();
    cluster.ctl(&["cluster", "maintenance", "off"]).success();
    assert_eq!(cluster.ctl(&["health"]).code, 0);
    assert_eq!(cluster.ctl_json(&["cluster", "get"])["heal_after_ms"], 600_000);
}

#[test]
fn the_blocks_of_a_failed_store_are_copied_while_its_daemon_goes_on() {
    let options = ClusterOptions { daemons: 4, replication: 2, ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    cluster.ctl(&["cluster", "set", "heal-after", "10s"]).success();
    cluster.create_volume("disk", "64MiB");
    let server = cluster.serve("disk");
    let mut history = History::new(PAGES);
    let mut client = server.connect().unwrap();
    history.flushed_writes(&mut client, &mut Random::seeded(23), 1000).unwrap();
    let failed = (cluster.leader() + 1) % 4;
    wait_for_sessions(&cluster);
    std::fs::remove_file(cluster.data_dir(failed).join("block/data-current.blk")).unwrap();
    wait_for_away(&cluster, 1);
    let prefix = history.check(&mut client).unwrap();
    assert_eq!(prefix.last, prefix.issued);
    drop(client);
    server.stop();
    wait_for_all_copies(&cluster, "2");
    let peers = cluster.peers();
    let vote = |peer: &serde_json::Value| peer["state"] == "failed" && peer["vote"].is_string();
    assert!(peers.iter().any(vote), "{peers:?}");
}
