//! Problems of space. A store of 64 MiB is nearly full with 32 MiB, and full with 48 MiB.

use torus_tests::NbdClient;

use super::*;
use crate::transfer::import_of;

#[track_caller]
fn write_until_refused(client: &mut NbdClient) {
    let data = vec![7; 1 << 20];
    let mut offsets = (0..client.size()).step_by(data.len());
    let error = offsets.find_map(|offset| client.write_through(offset, &data).err());
    assert_eq!(error.map(|error| error.kind()), Some(std::io::ErrorKind::StorageFull));
}

/// Fills the only store under a client, and applies one of the remedies that both problems offer.
#[track_caller]
fn check_full([of_volume, of_peer]: [&str; 2], act: fn(&mut Cluster)) {
    let cluster = &mut start(&[1], 1);
    cluster.fill("old", 30, "o");
    cluster.create_volume("db", "32MiB");
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    write_until_refused(&mut client);
    follow(cluster, "volume-full", of_volume, |cluster, _| {
        follow(cluster, "peer-full", of_peer, |cluster, _| act(cluster));
    });
    wait_until("writes are accepted", BOUND, || client.write_through(0, &[8; 4096]));
}

#[test]
fn a_full_store_is_enlarged() {
    check_full(["give the full daemons a larger --size", "with a larger --size"], |cluster| {
        cluster.set_size("128MiB");
        restart_with(cluster, 0, &[]);
    });
}

#[test]
fn a_full_store_is_joined_by_another() {
    check_full(["add disks", "add a disk to its host"], |cluster| {
        cluster.set_size("192MiB");
        add_disk(cluster, 1, &[]);
    });
}

#[test]
fn a_full_store_loses_a_volume() {
    check_full(["delete volumes"; 2], |cluster| {
        cluster.torusctl("volume delete old").success();
    });
}

#[test]
fn a_loan_of_the_reserve_lets_a_guest_delete_files() {
    let cluster = &mut start(&[1], 1);
    cluster.create_volume("db", "64MiB");
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    write_until_refused(&mut client);
    follow(cluster, "volume-full", "'torusctl cluster lend-reserve", |cluster, message| {
        cluster.torusctl(command(message, "cluster lend-reserve")).success();
        // A file system writes its journal before it discards anything.
        wait_until("writes are accepted", BOUND, || {
            client.write_through(63 << 20, &vec![8; 1 << 20])
        });
        client.trim(0, 32 << 20).unwrap();
        client.flush().unwrap();
    });
    let ended = cluster.torusctl("cluster lend-reserve --for 0s").success();
    assert!(ended.stdout.contains("not lent"), "{ended}");
}

#[test]
fn nearly_full_stores_get_room_for_coding() {
    let cluster = &mut start(&[1, 2, 3], 3);
    cluster.torusctl("volume create db 1MiB --cold-code 2+1").success();
    cluster.fill("old", 34, "o");
    follow(cluster, "coding-paused", "delete data", |cluster, _| {
        follow(cluster, "peer-nearly-full", "delete volumes", |cluster, _| {
            cluster.torusctl("volume delete old").success();
        });
    });
}

#[test]
fn disks_are_added_for_thin_volumes_and_cold_data() {
    let cluster = &mut start(&[1], 1);
    cluster.torusctl("volume create db 60MiB --class ssd").success();
    let add_hard_disk = |cluster: &mut Cluster, _: &str| add_disk(cluster, 1, &["--class", "hdd"]);
    add_hard_disk(cluster, "");
    follow(cluster, "overprovisioned", "of the class ssd", |cluster, _| {
        add_disk(cluster, 1, &["--class", "ssd"])
    });

    cluster.torusctl("cluster set class hdd").success();
    cluster.fill("archive", 34, "a");
    cluster.torusctl("volume set db --cold-class hdd").success();
    follow(cluster, "class-full", "add a disk of that class", add_hard_disk);
}

#[test]
fn the_volume_of_a_killed_import_is_deleted() {
    let cluster = &mut start(&[1], 1);
    let mut import = import_of(cluster, "yes | head -c 8388608");
    wait_until("the import has a volume", BOUND, || cluster.volumes().pop().ok_or(import.log()));
    import.kill9();
    follow_command(cluster, "import-left", "volume delete");
}

