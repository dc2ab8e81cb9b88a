//! Volumes that are not healthy.

use super::*;
use crate::codes::wait_for_coded;
use crate::copies::Nas;
use crate::history::next_second;
use crate::states::damage_page;

/// Starts the daemons that a message names, of those that are `down`.
fn start_named(cluster: &mut Cluster, message: &str, down: &[usize]) {
    for &index in down {
        if message.contains(&cluster.address(index)) {
            cluster.restart(index);
        }
    }
}

#[test]
fn the_peers_that_a_volume_waits_for_are_started() {
    let cluster = &mut start_with_one_voter(&[1, 2, 3], 3);
    cluster.fill("db", 16, "d");
    [1, 2].iter().for_each(|index| cluster.stop(*index));
    follow(cluster, "peers-lost", "start disk", |cluster, message| {
        start_named(cluster, message, &[1, 2]);
    });

    cluster.torusctl("volume set db --replication 1").success();
    cluster.wait_until_healthy(BOUND);
    cluster.run_worker("rebalance");
    let fuller = if cluster.used(1) > cluster.used(2) { 1 } else { 2 };
    cluster.stop(fuller);
    follow(cluster, "volume-unavailable", "start disk", |cluster, message| {
        start_named(cluster, message, &[fuller]);
    });
    cluster.assert_filled("db", 16, "d");
}

#[test]
fn a_ring_that_is_too_small_for_writes_gets_fewer_copies() {
    let cluster = &mut Cluster::bare("64MiB");
    cluster.add_daemon();
    cluster.torusctl("init --replication 3").success();
    follow_command(cluster, "peers-lost", "cluster set copies");
}

#[test]
fn missing_copies_get_room() {
    let cluster = &mut start(&[1, 1], 2);
    cluster.fill("db", 28, "d");
    let words = "add a disk to the hosts that are full";
    let add_disk_of = |cluster: &mut Cluster, host, size| {
        cluster.set_size(size);
        add_disk(cluster, host, &[]);
    };
    add_disk_of(cluster, 2, "32MiB");
    follow(cluster, "blocks-on-one-host", words, |cluster, _| add_disk_of(cluster, 2, "128MiB"));

    cluster.torusctl("cluster set copies 3").success();
    add_disk_of(cluster, 3, "32MiB");
    follow(cluster, "copies-missing", words, |cluster, _| add_disk_of(cluster, 3, "128MiB"));
}

#[test]
fn exposed_writes_are_copied_by_the_next_client() {
    let cluster = &mut start_with_one_voter(&[1, 2], 2);
    cluster.create_volume("db", "8MiB");
    cluster.stop(1);
    let mut server = cluster.serve("db");
    server.connect().unwrap().write_through(0, &[7; 4096]).unwrap();
    server.kill9();
    cluster.restart(1);
    follow(cluster, "writes-exposed", "open them again", |cluster, _| server = cluster.serve("db"));
}

#[test]
fn an_unknown_state_leads_to_the_census() {
    let cluster = &mut start(&[1, 1], 2);
    cluster.fill("db", 1, "d");
    cluster.pause_worker("census");
    cluster.torusctl("cluster set copies 1").success();
    follow(cluster, "state-unknown", "see the worker census", |cluster, message| {
        assert_prints(cluster, command(message, "peer workers"), "paused");
        follow_command(cluster, "worker-paused", "peer workers");
    });
}

/// Creates the volume `db`, and a backup of it.
fn fill_and_back_up(cluster: &Cluster) -> Nas {
    let nas = Nas::new();
    cluster.torusctl(&nas.add()).success();
    cluster.fill("db", 2, "d");
    cluster.torusctl("backup create db").success();
    nas
}

#[test]
fn damaged_data_is_repaired_from_a_backup() {
    let cluster = &mut start(&[1], 1);
    let _nas = fill_and_back_up(cluster);
    damage_page(cluster, b'd');
    assert_eq!(cluster.torusctl("scrub").code, 1);
    follow_command(cluster, "data-damaged", "volume repair");
    cluster.assert_filled("db", 2, "d");
}

#[test]
fn a_history_whose_lost_page_is_not_in_the_last_backup_is_given_up() {
    let cluster = &mut start(&[1], 1);
    let nas = Nas::new();
    cluster.torusctl(&nas.add()).success();
    cluster.torusctl("volume create db 1MiB --history 1h").success();
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    // The second backup replaces the snapshot of the first.
    for letter in *b"ab" {
        client.write_through(0, &vec![letter; 1 << 20]).unwrap();
        next_second();
        cluster.torusctl("backup create db").success();
    }
    damage_page(cluster, b'a');
    assert_eq!(cluster.torusctl("scrub").code, 1);
    follow(cluster, "history-damaged", "--history off", |cluster, message| {
        let repair = cluster.torusctl(command(message, "volume repair")).success();
        assert!(repair.stderr.contains("seconds of the history stay lost"), "{repair}");
        cluster.torusctl(command(message, "volume set")).success();
    });
}

#[test]
fn lost_pieces_are_repaired_from_a_backup() {
    let cluster = &mut start(&[1, 2, 3], 2);
    let _nas = fill_and_back_up(cluster);
    cluster.torusctl("volume set db --cold-code 2+1 --cold-after 10s").success();
    wait_for_coded(cluster, 4);
    // After a kill, the intent log would bring the entries back.
    (0..3).for_each(|index| cluster.stop(index));
    for index in [1, 2] {
        let table = cluster.data_dir(index).join("block/piece-current.blk");
        fs::write(&table, vec![0; fs::read(&table).unwrap().len()]).unwrap();
    }
    cluster.restart_all();
    follow_command(cluster, "pieces-missing", "volume repair");
    cluster.assert_filled("db", 2, "d");
}

#[test]
fn a_disk_that_was_given_up_brings_its_data_back() {
    let cluster = &mut start_with_one_voter(&[1, 2], 1);
    cluster.torusctl("cluster set home none").success();
    cluster.fill("db", 12, "d");
    cluster.stop(1);
    cluster.torusctl("peer remove 127.0.0.2:all --force --lose-data").success();
    follow(cluster, "data-damaged", "to get its blocks back", |cluster, message| {
        cluster.restart(1);
        wait_until("the daemon knows that it was removed", BOUND, || {
            let log = cluster.said(1);
            if log.contains("was removed from the cluster") { Ok(()) } else { Err(log) }
        });
        // The order must go to a member, although the removed daemon knows more addresses.
        let repair = cluster.torusctl("volume repair db");
        assert!(repair.to_string().contains("This is still lost"), "{repair}");
        cluster.torusctl(command(message, "peer add")).success();
    });
    cluster.assert_filled("db", 12, "d");
}

#[test]
fn copies_return_after_an_emergency() {
    let cluster = &mut start_with_one_voter(&[1, 2], 2);
    cluster.fill("db", 2, "d");
    cluster.stop(1);
    cluster.torusctl("peer remove 127.0.0.2:all --force").success();
    cluster.torusctl("cluster set copies 1").success();
    add_disk(cluster, 3, &["--class", "ssd"]);
    follow_command(cluster, "fewer-copies", "cluster set copies 2");
}

#[test]
fn a_clone_with_many_ancestors_is_flattened() {
    let cluster = &mut start(&[1], 1);
    cluster.fill("v0", 1, "d");
    for depth in 0..17 {
        cluster.snapshot(&[&format!("v{depth}@base")]);
        cluster.torusctl(&format!("volume clone v{depth}@base v{}", depth + 1)).success();
    }
    follow_command(cluster, "clone-chain-deep", "volume flatten v17");
    cluster.assert_filled("v17", 1, "d");
}
