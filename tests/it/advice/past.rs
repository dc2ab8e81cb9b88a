//! Problems whose evidence is in the past, and settings that turn a protection off.

use std::os::unix::fs::FileExt;

use serde_json::json;

use super::*;
use crate::monitoring::wait_for_event;
use crate::notify::Webhook;

/// Damages up to so many blocks of a daemon that are full of this letter, and has them repaired.
fn rot(cluster: &Cluster, index: usize, letter: u8, blocks: usize) {
    let store = cluster.data_dir(index).join("block/data-current.blk");
    let file = fs::File::options().write(true).open(&store).unwrap();
    let middles =
        fs::read(&store).unwrap().into_iter().enumerate().skip(256 << 10).step_by(512 << 10);
    for (at, _) in middles.filter(|(_, byte)| *byte == letter).take(blocks) {
        file.write_all_at(&[!letter], at as u64).and_then(|()| file.sync_all()).unwrap();
    }
    cluster.torusctl("scrub");
}

fn faults(cluster: &Cluster, index: usize) -> Value {
    let address = cluster.address(index);
    cluster.peers().into_iter().find(|it| it["address"] == address).unwrap()["faults"].take()
}

#[test]
fn a_disk_that_keeps_damaging_copies_is_replaced() {
    let cluster = &mut start(&[1, 2], 2);
    cluster.fill("db", 8, "d");
    rot(cluster, 1, b'd', 1);
    wait_for_event(cluster, "damage-found");
    wait_until("the copy is counted", BOUND, || {
        let faults = faults(cluster, 1);
        if faults["damaged_copies"] == 1 { Ok(()) } else { Err(faults) }
    });
    cluster.wait_for_health(0);

    restart_with(cluster, 1, &[]);
    cluster.wait_until_healthy(BOUND);
    rot(cluster, 1, b'd', 7);
    follow(cluster, "disk-failing", "8 damaged copies", |cluster, message| {
        wait_for_event(cluster, "disk-failing");
        let before = cluster.used(1);
        cluster.fill("single", 4, "s");
        cluster.torusctl("volume set single --replication 1").success();
        wait_until("the failing disk has no single copy", BOUND, || {
            let used = cluster.used(1);
            if used == before { Ok(()) } else { Err(format!("{used} bytes, and {before} before")) }
        });
        cluster.assert_filled("single", 4, "s");
        cluster.torusctl(command(message, "peer clear-faults")).success();
    });

    rot(cluster, 1, b'd', 8);
    follow(cluster, "disk-failing", "replace it", |cluster, _| {
        cluster.add_daemon_on(2, &["--class", "ssd"]);
        let [old, new] = [1, 2].map(|index| cluster.address(index));
        cluster.torusctl(&format!("peer replace {old} {new}")).success();
    });
    cluster.assert_filled("db", 8, "d");
}

#[test]
fn a_client_that_does_not_close_its_volume_is_reported() {
    let (cluster, hook) = (&mut start(&[1], 1), Webhook::start());
    let lost = |cluster: &Cluster| cluster.info("db")["lost_client"]["cause"].take();
    cluster.create_volume("db", "8MiB");
    cluster.torusctl(&format!("notify add chat --webhook {} --after 0s", hook.url)).success();
    cluster.serve("db").stop();
    assert_eq!(lost(cluster), Value::Null);

    let mut server = cluster.serve("db");
    server.connect().unwrap().write_through(0, &[7; 4096]).unwrap();
    server.pause();
    follow(cluster, "client-lost", "has fallen silent", |cluster, _| {
        wait_for_event(cluster, "client-lost");
        hook.wait_for("began", "client-lost", 1);
        server.resume();
    });
    hook.wait_for("ended", "client-lost", 1);

    cluster.torusctl("volume evict db").success();
    assert_eq!(lost(cluster), "evicted");
    follow_command(cluster, "client-lost", "volume forget-client");
    server.kill9();

    let file = cluster.folder().join("ann.pem").display().to_string();
    cluster.torusctl(&format!("client create ann --volume db:rw -o {file}")).success();
    let socket = cluster.folder().join("ann.socket").display().to_string();
    let _ann = cluster.torusblk(&["--credentials", &file, "nbdserve", "db", "--unix", &socket]);
    wait_until("the revocation would cut it off", BOUND, || {
        let said = cluster.ctl_json(&["credentials", "revoke", "ann", "--dry-run"]);
        if said["open_volumes"] == json!(["db"]) { Ok(()) } else { Err(said) }
    });
    assert_prints(cluster, "credentials revoke ann", "cuts off 1 open volume: db");
    follow(cluster, "client-lost", "credentials revoked", |cluster, _| {
        cluster.serve("db").stop();
    });
}

#[test]
fn a_protection_that_is_off_is_turned_on_again() {
    let cluster = &mut start(&[1], 1);
    for (line, start) in [
        ("cluster set heal-after off", "cluster set heal-after"),
        ("cluster set heal-after 7d", "cluster set heal-after"),
        ("cluster set rebuild-rate 1MiB", "cluster set rebuild-rate"),
        ("cluster lend-reserve", "cluster lend-reserve"),
    ] {
        cluster.torusctl(line).success();
        cluster.torusctl("health").success();
        follow_command(cluster, "protection-off", start);
    }
}
