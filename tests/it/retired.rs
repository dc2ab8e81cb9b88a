//! Volumes are cloned while they are in use, and deleted before their clones.

use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, wait_until};

#[test]
fn a_deleted_volume_stays_for_its_clones_and_then_frees_its_space() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "256MiB", ..Default::default() });
    cluster.fill("base", 4, "a");
    let server = cluster.serve("base");
    let mut client = server.connect().unwrap();
    client.write(0, &vec![b'b'; 4 << 20]).unwrap();
    wait_until("the cluster has its level", Duration::from_secs(30), || {
        let clone = cluster.ctl_line("volume clone base live");
        if clone.code == 0 { Ok(()) } else { Err(clone) }
    });
    client.write(0, &vec![b'c'; 4 << 20]).unwrap();
    drop(client);
    server.stop();
    cluster.snapshot(&["base@last"]);
    cluster.ctl_line("volume clone base@last second").success();

    let deleted = cluster.ctl_json(&["snapshot", "delete", "base@last", "--when-unused"]);
    assert_eq!(deleted["kept_as"], "deleted-2-last");
    cluster.ctl_line("volume delete base --when-unused").success();
    cluster.ctl_line("volume undelete base").success();
    cluster.ctl_line("volume delete base --when-unused").success();
    assert_eq!(cluster.volumes(), ["deleted-1-base", "live", "second"]);
    cluster.kill9_all();
    cluster.restart_all();
    cluster.wait_for_peers(3);
    cluster.assert_filled("live", 4, "b");
    cluster.assert_filled("second", 4, "c");

    cluster.ctl_line("volume delete live second").success();
    assert_eq!(cluster.volumes(), Vec::<String>::new());
    cluster.ctl_line("volume purge base").success();
    cluster.wait_for_space(0);
}

#[test]
fn the_last_deletion_is_undone_first() {
    let cluster =
        Cluster::start(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() });
    for line in [
        "volume create twice 1MiB",
        "volume delete twice",
        "volume create twice 2MiB",
        "volume clone twice heir",
        "volume delete twice --when-unused",
        "volume undelete twice",
    ] {
        wait_until("the cluster has its level", Duration::from_secs(30), || {
            let output = cluster.ctl_line(line);
            if output.code == 0 { Ok(()) } else { Err(output) }
        });
    }
    assert_eq!(cluster.info("twice")["size"], 2 << 20);
}

#[test]
fn a_pattern_deletes_a_clone_together_with_the_parent_that_was_kept_for_it() {
    let cluster = Cluster::start(&ClusterOptions { size: "256MiB", ..Default::default() });
    cluster.fill("base", 1, "a");
    for line in [
        "volume clone base copy",
        "volume delete base --when-unused",
        "volume delete * --force --now",
    ] {
        cluster.ctl_line(line).success();
    }
    assert_eq!(
        cluster.ctl_json(&["volume", "list", "--deleted"])["volumes"],
        serde_json::json!([])
    );
    assert!(cluster.volumes().is_empty());
}