#[test]
fn a_disk_is_added_before_the_space_runs_out() {
    let cluster = &mut start_with_clocks();
    cluster.stop(0);
    // The history of a store follows the monotonic clock.
    cluster.restart_with_variables(0, &[], &[("FAKETIME_DONT_FAKE_MONOTONIC", "0")]);
    cluster.wait_for_peers(1);
    for step in 0..5 {
        set_clocks(cluster, &format!("+{}h", 9 * step));
        cluster.wait_for_peers(1);
        // Each pass takes a sample.
        cluster.run_worker("rebalance");
        cluster.fill(&format!("part{step}"), 4, "d");
    }
    follow(cluster, "space-running-out", "add disks", |cluster, _| {
        cluster.set_size("512MiB");
        add_disk(cluster, 1, &[]);
    });
}

#[test]
fn the_weights_of_unequal_hosts_are_corrected() {
    // With few blocks, chance alone could make the small store nearly full, or no fuller than the others.
    let init = &["--block-size", "64KiB"];
    let cluster =
        &mut start_with(&[1], &ClusterOptions { replication: 1, init, ..Default::default() });
    cluster.torusctl("cluster set balance off").success();
    cluster.set_size("256MiB");
    (2..=4).for_each(|host| add_disk(cluster, host, &[]));
    cluster.torusctl("ring set-replication 3").success();
    cluster.fill("db", 100, "d");
    cluster.torusctl("cluster set balance on").success();
    cluster.torusctl("ring balance --dry-run").success();
    follow_command(cluster, "ring-unbalanced", "ring balance");
    let small = cluster.ctl_json(&["ring", "get"])["members"][0].take();
    assert!(
        small["weight"] == 1024 && small["corrected_weight"].as_u64().unwrap() < 800,
        "{small}"
    );
}

#[test]
fn a_mistyped_zone_is_corrected() {
    let cluster = &mut start(&[1], 1);
    restart_with(cluster, 0, &["--zone", "eats"]);
    (2..=4).for_each(|host| add_disk(cluster, host, &["--zone", "east"]));
    cluster.torusctl("ring set-replication 2").success();
    follow(cluster, "zone-too-small", "zone eats", |cluster, _| {
        restart_with(cluster, 0, &["--zone", "east"]);
    });
}

#[test]
fn a_volume_whose_home_has_left_gets_another() {
    let cluster = &mut start(&[1, 2, 3], 2);
    cluster.torusctl("volume create db 1MiB --home 127.0.0.3").success();
    cluster.torusctl("peer drain 127.0.0.3:all").success();
    follow(cluster, "home-missing", "host 127.0.0.3 is the home of db", |cluster, message| {
        cluster.torusctl(&command(message, "volume set").replace("HOST", "127.0.0.1")).success();
    });
}

#[test]
fn a_host_that_fills_up_gives_up_a_following_volume() {
    let cluster = &mut start(&[1], 1);
    cluster.set_size("256MiB");
    (2..=3).for_each(|host| add_disk(cluster, host, &[]));
    cluster.torusctl("ring set-replication 2").success();
    cluster.torusctl("volume create db 42MiB --home follow").success();
    let server = cluster.serve("db");
    assert_eq!(cluster.info("db")["home_host"], "127.0.0.1");
    for offset in [0, 21 << 20] {
        server.connect().unwrap().write_through(offset, &vec![7; 21 << 20]).unwrap();
    }
    cluster.snapshot(&["db@counted"]);
    follow_command(cluster, "home-lacks-room", "volume set db --home none");
}

#[test]
fn a_history_that_was_shortened_gets_more_room() {
    let cluster = &mut start(&[1], 1);
    cluster.torusctl("volume create db 4MiB --history 1h").success();
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    (0..20).for_each(|byte| client.write_through(0, &vec![byte; 4 << 20]).unwrap());
    follow(cluster, "history-shortened", "add disks, and run", |cluster, message| {
        add_disk(cluster, 1, &[]);
        cluster.torusctl(command(message, "volume set")).success();
    });
}

#[test]
fn a_budget_that_leaves_no_room_is_lowered() {
    let cluster = &mut start(&[1], 1);
    cluster.torusctl("volume create db 4MiB --history 1h --history-budget 1GiB").success();
    follow_command(cluster, "history-at-risk", "volume set");
}
