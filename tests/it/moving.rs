//! Peers get new addresses and larger disks.

use std::fs;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, Process, copy_dir, wait_until};

use crate::joining::wait_for_log;
use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(60);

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

/// Exchanges the data directories of two stopped daemons.
fn swap(cluster: &Cluster, [first, second]: [usize; 2]) {
    let [first, second, spare] = [first, second, 9].map(|index| cluster.data_dir(index));
    for (from, to) in [(&first, &spare), (&second, &first), (&spare, &second)] {
        fs::rename(from, to).unwrap();
    }
}

/// What a wrong start must not change.
fn registrations(cluster: &Cluster) -> String {
    let dump = cluster.ctl_json(&["metadata", "dump"]);
    let peers = dump["peers"].as_array().unwrap().iter();
    let peers: Vec<_> =
        peers.map(|peer| format!("{} {}", peer["address"], peer["size_blocks"])).collect();
    format!("{peers:?} {}", cluster.ctl_json(&["ring", "get"]))
}

/// Starts a daemon without waiting for its port, as it may use another.
fn start(cluster: &Cluster, index: usize, name: &str, arguments: &[&str]) -> Process {
    let log = cluster.folder().join(format!("{name}.log"));
    Process::start(name, cluster.daemon_command(index).args(arguments), &log)
}

#[test]
fn two_disks_of_a_host_run_in_each_others_mount_points() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "64MiB", ..Default::default() });
    cluster.fill("disk", 4, "a");
    let before = registrations(&cluster);
    cluster.stop(1);
    cluster.stop(2);
    swap(&cluster, [1, 2]);
    // The size and the class are meant for the other disk.
    cluster.set_size("96MiB");
    let first = start(&cluster, 1, "first", &["--class", "other"]);
    wait_for_log(&first, "the store is open");
    let second = start(&cluster, 2, "second", &[]);
    cluster.wait_for_health(0);
    assert!(second.log().contains("disks are in each other's mount points"), "{}", second.log());
    assert_eq!(registrations(&cluster), before);
    cluster.kill9(0);
    cluster.assert_filled("disk", 4, "a");

    // A copy in the place of another disk does not run beside its original.
    fs::rename(cluster.data_dir(0), cluster.data_dir(8)).unwrap();
    first.pause();
    copy_dir(&cluster.data_dir(1), &cluster.data_dir(0));
    first.resume();
    let mut copy = start(&cluster, 0, "copy", &[]);
    assert_eq!(copy.wait(BOUND), FAILURE, "{}", copy.log());
    assert!(copy.log().contains("has the same identity as this one"), "{}", copy.log());
}

#[test]
fn a_move_to_the_address_of_another_peer_is_refused_and_leaves_no_trace() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "64MiB", ..Default::default() });
    let elsewhere = cluster.add_daemon_on(2, &[]);
    cluster.wait_for_peers(4);
    let before = registrations(&cluster);
    cluster.stop(2);
    cluster.stop(elsewhere);
    swap(&cluster, [2, elsewhere]);
    cluster.set_size("96MiB");
    let former = cluster.address(elsewhere);
    for (name, arguments) in [("unexplained", &[][..]), ("moved", &["--moved-from", &former])] {
        let mut refused = start(&cluster, 2, name, arguments);
        assert_eq!(refused.wait(BOUND), FAILURE, "{}", refused.log());
        assert!(refused.log().contains("has the data of disk 4,"), "{}", refused.log());
    }

    swap(&cluster, [2, elsewhere]);
    cluster.set_size("64MiB");
    cluster.restart(2);
    cluster.restart(elsewhere);
    cluster.wait_for_peers(4);
    // The store would not open with its former size if it had grown.
    assert_eq!(registrations(&cluster), before);
    // The peer that has tried to move votes for its host, so now the metadata needs it.
    cluster.kill9(0);
    cluster.create_volume("disk", "16MiB");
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
