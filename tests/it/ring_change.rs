//! Blocks move to their new places when the ring changes.

use std::fs;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, History, NbdServer, Random, wait_until};

use crate::load::Load;

const BOUND: Duration = Duration::from_secs(60);
/// Pages that are written repeatedly: 16 MiB.
const PAGES: u64 = 4096;

/// Three daemons with two copies of each block, and a client that writes. Some blocks belong to
/// open windows and stay in place; others are covered by a checkpoint and can move.
#[track_caller]
fn cluster_under_load(seed: u64) -> (Cluster, NbdServer, Load) {
    let options = ClusterOptions { replication: 2, ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    cluster.create_volume("disk", "64MiB");
    let server = cluster.serve("disk");
    let mut random = Random::seeded(seed);
    let load = Load::start(server.connect().unwrap(), History::new(PAGES), Random(random.draw()));
    let history = close(server, load);
    let server = cluster.serve("disk");
    let load = Load::start(server.connect().unwrap(), history, Random(random.draw()));
    load.wait_for(500);
    (cluster, server, load)
}

/// Ends the client and closes the volume, so that no open window keeps blocks in place. The client
/// must have had no error.
#[track_caller]
fn close(server: NbdServer, load: Load) -> History {
    load.wait_for(500);
    let report = load.finish();
    report.result.expect("no error");
    println!("the longest request took {:.1?}", report.longest_pause);
    server.stop();
    report.history
}

/// Waits until a block was moved while the client writes.
#[track_caller]
fn wait_for_a_move(cluster: &Cluster) {
    wait_until("a block is moved", BOUND, || match cluster.blocks_moved() {
        0 => Err("none is"),
        _ => Ok(()),
    });
}

#[track_caller]
fn assert_all_there(cluster: &mut Cluster, mut history: History) {
    let server = cluster.serve("disk");
    let prefix = history.check(&mut server.connect().unwrap()).unwrap();
    assert_eq!(prefix.last, prefix.issued);
    server.stop();
}

#[test]
fn a_plan_says_what_would_move_and_changes_nothing() {
    let options = ClusterOptions { replication: 2, size: "256MiB", ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    cluster.create_volume("disk", "64MiB");
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    client.write(8 << 20, &[1; 1 << 20]).unwrap();
    drop(client);
    server.stop();
    let ring = cluster.ctl_json(&["ring", "get"]);
    let address = cluster.address(1);
    let plan = cluster.ctl(&["ring", "plan", "--remove", &address]).success().stdout;
    assert!(plan.contains("0.0 %") && plan.contains("would be copied"), "{plan}");
    assert!(!plan.contains("Warning"), "{plan}");
    let other = cluster.address(2);
    let plan = cluster.ctl_json(&["ring", "plan", "--remove", &address, "--remove", &other]);
    let warning = plan["warnings"][0].as_str();
    assert!(warning.is_some_and(|text| text.contains("would be refused")), "{plan}");
    let plan = cluster.ctl_json(&["ring", "plan", "--weight", &format!("{address}=512MiB")]);
    let peers = plan["peers"].as_array().expect("a list");
    assert!(peers.iter().any(|peer| peer["permille_then"].as_u64() > Some(350)), "{plan}");
    assert_eq!(cluster.ctl_json(&["ring", "get"]), ring);

    let explained = cluster.ctl(&["ring", "explain", "disk", "8MiB"]).success().stdout;
    assert_eq!(explained.matches(" yes").count(), 2, "{explained}");
    assert!(explained.contains("place 1") && explained.contains("no place"), "{explained}");
    let hole = cluster.ctl(&["ring", "explain", "disk", "32MiB"]).success().stdout;
    assert!(hole.contains("no data"), "{hole}");
}

#[test]
fn a_fourth_daemon_gets_its_share_while_a_client_writes() {
    let (mut cluster, server, load) = cluster_under_load(6);
    let fourth = cluster.add_daemon();
    cluster.wait_for_peers(4);
    cluster.ctl(&["peer", "add", &cluster.address(fourth)]).success();
    wait_for_a_move(&cluster);
    let history = close(server, load);

    let blocks = cluster.wait_for_balance();
    println!("{blocks} blocks");
    assert!(cluster.used(fourth) > 0, "the fourth daemon has received no blocks");
    assert_all_there(&mut cluster, history);
}

#[test]
fn a_peer_is_drained_while_a_client_writes() {
    let (mut cluster, server, load) = cluster_under_load(7);
    let removed = 2;
    assert!(cluster.used(removed) > 0, "nothing to drain");
    cluster.ctl(&["peer", "drain", "--no-wait", &cluster.address(removed)]).success();
    wait_for_a_move(&cluster);
    let history = close(server, load);

    cluster.wait_for_balance();
    assert_eq!(cluster.used(removed), 0);
    cluster.stop(removed);
    assert_all_there(&mut cluster, history);
}

#[test]
fn a_move_continues_after_its_target_was_killed() {
    let (mut cluster, server, load) = cluster_under_load(8);
    let fourth = cluster.add_daemon();
    cluster.wait_for_peers(4);
    cluster.ctl(&["peer", "add", &cluster.address(fourth)]).success();
    wait_for_a_move(&cluster);
    cluster.kill9(fourth);
    load.wait_for(500);
    cluster.restart(fourth);
    let history = close(server, load);

    cluster.wait_for_peers(4);
    cluster.wait_for_balance();
    assert_all_there(&mut cluster, history);
}

#[test]
fn flushed_writes_survive_client_crashes_during_ring_changes() {
    let (mut cluster, mut server, mut load) = cluster_under_load(12);
    let mut random = Random::seeded(13);
    let fourth = cluster.add_daemon();
    cluster.wait_for_peers(4);
    for round in 0..4 {
        // The log of each round starts under one ring and ends under another.
        let step: &[&str] = if round % 2 == 0 { &["add"] } else { &["drain", "--no-wait"] };
        let address = cluster.address(fourth);
        cluster.ctl(&[&["peer"], step, &[&address]].concat()).success();
        load.wait_for(random.within(1..500));
        server.kill9();
        let mut history = load.finish().history;
        server = cluster.serve("disk");
        let mut client = server.connect().unwrap();
        history.check(&mut client).unwrap_or_else(|err| panic!("round {round}: {err}"));
        load = Load::start(client, history, Random(random.draw()));
        load.wait_for(random.within(1..500));
    }
    let history = close(server, load);
    assert_all_there(&mut cluster, history);
}

#[test]
fn waiting_for_health_moves_the_blocks_of_dead_clients_or_names_their_volumes() {
    let options = ClusterOptions { replication: 2, size: "256MiB", ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    let key = cluster.folder().join("key");
    fs::write(&key, "a passphrase for this test").unwrap();
    let key = key.to_str().unwrap();
    cluster.ctl(&["volume", "create", "secret", "64MiB", "--encrypt", "--key-file", key]).success();
    cluster.create_volume("disk", "64MiB");
    let content = vec![7; 16 << 20];
    for arguments in [&["secret", "--key-file", key][..], &["disk"]] {
        let mut server = cluster.serve_all(arguments);
        let mut client = server.connect().unwrap();
        client.write(0, &content).unwrap();
        client.flush().unwrap();
        server.kill9();
    }
    let fourth = cluster.add_daemon();
    cluster.wait_for_peers(4);
    cluster.ctl(&["peer", "add", &cluster.address(fourth)]).success();

    wait_until("only the volume that needs a key is left", BOUND, || {
        let waited = cluster.ctl(&["wait", "--healthy", "--timeout", "3s"]);
        assert_ne!(waited.code, 0, "{waited}");
        if waited.stderr.contains("are opened again: secret)") { Ok(()) } else { Err(waited) }
    });
    cluster.serve_all(&["secret", "--key-file", key]).stop();
    cluster.wait_until_healthy(BOUND);
    let server = cluster.serve("disk");
    assert!(server.connect().unwrap().read(0, 16 << 20).unwrap() == content);
    server.stop();
}

#[test]
fn a_peer_is_drained_of_blocks_of_a_dead_client() {
    let (mut cluster, mut server, load) = cluster_under_load(14);
    server.kill9();
    let mut history = load.finish().history;
    let server = cluster.serve("disk");
    history.check(&mut server.connect().unwrap()).unwrap();
    server.stop();
    let removed = 2;
    cluster.ctl(&["peer", "drain", "--no-wait", &cluster.address(removed)]).success();
    wait_until("the drained peer holds nothing", BOUND, || match cluster.used(removed) {
        0 => Ok(()),
        _ => Err(cluster.ctl(&["peer", "blocks", &cluster.address(removed), "--with-places"])),
    });
    cluster.stop(removed);
    assert_all_there(&mut cluster, history);
}
