//! Schedules, mirrors, imports, clones and the trash, where two of them meet.

use super::imports::nbd_server;
use super::*;

const MIB: usize = 1 << 20;

/// Writes whole mebibytes, and flushes them.
fn overwrite(
    client: &mut NbdClient,
    mebibytes: std::ops::Range<u64>,
    byte: u8,
) -> std::io::Result<()> {
    mebibytes.into_iter().try_for_each(|at| client.write(at << 20, &vec![byte; MIB]))?;
    client.flush()
}

/// Waits until the snapshots of `db` are others than now.
fn wait_for_rotation(cluster: &Cluster) {
    let before = cluster.snapshots("db");
    wait_until("a snapshot has expired", BOUND, || {
        let now = cluster.snapshots("db");
        if now.is_empty() || now == before { Err(now.join(" ")) } else { Ok(()) }
    });
}

/// Two clusters with a mirror of `db`, which is full of "x". The second one has a copy.
fn mirrored(nas: &Nas) -> (Cluster, Cluster) {
    let (here, there) = (nas.cluster(1), nas.cluster(1));
    here.fill("db", 4, "x");
    json(&here, "mirror add db --every 1h");
    refused(&here, "volume delete db --force", "belongs to mirror db");
    json(&there, "mirror follow db");
    wait_for_text(&there, "snapshot list db", "mirror-");
    (here, there)
}

#[test]
fn the_schedule_of_a_deleted_volume_stops_and_its_backups_stay() {
    let nas = Nas::new();
    let cluster = nas.cluster(1);
    cluster.fill("db", 1, "x");
    cluster.fill("clock", 1, "y");
    json(&cluster, "volume clone db copy");
    json(&cluster, "volume set db clock --backups 1s:1");
    wait_for_text(&cluster, "backup list", "db@");
    json(&cluster, "volume delete db --when-unused");
    for _ in 0..4 {
        let before = json(&cluster, "backup list clock");
        wait_for(&cluster, "backup list clock", |now| *now != before);
    }
    assert!(!json(&cluster, "backup list").to_string().contains("deleted-"));
    json(&cluster, "backup restore db --wait");
    cluster.assert_filled("db", 1, "x");
}

#[test]
fn a_deleted_clone_outlives_the_schedule_of_its_snapshot() {
    let cluster = Cluster::start(&options(1));
    cluster.fill("db", 1, "x");
    json(&cluster, "volume set db --snapshots 1h:1");
    let listed =
        wait_for(&cluster, "snapshot list db", |it| it["snapshots"][0]["owner"] == "schedule");
    json(
        &cluster,
        &format!("volume clone db@{} copy", listed["snapshots"][0]["name"].as_str().unwrap()),
    );
    json(&cluster, "volume delete copy");
    json(&cluster, "volume set db --snapshots 1s:1");
    (0..3).for_each(|_| wait_for_rotation(&cluster));
    json(&cluster, "volume undelete copy");
    cluster.assert_filled("copy", 1, "x");
}

#[test]
fn the_space_of_a_closed_volume_comes_back_with_its_last_clone() {
    let mut cluster = Cluster::start(&options(1));
    cluster.fill("db", 16, "x");
    json(&cluster, "volume clone db copy");
    let server = cluster.serve("db");
    server.connect().unwrap().trim(0, 16 << 20).unwrap();
    server.stop();
    assert!(cluster.copies_stored() > 32);
    json(&cluster, "volume delete copy --now");
    cluster.wait_for_space(4);
}

#[test]
fn a_deleted_clone_without_blocks_makes_room() {
    let mut cluster = Cluster::start(&options(1));
    cluster.fill("db", 110, "x");
    json(&cluster, "volume clone db copy");
    json(&cluster, "volume delete copy");
    let server = cluster.serve("db");
    wait_until("the volume is overwritten", BOUND, || overwrite(&mut server.connect()?, 0..110, 2));
    wait_for_text(&cluster, "audit", "purge volume copy");
}

#[test]
fn what_a_mirror_needs_cannot_be_deleted() {
    let nas = Nas::new();
    let (_here, there) = mirrored(&nas);
    for line in [
        "snapshot unprotect db@*",
        "snapshot delete db@* --force",
        "volume delete db --when-unused",
    ] {
        refused(&there, line, "belongs to mirror db");
    }
    json(&there, "mirror remove db");
    there.assert_filled("db", 4, "x");
    json(&there, "volume delete db");
}

