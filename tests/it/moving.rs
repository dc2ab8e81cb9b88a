//! Peers get new addresses and larger disks.

use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, wait_until};

use crate::refused::{FAILURE, assert_refused};

#[test]
fn one_peer_and_then_all_peers_move_to_new_addresses() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "128MiB", ..Default::default() });
    cluster.fill("disk", 4, "a");
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    cluster.stop(1);
    let former = cluster.change_address(1);
    cluster.restart_with(1, &["--moved-from", &former]);
    cluster.wait_for_health(0);
    // Now the metadata and the client need the peer that has moved.
    cluster.kill9(2);
    client.write_through(0, &vec![b'b'; 4 << 20]).unwrap();
    drop(client);
    server.stop();

    cluster.kill9(0);
    cluster.kill9(1);
    let former = [0, 1, 2].map(|index| cluster.change_address(index));
    let all = [0, 1, 2].map(|index| cluster.address(index)).join(",");
    for (index, former) in former.iter().enumerate() {
        cluster.restart_with(index, &["--moved-from", former, "--join", &all]);
    }
    cluster.wait_for_health(0);
    cluster.kill9_all();
    cluster.restart_all();
    cluster.wait_for_health(0);
    assert_eq!(cluster.ctl_json(&["status"])["generation"], 1);
    cluster.assert_filled("disk", 4, "b");
}

#[test]
fn the_weight_follows_the_size_unless_it_was_set() {
    let mut cluster = Cluster::start(&ClusterOptions {
        daemons: 1,
        replication: 1,
        size: "64MiB",
        ..Default::default()
    });
    let weight_with = |cluster: &mut Cluster, size, blocks: u64| {
        cluster.stop(0);
        cluster.set_size(size);
        cluster.restart(0);
        wait_until("the peer has registered", Duration::from_secs(30), || {
            let dump = cluster.ctl_json(&["metadata", "dump"]);
            if dump["peers"][0]["size_blocks"] == blocks { Ok(()) } else { Err(dump) }
        });
        cluster.ctl_json(&["ring", "get"])["members"][0]["weight"].clone()
    };
    assert_eq!(weight_with(&mut cluster, "96MiB", 192), 192);
    assert_refused(&cluster.ctl_line("ring set-weight 1=1TiB"), FAILURE, "has only 96.0 MiB");
    cluster.ctl_line("ring set-weight 1=32MiB").success();
    assert_eq!(weight_with(&mut cluster, "128MiB", 256), 64);
}
