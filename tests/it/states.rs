//! The states of volumes, as commands show them. `make simulate-states` tries whether they are true.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use serde_json::{Value, json};
use torus_tests::{Cluster, ClusterOptions, PAGE, wait_until};

const BOUND: Duration = Duration::from_secs(90);

/// Waits until a peer has confirmed this state. Returns the volume's entry in the list.
#[track_caller]
pub(crate) fn wait_for_state(cluster: &Cluster, volume: &str, state: &str) -> Value {
    wait_until(&format!("{volume} is {state}"), BOUND, || {
        let found = cluster.ctl_json(&["volume", "list", volume])["volumes"][0].take();
        if found["state"] == state && found["state_since_ms"].is_number() {
            Ok(found)
        } else {
            Err(found)
        }
    })
}

/// Changes a byte in the first page of the first daemon's store that is full of this letter.
pub(crate) fn damage_page(cluster: &Cluster, letter: u8) {
    let store = cluster.data_dir(0).join("block/data-current.blk");
    let sector = fs::read(&store).unwrap().chunks(512).position(|it| it == [letter; 512]).unwrap();
    let file = File::options().write(true).open(store).unwrap();
    file.write_all_at(&[!letter], sector as u64 * 512).and_then(|()| file.sync_all()).unwrap();
}

#[test]
fn a_dead_host_shows_in_each_volume_that_needs_it() {
    let mut cluster = Cluster::bare("128MiB");
    (1..=3).for_each(|host| _ = cluster.add_daemon_on(host, &[]));
    cluster.form(&ClusterOptions { replication: 3, ..ClusterOptions::default() });
    cluster.fill("db", 1, "d");
    cluster.fill("scratch", 24, "s");
    cluster.ctl_line("volume set scratch --replication 1").success();
    cluster.ctl_line("volume clone scratch copy --replication 3").success();
    cluster.wait_until_healthy(BOUND);
    cluster.run_worker("census");
    assert!(cluster.ctl_line("status").stdout.starts_with("3 volumes are healthy.\n"));
    let may_fail = ["db", "copy"].map(|name| cluster.info(name)["hosts_may_fail"].take());
    assert_eq!(may_fail, [1, 0]);

    cluster.kill9(2);
    for (name, state) in [("db", "degraded"), ("scratch", "unavailable"), ("copy", "unavailable")] {
        assert_eq!(wait_for_state(&cluster, name, state)["waits_for"], json!(["127.0.0.3"]));
    }
    let status = cluster.ctl_line("status").stdout;
    assert!(
        status.starts_with("1 volume is degraded: db; 2 are unavailable: scratch, copy.\n"),
        "{status}"
    );
    assert!(!status.contains("it works") && !status.contains("--force"), "{status}");
    assert_eq!(cluster.ctl_line("health").code, 2);

    cluster.ctl_line("volume delete copy").success();
    cluster.ctl_line("volume delete scratch --force").success();
    assert_eq!(
        cluster.ctl_json(&["volume", "list", "--deleted", "scratch"])["volumes"][0]["state"],
        "unavailable"
    );
    assert_eq!(cluster.ctl_line("health").code, 1);
    cluster.restart(2);
    wait_for_state(&cluster, "db", "healthy");
}

#[test]
fn a_loss_outlasts_a_restart_and_ends_when_it_is_acknowledged() {
    let mut cluster = Cluster::start(&ClusterOptions {
        daemons: 1,
        replication: 1,
        size: "64MiB",
        ..ClusterOptions::default()
    });
    cluster.fill("db", 1, "d");
    cluster.pause_worker("census");
    damage_page(&cluster, b'd');
    assert_eq!(cluster.ctl_line("scrub").code, 1);
    assert!(cluster.ctl_line("audit").stdout.contains("update the lost ranges of volume db"));
    cluster.resume_worker("census");
    let before = wait_for_state(&cluster, "db", "damaged");
    assert_eq!(before["state_reason"], "it has lost 4.0 KiB");

    cluster.kill9(0);
    cluster.restart(0);
    cluster.wait_for_peers(1);
    assert_eq!(cluster.info("db")["state_since_ms"], before["state_since_ms"]);
    assert_eq!(cluster.ctl_line("health").code, 2);
    for is_first in [true, false] {
        assert_eq!(cluster.ctl_json(&["volume", "acknowledge-loss", "db"])["changed"], is_first);
    }
    cluster.wait_until_healthy(BOUND);
    assert_eq!(cluster.info("db")["loss"]["ranges"][0]["lost"], 4096);
}

#[test]
fn a_recovery_records_that_it_has_lost_flushed_writes() {
    let mut cluster =
        Cluster::start(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() });
    cluster.create_volume("db", "4MiB");
    let mut server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    client.write_through(0, &[b'a'; PAGE]).unwrap();
    client.write_through(0, &[b'b'; PAGE]).unwrap();
    server.kill9();
    damage_page(&cluster, b'b');

    let server = cluster.serve("db");
    assert_eq!(server.connect().unwrap().read(0, 4096).unwrap(), [b'a'; PAGE]);
    cluster.run_worker("census");
    assert_eq!(cluster.info("db")["state"], "damaged");
    cluster.ctl_line("volume acknowledge-loss db").success();
    wait_for_state(&cluster, "db", "healthy");
}
