//! Deleted volumes can be brought back, until their space is needed.

use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, wait_until};

use crate::refused::{FAILURE, assert_refused};

#[test]
fn a_deleted_volume_survives_restarts_and_the_loss_of_a_peer() {
    let mut cluster =
        Cluster::start(&ClusterOptions { replication: 2, size: "256MiB", ..Default::default() });
    cluster.fill("disk", 8, "a");
    for line in ["snapshot create disk@s", "volume clone disk@s copy", "volume delete --force *"] {
        cluster.ctl_line(line).success();
    }
    assert!(cluster.volumes().is_empty());
    assert!(cluster.try_serve("disk").is_err());
    cluster.kill9_all();
    cluster.restart_all();
    cluster.wait_for_health(0);
    cluster.kill9(2);
    cluster.wait_for_health(1);
    cluster.ctl(&["peer", "remove", "--force", &cluster.address(2)]).success();
    cluster.ctl_line("wait --healthy").success();
    assert!(cluster.used(0).min(cluster.used(1)) >= 8 << 20, "the copies were not made again");

    cluster.create_volume("disk", "1MiB");
    assert!(cluster.ctl_line("volume undelete copy").stderr.contains("undelete that one first"));
    assert_refused(&cluster.ctl_line("volume undelete disk"), FAILURE, "--as");
    cluster.ctl_line("volume undelete disk --as old").success();
    cluster.ctl_line("volume undelete copy").success();
    for source in ["old", "old@s", "copy"] {
        cluster.assert_filled(source, 8, "a");
    }
    cluster.ctl_line("volume delete --force old copy").success();
    cluster.ctl_line("volume purge old").success();
    assert_refused(&cluster.ctl_line("volume undelete copy"), FAILURE, "no such deleted volume");
    wait_until("the space is free", Duration::from_secs(60), || match cluster.used(0) {
        0 => Ok(()),
        used => Err(used),
    });
}

#[test]
fn only_as_many_deleted_volumes_go_as_there_is_need_for() {
    let cluster = Cluster::start(&ClusterOptions {
        daemons: 1,
        replication: 1,
        size: "128MiB",
        ..Default::default()
    });
    cluster.fill("young", 8, "a");
    cluster.fill("old", 32, "b");
    cluster.ctl_line("volume delete old").success();
    cluster.ctl_line("volume delete young").success();
    cluster.fill("new", 32, "c");
    wait_until("there is room", Duration::from_secs(60), || match cluster.used(0) >> 20 {
        ..50 => Ok(()),
        used => Err(used),
    });
    // It would purge the next one now.
    cluster.run_worker("trash");
    assert!(cluster.ctl_line("audit").stdout.contains("purge volume old (ID 2) to make room"));
    cluster.ctl_line("volume undelete young").success();
    cluster.assert_filled("young", 8, "a");
}

#[test]
fn the_deleted_volume_of_a_killed_client_keeps_its_writes_and_blocks_no_drain() {
    let mut cluster =
        Cluster::start(&ClusterOptions { replication: 2, size: "256MiB", ..Default::default() });
    cluster.create_volume("disk", "1MiB");
    let mut server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    client.write_through(0, &[b'a'; 1 << 20]).unwrap();
    server.kill9();
    wait_until("the lock has expired", Duration::from_secs(60), || {
        let deleted = cluster.ctl_line("volume delete disk");
        if deleted.code == 0 { Ok(()) } else { Err(deleted) }
    });
    cluster.ctl(&["peer", "drain", &cluster.address(2)]).success();
    cluster.ctl_line("volume undelete disk").success();
    cluster.assert_filled("disk", 1, "a");
}