#[test]
fn a_standby_without_a_copy_goes_with_its_mirror() {
    let nas = Nas::new();
    let (mut here, there) = (nas.cluster(1), nas.cluster(1));
    here.fill("db", 4, "x");
    json(&here, "backup store set nas --rate 64KiB");
    let server = here.serve("db");
    server.connect().unwrap().write_through(0, &noise(&mut Random::seeded(1), 4 << 20)).unwrap();
    json(&here, "mirror add db");
    json(&there, "mirror follow db");
    let removed = there.ctl_line("mirror remove db").success();
    assert!(removed.stdout.contains("had no complete copy yet, and was deleted"), "{removed}");
    assert_eq!(there.volumes(), [""; 0]);
}

#[test]
fn a_primary_that_returns_is_shut_out_although_the_mirror_was_removed() {
    let nas = Nas::new();
    let (mut here, there) = mirrored(&nas);
    here.kill9_all();
    json(&there, "mirror promote db --force");
    json(&there, "mirror remove db");
    here.restart_all();
    here.wait_for_peers(1);
    wait_for_text(&here, "status", "mirror-superseded");
    assert!(nas.path().join("mirrors/db/2").exists());
    refused(&here, "mirror demote db --discard", "removed on the other side");
    json(&here, "mirror remove db");
    // The killed daemon may have left half a file beside them, such as "1#1" (object_store's `LocalFileSystem`).
    for file in std::fs::read_dir(nas.path().join("mirrors/db")).into_iter().flatten() {
        let name = file.unwrap().file_name();
        assert!(name.to_string_lossy().contains('#'), "{name:?} is left");
    }
}

#[test]
fn a_primary_is_shut_out_although_the_store_was_away_when_the_mirror_was_removed() {
    let nas = Nas::new();
    let (mut here, there) = mirrored(&nas);
    here.kill9_all();
    nas.set_mounted(false);
    json(&there, "mirror promote db --force");
    json(&there, "mirror remove db");
    wait_for_text(&there, "status", "job-failing");
    refused(&there, "mirror add db", "does not know yet");
    nas.set_mounted(true);
    here.restart_all();
    here.wait_for_peers(1);
    wait_for_text(&here, "status", "mirror-superseded");
    wait_for(&there, "status", |it| !it.to_string().contains("job-failing"));
}

#[test]
fn a_side_reports_that_the_other_has_removed_the_mirror() {
    let nas = Nas::new();
    let (here, there) = mirrored(&nas);
    json(&here, "mirror remove db");
    wait_for_text(&there, "status", "the other side has left the store");
}

#[test]
fn discarded_writes_free_their_space() {
    let nas = Nas::new();
    let (mut here, there) = mirrored(&nas);
    let server = here.serve("db");
    overwrite(&mut server.connect().unwrap(), 0..4, 2).unwrap();
    server.stop();
    json(&there, "mirror promote db --force");
    wait_for_text(&here, "status", "mirror-superseded");
    assert!(here.copies_stored() > 16);
    json(&here, "mirror demote db --discard");
    here.wait_for_space(13);
}

#[test]
fn a_mirror_does_not_go_on_in_an_empty_folder() {
    let nas = Nas::new();
    let (here, _there) = mirrored(&nas);
    nas.set_mounted(false);
    wait_for_text(&here, "status", "job-failing");
}

#[test]
fn an_import_does_not_store_what_was_overwritten() {
    let mut cluster = Cluster::start(&options(1));
    let (_source, url) = nbd_server(&cluster, "nbdkit -f -r -i 127.0.0.1 random 48M");
    json(&cluster, &format!("volume import {url} db --format raw --rate 2MiB"));
    refused(&cluster, "snapshot protect db@filling", "being filled");
    let server = cluster.serve("db");
    overwrite(&mut server.connect().unwrap(), 8..48, 2).unwrap();
    server.stop();
    let mut most = 0;
    wait_until("the import has ended", BOUND, || {
        most = most.max(cluster.used(0));
        cluster.info("db")["feed"].as_str().map_or(Ok(()), |feed| Err(feed.to_owned()))
    });
    assert!(most < 72 << 20, "{most}");
    let server = cluster.serve("db");
    let content = server.connect().unwrap().read(0, 16 << 20).unwrap();
    assert!(content[8 * MIB..].iter().all(|byte| *byte == 2));
}

