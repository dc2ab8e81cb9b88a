//! Stores that lose objects, hang, move or fill up are never taken for good ones.

use std::os::unix::net::UnixListener;

use torus_tests::{copy_dir, run, tool};

use super::*;

/// A cluster of one daemon with a backup of `db`, which has 2 MiB of `x`.
fn backed_up(nas: &Nas) -> (Cluster, String) {
    let cluster = nas.cluster(1);
    cluster.fill("db", 2, "x");
    let (name, _) = back_up(&cluster);
    (cluster, name)
}

#[test]
fn an_unreadable_object_is_found_on_schedule_and_not_inherited() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(10));
    let mut cluster = nas.cluster(1);
    let model = create_db(&mut cluster, random);
    let (first, _) = back_up(&cluster);
    json(&cluster, "backup store set nas --verify-every 1s");
    wait_for(&cluster, "backup status", |it| it["volumes"][0]["verified_ms"].is_u64());
    // A socket cannot be opened.
    let socket = nas.0.path().join("socket");
    drop(UnixListener::bind(&socket).unwrap());
    fs::rename(socket, nas.objects().pop().unwrap().1).unwrap();
    wait_for_text(&cluster, "status", &format!("{first} is damaged"));
    assert!(json(&cluster, "backup status")["volumes"][0]["verified_ms"].is_null());
    let verified = cluster.ctl_line("backup verify");
    assert!(verified.code == FAILURE && verified.stdout.contains("cannot be read"), "{verified}");

    json(&cluster, &format!("backup restore {first} --as rest"));
    wait_for(&cluster, "backup status", |it| it["jobs"][0]["bytes"].as_u64() > Some(DATA * 3 / 4));
    assert!(back_up(&cluster).1 > DATA);
    json(&cluster, "backup restore db --as copy");
    model.check_in(&mut cluster, "copy");
    wait_for_text(&cluster, "status", "old-backup-damaged");
}

#[test]
fn a_backup_that_has_vanished_is_not_called_good() {
    let nas = Nas::new();
    let (cluster, name) = backed_up(&nas);
    fs::remove_file(&manifests(&nas)[0]).unwrap();
    let verified = cluster.ctl_line("backup verify db");
    assert!(
        verified.code == FAILURE && verified.stdout.contains(&format!("{name} has vanished")),
        "{verified}"
    );
    let status = json(&cluster, "backup status");
    assert!(
        status["volumes"][0]["last"].is_null() && status["problems"][0]["code"] == "backup-failed",
        "{status}"
    );
}

#[test]
fn a_store_survives_the_loss_of_its_label() {
    let nas = Nas::new();
    drop(backed_up(&nas));
    let label = nas.path().join("index/torus-store");
    fs::remove_file(&label).unwrap();
    let cluster = Cluster::start(&options(1));
    json(&cluster, &format!("{} --read-only", nas.add()));
    json(&cluster, "backup restore db --wait");
    cluster.assert_filled("db", 2, "x");
    json(&cluster, &format!("{} --name writable", nas.add()));
    wait_until("the label is back", BOUND, || label.metadata());
}

#[test]
fn a_folder_that_only_one_peer_sees_is_refused() {
    let (nas, mut cluster) = (Nas::new(), Cluster::start(&options(2)));
    wait_for(&cluster, "status", |it| it["feature_level"].as_u64() >= Some(9));
    let pids = [0, 1].map(|index| cluster.pid(index));
    let mut indexes = [0, 1].into_iter().cycle();
    // The order goes to either peer.
    wait_until("the peer with the folder has got the order", BOUND, || {
        let index = indexes.next().unwrap();
        // Only the process with this ID has that folder.
        let url = format!("file:///proc/self/task/{}/root{}", pids[index], nas.path().display());
        let added = cluster.ctl_line(&format!("backup store add {url}"));
        assert_refused(&added, FAILURE, "every host");
        if added.stderr.contains(&format!("on disk {}", cluster.address(1 - index))) {
            Ok(())
        } else {
            Err(added)
        }
    });
    assert!(json(&cluster, "backup store list")["stores"][0].is_null());
}

#[test]
fn a_store_that_is_not_mounted_or_hangs_is_a_problem_between_backups() {
    let nas = Nas::new();
    let (cluster, _) = backed_up(&nas);
    json(&cluster, "volume set db --backups yearly:1");
    wait_for(&cluster, "backup list", |it| it["backups"][1].is_object());
    json(&cluster, "backup wait");
    nas.set_mounted(false);
    wait_for_text(
        &cluster,
        "status",
        &format!("cannot open backup store nas; on disk {}", cluster.address(0)),
    );
    nas.set_mounted(true);
    cluster.wait_for_health(0);
    let pipe = nas.0.path().join("pipe");
    run(&tool("mkfifo"), [&pipe], BOUND).success();
    fs::rename(pipe, nas.path().join("index/torus-store")).unwrap();
    wait_for_text(&cluster, "status", "does not answer");
}

