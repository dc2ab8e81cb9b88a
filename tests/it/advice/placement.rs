//! Problems of the ring, and of the classes and codes that it must carry.

use super::*;

#[test]
fn a_ring_is_built_up() {
    let cluster = &mut Cluster::bare("64MiB");
    cluster.add_daemon();
    cluster.torusctl("init --no-ring --replication 1").success();
    cluster.wait_for_peers(1);
    follow_command(cluster, "no-storage", "peer add");
    cluster.fill("db", 2, "d");
    cluster.add_daemon();
    follow_command(cluster, "peer-unused", "peer add");

    cluster.torusctl("cluster set copies 2").success();
    cluster.wait_until_healthy(BOUND);
    cluster.pause_worker("rebalance");
    cluster.torusctl("cluster set copies 1").success();
    let _drain = cluster.ctl_begin(&["peer", "drain", &cluster.address(1)]);
    let words = "keep it running";
    follow(cluster, "peer-draining", words, |cluster, _| cluster.resume_worker("rebalance"));
}

#[test]
fn copies_are_fitted_to_the_peers_and_hosts() {
    let cluster = &mut Cluster::bare("64MiB");
    cluster.add_daemon();
    cluster.torusctl("init --replication 2").success();
    cluster.fill("db", 1, "d");
    follow_command(cluster, "too-few-peers", "cluster set copies");

    [1, 2].iter().for_each(|host| add_disk(cluster, *host, &[]));
    cluster.torusctl("cluster set copies 3").success();
    follow_command(cluster, "copies-share-host", "cluster set copies");
    cluster.torusctl("cluster set copies 3").success();
    follow(cluster, "copies-share-host", "add a host", |cluster, _| add_disk(cluster, 3, &[]));
}

#[test]
fn a_third_host_gets_a_third_copy() {
    let cluster = &mut start(&[1, 2], 2);
    cluster.fill("db", 1, "d");
    assert_eq!(messages(&cluster.torusctl("--json health"), "third-copy-possible"), [""; 0]);
    add_disk(cluster, 3, &["--class", "ssd"]);
    follow_command(cluster, "third-copy-possible", "cluster set copies");
}

#[test]
fn classes_are_chosen_and_get_disks() {
    let cluster = &mut start(&[1], 1);
    cluster.fill("db", 1, "d");
    add_disk(cluster, 1, &["--class", "hdd"]);
    follow(cluster, "mixed-classes", "(db): run", |cluster, message| {
        cluster.torusctl(&command(message, "volume set").replace("VOLUME", "db")).success();
    });

    restart_with(cluster, 1, &["--class", "nvme"]);
    follow(cluster, "class-too-small", "add a disk of that class", |cluster, _| {
        add_disk(cluster, 1, &["--class", "hdd"]);
    });

    cluster.torusctl("cluster set class nvme").success();
    restart_with(cluster, 1, &["--class", "ssd"]);
    follow(cluster, "defaults-unusable", "change them with", |cluster, message| {
        cluster
            .torusctl(&command(message, "cluster set").replace("SETTING VALUE", "class ssd"))
            .success();
    });
}

#[test]
fn a_code_gets_zones_or_is_changed() {
    let cluster = &mut Cluster::bare("64MiB");
    for (host, zone) in [(1, "a"), (2, "b"), (3, "b")] {
        cluster.add_daemon_on(host, &["--zone", zone]);
    }
    let init = &["--voters", "1"];
    cluster.form(&ClusterOptions { replication: 2, init, ..ClusterOptions::default() });
    cluster.fill("db", 1, "d");
    cluster.torusctl("volume set db --cold-code 2+1").success();
    follow(cluster, "pieces-share-zone", "add disks in other zones", |cluster, _| {
        add_disk(cluster, 4, &["--zone", "c"]);
    });

    cluster.torusctl("volume set db --cold-code 2+2").success();
    cluster.stop(2);
    cluster.torusctl(&format!("peer remove {} --force", cluster.address(2))).success();
    follow(cluster, "code-too-wide", "change the code with", |cluster, message| {
        cluster
            .torusctl(
                &command(message, "volume set").replace("VOLUME", "db").replace("CODE", "2+1"),
            )
            .success();
    });
}