#[test]
fn a_volume_that_is_being_filled_does_not_keep_peers() {
    let mut cluster = Cluster::start(&options(3));
    let (_source, url) = nbd_server(&cluster, "nbdkit -f -r -i 127.0.0.1 random 64M");
    json(&cluster, &format!("volume import {url} db --format raw --rate 64KiB"));
    let third = cluster.address(2);
    json(&cluster, &format!("peer ok-to-stop {third}"));
    cluster.kill9(2);
    wait_for_text(&cluster, "status", "peer-down");
    json(&cluster, &format!("peer remove {third} --force"));
}

#[test]
fn a_missing_page_holds_up_only_its_own_write_and_a_cancelled_import_is_a_problem() {
    let mut cluster = Cluster::start(&options(1));
    let (mut source, url) = nbd_server(&cluster, "nbdkit -f -r -i 127.0.0.1 random 16M");
    json(&cluster, &format!("volume import {url} db --format raw --rate 64KiB"));
    let server = cluster.serve("db");
    source.kill9();
    let mut waiting = server.connect().unwrap();
    let small = std::thread::spawn(move || waiting.write(15 << 20, &[1; 512]));
    wait_for_text(&cluster, "status", "job-failing");
    wait_for(&cluster, "iostat db", |it| it["volumes"][0]["queue"] == 1);
    overwrite(&mut server.connect().unwrap(), 0..1, 2).unwrap();

    json(&cluster, "backup cancel db --force");
    assert!(small.join().unwrap().is_err());
    wait_for_text(&cluster, "status", "was cancelled");
    let scrub = cluster.ctl_line("scrub --volume db");
    assert!(scrub.code == FAILURE && scrub.stdout.contains("volume db"), "{scrub}");
    overwrite(&mut server.connect().unwrap(), 0..16, 3).unwrap();
    server.stop();
    json(&cluster, "scrub --volume db");
    cluster.wait_for_health(0);
}

#[test]
fn the_last_copies_of_a_cancelled_import_count_in_the_trash_too() {
    let mut cluster = Cluster::start(&ClusterOptions { replication: 1, ..options(3) });
    let (_source, url) = nbd_server(&cluster, "nbdkit -f -r -i 127.0.0.1 random 64M");
    json(&cluster, &format!("volume import {url} db --format raw --rate 64KiB"));
    let server = cluster.serve("db");
    overwrite(&mut server.connect().unwrap(), 32..64, 2).unwrap();
    server.stop();
    json(&cluster, "backup cancel db --force");
    wait_for_text(&cluster, "status", "was cancelled");
    json(&cluster, "volume delete db");
    let third = cluster.address(2);
    cluster.kill9(2);
    wait_for_text(&cluster, "status", "peer-down");
    refused(&cluster, &format!("peer remove {third} --force"), "db in the trash");
}

#[test]
fn a_deleted_volume_joins_no_mirror() {
    let nas = Nas::new();
    let cluster = nas.cluster(1);
    cluster.fill("db", 1, "x");
    json(&cluster, "volume clone db copy");
    json(&cluster, "volume delete db --when-unused");
    refused(&cluster, "mirror add deleted-1-db", "a volume is deleted");
}

#[test]
fn the_restore_of_a_deleted_volume_is_listed_and_named() {
    let nas = Nas::new();
    let cluster = nas.cluster(1);
    cluster.fill("db", 16, "x");
    back_up(&cluster);
    json(&cluster, "backup restore db --as slow --rate 64KiB");
    json(&cluster, "volume delete slow --force");
    let job = &json(&cluster, "backup status")["jobs"][0];
    assert!(job["volumes"][0] == "slow" && job["in_trash"] == true, "{job}");
    refused(&cluster, "backup store remove nas", "volume purge slow");
    json(&cluster, "volume purge slow");
    wait_for(&cluster, "backup status", |it| it["jobs"][0].is_null());
    json(&cluster, "backup store remove nas");
}