#[test]
fn a_restore_goes_on_at_the_new_address_of_its_store() {
    let (nas, other) = (Nas::new(), Nas::new());
    let (cluster, _) = backed_up(&nas);
    json(&cluster, &format!("{} --name other", other.add()));
    json(&cluster, "backup restore db --store nas --as copy --rate 64KiB");
    let moved = nas.0.path().join("moved");
    fs::rename(nas.path(), &moved).unwrap();
    let set = |path: &Path| format!("backup store set nas --url file://{}", path.display());
    refused(&cluster, &set(&other.path()), "is not the store");
    json(&cluster, &set(&moved));
    cluster.assert_filled("copy", 2, "x");
    json(&cluster, "backup wait");
    json(&cluster, "backup create db --store nas");
    assert!(!nas.path().exists());
}

#[test]
fn a_cancelled_backup_frees_its_space() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(11));
    let mut cluster = nas.cluster(1);
    create_db(&mut cluster, random);
    json(&cluster, "backup store set nas --rate 512KiB");
    json(&cluster, "backup create db --no-wait");
    wait_until("a pack is stored", BOUND, || (nas.bytes() > 1 << 20).then_some(()).ok_or("none"));
    json(&cluster, "backup cancel db");
    assert_eq!(nas.objects(), []);
}

#[test]
fn a_cluster_that_was_rolled_back_keeps_its_new_backups() {
    let nas = Nas::new();
    let (mut cluster, _) = backed_up(&nas);
    let (data, earlier) = (cluster.data_dir(0), nas.0.path().join("earlier"));
    let restart = |cluster: &mut Cluster| {
        cluster.restart(0);
        cluster.wait_for_peers(1);
    };
    cluster.stop(0);
    copy_dir(&data, &earlier);
    restart(&mut cluster);
    (0..40).for_each(|number| _ = json(&cluster, &format!("volume set db --label day={number}")));
    let (forgotten, _) = back_up(&cluster);
    cluster.stop(0);
    fs::remove_dir_all(&data).unwrap();
    fs::rename(earlier, data).unwrap();
    restart(&mut cluster);

    let (new, _) = back_up(&cluster);
    wait_for_text(&cluster, "events", "rolled back");
    assert_eq!(json(&cluster, "backup restore db --as copy")["backups"][0]["name"], new);
    json(&cluster, &format!("backup verify {forgotten} {new}"));
    refused(&nas.cluster(1), "backup restore db", "which is the newest");
}

#[test]
fn a_volume_with_more_copies_than_peers_is_restored_with_fewer() {
    let nas = Nas::new();
    let large = nas.cluster(3);
    let image = large.folder().join("image");
    fs::write(&image, "x".repeat(1 << 20)).unwrap();
    json(&large, &format!("volume import {} db --replication 3", image.display()));
    back_up(&large);
    json(&large, "mirror add db");
    let small = nas.cluster(1);
    let restored = json(&small, "backup restore db --as copy --wait");
    assert!(restored["warnings"].to_string().contains("had 3 copies"), "{restored}");
    small.assert_filled("copy", 1, "x");
    assert!(small.ctl_line("mirror follow db").success().stdout.contains("had 3 copies"));
    wait_for(&small, "mirror list", |it| it["mirrors"][0]["copy_ms"].is_u64());
    let promoted = small.ctl_line("mirror promote db --force").success();
    assert!(promoted.stdout.contains("volume set db --backups"), "{promoted}");
}

#[test]
fn a_prune_deletes_half_written_objects_but_not_those_of_a_running_backup() {
    let nas = Nas::new();
    let mut cluster = nas.cluster(1);
    let model = create_db(&mut cluster, &mut Random::seeded(11));
    json(&cluster, "backup store set nas --rate 512KiB");
    json(&cluster, "backup create db --no-wait");
    let (_, object) =
        wait_until("the backup has sent something", BOUND, || nas.objects().pop().ok_or("nothing"));
    let series = object.ancestors().nth(2).and_then(Path::file_name).unwrap();
    let index = nas.path().join("index");
    let of_backup = [object.with_file_name("00#1"), index.join(series).join("state#7")];
    let of_label = index.join("torus-store#1");
    of_backup.iter().chain([&of_label]).for_each(|path| fs::write(path, "half").unwrap());

    json(&cluster, "backup prune");
    assert!(manifests(&nas).is_empty(), "the backup is still running");
    assert!(of_backup.iter().all(|path| path.exists()) && !of_label.exists());

    json(&cluster, "backup wait");
    json(&cluster, "backup prune");
    assert!(!of_backup.iter().any(|path| path.exists()));
    json(&cluster, "backup restore db --as copy");
    model.check_in(&mut cluster, "copy");
}
