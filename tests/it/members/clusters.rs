//! A user has credentials of two clusters, and programs stay in one of them.

use std::fs;

use torus_tests::{Cluster, ClusterOptions, Process, binary, free_port, run, wait_until};

use super::{BOUND, alone, small, wait_for_voters};
use crate::refused::{USAGE, assert_refused};

/// Installs the host of a daemon anew, with a cluster of its own.
fn replace_by_stranger(cluster: &mut Cluster, index: usize, security: &[&str]) -> Process {
    cluster.kill9(index);
    fs::remove_dir_all(cluster.data_dir(index)).unwrap();
    let log = cluster.folder().join("stranger.log");
    let stranger = Process::start("stranger", &mut cluster.daemon_command(index), &log);
    wait_until("it begins a cluster", BOUND, || {
        let init = alone(cluster, index, &[security, &["init", "--replication", "1"]].concat());
        if init.code == 0 { Ok(()) } else { Err(init) }
    });
    stranger
}

fn check_programs_stay(is_insecure: bool) {
    let mut cluster = Cluster::start(&ClusterOptions { replication: 3, is_insecure, ..small(3) });
    let security: &[&str] = if is_insecure { &["--insecure"] } else { &[] };
    wait_for_voters(&cluster, 3, BOUND);
    cluster.create_volume("db", "16MiB");
    // A program that has called the leader asks at its address first.
    let gone = cluster.leader();
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    client.write_through(0, &[b'a'; 4096]).unwrap();

    let _stranger = replace_by_stranger(&mut cluster, gone, security);
    client.write_through(4096, &[b'b'; 4096]).unwrap();
    drop(client);
    server.stop();
    for index in (0..3).filter(|index| *index != gone) {
        let ctl = |line: &[&str]| alone(&cluster, index, &[security, line].concat()).success();
        let content = ctl(&["volume", "export", "db", "-"]).stdout;
        assert!(content.starts_with(&("a".repeat(4096) + &"b".repeat(4096))));
        ctl(&["volume", "create", &format!("through-{index}"), "16MiB"]);
    }
    assert_eq!(cluster.volumes().len(), 3);
    let listed = alone(&cluster, gone, &[security, &["volume", "list"]].concat()).success();
    assert!(!listed.stdout.contains("through"), "{listed}");

    // The cluster that has had both addresses is meant, although the other one comes first.
    let both = [gone, (gone + 1) % 3].map(|index| cluster.address(index)).join(",");
    let ctl = |line: &[&str]| {
        run(&binary("torusctl"), [&["-C", &both], security, line].concat(), BOUND).success()
    };
    let listed = ctl(&["volume", "list"]);
    assert!(listed.stdout.contains("through"), "{listed}");
    if !is_insecure {
        let authority = |token: &str| token.split('-').nth(1).unwrap().to_owned();
        let own = alone(&cluster, (gone + 1) % 3, &["token", "create"]).success().stdout;
        assert_eq!(authority(&ctl(&["token", "create"]).stdout), authority(&own));
    }
}

#[test]
fn programs_ignore_another_cluster_at_the_address_of_a_member() {
    check_programs_stay(false);
}

#[test]
fn programs_ignore_it_without_tls_too() {
    check_programs_stay(true);
}

#[test]
fn addresses_of_two_unrelated_clusters_are_refused() {
    let clusters = [(); 2].map(|()| Cluster::start(&small(1)));
    let both = clusters.each_ref().map(|cluster| cluster.address(0)).join(",");
    for line in [&["volume", "create", "db", "16MiB"][..], &["status"], &["token", "create"]] {
        let outcome = run(&binary("torusctl"), [&["-C", &both], line].concat(), BOUND);
        assert_refused(&outcome, USAGE, "several clusters");
    }
    let served = run(&binary("torusblk"), ["-C", &both, "nbdserve", "db"], BOUND);
    assert!(served.code == USAGE && served.stderr.contains("several clusters"), "{served}");
    assert!(clusters.iter().all(|cluster| cluster.volumes().is_empty()));

    // The cluster that was meant may be the one that is down.
    let one_down = format!("{},127.0.0.1:{}", clusters[0].address(0), free_port());
    let listed = run(&binary("torusctl"), ["-C", &one_down, "volume", "list"], BOUND).success();
    assert!(listed.stderr.contains("which has no member at"), "{listed}");
    let two_down = format!("{one_down},127.0.0.1:{}", free_port());
    let created =
        run(&binary("torusctl"), ["-C", &two_down, "volume", "create", "db", "16MiB"], BOUND);
    assert_refused(&created, crate::refused::FAILURE, "so it may be another one");
    let served = run(&binary("torusblk"), ["-C", &two_down, "nbdserve", "db"], BOUND);
    assert!(served.stderr.contains("so it may be another one"), "{served}");
}
