//! Lost ranges that are fetched from a backup.

use torus_tests::PAGE;

use super::*;
use crate::states::{damage_page, wait_for_state};

#[test]
fn a_volume_in_use_gets_back_what_its_backup_has_and_nothing_older() {
    let nas = Nas::new();
    let mut cluster = nas.cluster(1);
    cluster.fill("db", 2, "a");
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    client.write_through(8192, &[b'b'; PAGE]).unwrap();
    json(&cluster, "backup create db");
    client.write_through(0, &[b'c'; PAGE]).unwrap();
    drop(client);
    server.stop();
    damage_page(&cluster, b'b');
    damage_page(&cluster, b'c');
    assert_eq!(cluster.ctl_line("scrub --volume db").code, 1);
    let lost = || {
        let ranges = cluster.info("db")["loss"]["ranges"].take();
        let own = ranges.as_array().unwrap().iter().filter(|it| it["snapshot"].is_null());
        own.map(|it| (it["offset"].as_u64().unwrap(), it["backup"].is_string())).collect::<Vec<_>>()
    };
    assert_eq!(lost(), [(0, false), (8192, true)]);

    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    assert!(client.read(8192, 4096).is_err());
    let repair = cluster.ctl_line("volume repair db");
    assert!(repair.code == 1 && repair.stdout.starts_with("Fetched 4.0 KiB"), "{repair}");
    assert_eq!(client.read(8192, 4096).unwrap(), [b'b'; PAGE]);
    assert!(client.read(0, 4096).is_err());
    client.write_through(0, &[b'd'; PAGE]).unwrap();
    wait_for_state(&cluster, "db", "healthy");
}

#[test]
fn a_clone_that_has_overwritten_its_lost_page_becomes_healthy_without_a_backup() {
    let nas = Nas::new();
    let mut cluster = nas.cluster(1);
    cluster.fill("db", 1, "a");
    cluster.ctl_line("volume clone db copy").success();
    damage_page(&cluster, b'a');
    assert_eq!(cluster.ctl_line("scrub").code, 1);
    assert!(cluster.ctl_line("volume flatten copy").stderr.contains("has damaged blocks"));
    let offset = cluster.info("copy")["loss"]["ranges"][0]["offset"].as_u64().unwrap();
    let server = cluster.serve("copy");
    server.connect().unwrap().write_through(offset, &[b'a'; PAGE]).unwrap();
    server.stop();
    cluster.ctl_line("volume repair copy").success();
    wait_for_state(&cluster, "copy", "healthy");
    cluster.ctl_line("volume flatten copy").success();
    cluster.assert_filled("copy", 1, "a");
    assert_eq!(cluster.info("db")["state"], "damaged");
}

#[test]
fn a_clone_is_repaired_after_its_parent_was_deleted() {
    let nas = Nas::new();
    let cluster = nas.cluster(1);
    cluster.fill("db", 1, "a");
    cluster.ctl_line("volume clone db copy").success();
    json(&cluster, "backup create copy");
    cluster.ctl_line("volume delete db --when-unused").success();
    damage_page(&cluster, b'a');
    assert_eq!(cluster.ctl_line("scrub").code, 1);
    cluster.ctl_line("volume repair copy").success();
    wait_for_state(&cluster, "copy", "healthy");
    cluster.assert_filled("copy", 1, "a");
}

#[test]
fn a_restore_is_unavailable_while_its_store_is_gone() {
    let nas = Nas::new();
    let mut cluster = nas.cluster(1);
    cluster.fill("db", 16, "a");
    json(&cluster, "backup create db");
    json(&cluster, "backup restore db --as new --rate 512KiB");
    let away = cluster.folder().join("away");
    fs::rename(nas.path(), &away).unwrap();
    // It has the data in its cache.
    cluster.kill9(0);
    cluster.restart(0);
    cluster.wait_for_peers(1);
    wait_until("the restore fails", BOUND, || {
        let info = cluster.info("new");
        let is_named = info["state_reason"].as_str().is_some_and(|it| it.contains("restore"));
        if is_named && info["state"] == "unavailable" { Ok(()) } else { Err(info) }
    });
    assert_eq!(cluster.ctl_line("health").code, 2);
}

#[test]
fn a_repair_after_a_rewind_mends_the_volume_and_its_history() {
    let nas = Nas::new();
    let mut cluster = nas.cluster(1);
    cluster.ctl_line("volume create db 1MiB --history 1h --replication 1 --home follow").success();
    let server = cluster.serve("db");
    server.connect().unwrap().write_through(0, &[b'a'; 1 << 20]).unwrap();
    let first = crate::history::next_second();
    json(&cluster, "backup create db");
    server.connect().unwrap().write_through(0, &[b'b'; PAGE]).unwrap();
    server.stop();
    cluster.ctl_line(&format!("volume rewind db --to {first}")).success();
    damage_page(&cluster, b'a');
    assert_eq!(cluster.ctl_line("scrub").code, 1);
    cluster.ctl_line("volume repair db").success();
    cluster.ctl_line("scrub").success();
    for name in ["db".to_owned(), format!("db{first}")] {
        cluster.assert_filled(&name, 1, "a");
    }

    cluster.ctl_line("volume delete db --force --now").success();
    cluster.ctl_line("backup restore --all --wait").success();
    let restored = cluster.info("db");
    assert!(restored["home"] == "follow" && restored["history_ms"] == 3_600_000, "{restored}");
}
