//! Restored volumes can be used at once, also in a cluster that has never seen them.

use super::*;

#[test]
fn an_empty_cluster_restores_everything_with_one_command() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(4));
    let file = nas.0.path().join("passphrase");
    let add = format!("{} --passphrase-file {}", nas.add(), file.display());
    let mut burnt = Cluster::start(&options(1));
    fs::write(&file, "open sesame").unwrap();
    json(&burnt, &add);
    let db = create_db(&mut burnt, random);
    burnt.create_volume("empty", "100TiB");
    json(&burnt, &format!("volume create secrets {SIZE} --encrypt {KEY}"));
    let server = burnt.serve_all(&["secrets", KEY]);
    let mut secrets = Model::write(&mut server.connect().unwrap(), random);
    json(
        &burnt,
        "volume set * --iops 90000 --label team=web --snapshots yearly:2 --backups yearly:3 --together",
    );
    wait_for_text(&burnt, "backup list", "secrets@");
    json(&burnt, "backup wait");
    drop((server, burnt));
    let is_readable = |(_, path): &(u64, PathBuf)| {
        fs::read(path).unwrap().windows(16).any(|it| it == &db.0[0][..16])
    };
    assert!(!nas.objects().iter().any(is_readable));

    let mut cluster =
        Cluster::start(&ClusterOptions { init: &["--block-size", "64KiB"], ..options(1) });
    refused(&cluster, &nas.add(), "--passphrase-file");
    fs::write(&file, "open barley").unwrap();
    refused(&cluster, &add, "another one");
    fs::write(&file, "\u{feff}open sesame \r\n").unwrap();
    json(&cluster, &add);
    json(&cluster, "backup restore --all");
    assert_eq!(cluster.volumes(), ["db", "empty", "secrets"]);
    db.check_in(&mut cluster, "db");
    secrets.check_in(&mut cluster, "secrets");
    let info = cluster.info("db");
    assert!(info["limits"]["iops"] == 90000 && info["labels"]["team"] == "web", "{info}");
    assert!(
        [0, 1].map(|at| &info["backups"]["volumes"][at]["schedule"]) == ["yearly:2", "yearly:3"],
        "{info}"
    );
    assert_eq!(json(&cluster, "backup restore --all")["warnings"].as_array().unwrap().len(), 3);

    // Pages that were encrypted elsewhere can be mixed with new ones, sent again, and copied by a writer.
    let server = cluster.serve_all(&["secrets", KEY]);
    secrets.change(&mut server.connect().unwrap(), random, 100);
    let name = json(&cluster, "backup create secrets")["backups"][0]["name"].clone();
    json(&cluster, &format!("backup restore {} --as again --wait", name.as_str().unwrap()));
    cluster.snapshot(&["again@now"]);
    json(&cluster, "volume clone again@now clone");
    json(&cluster, &format!("volume flatten clone {KEY}"));
    secrets.check_in(&mut cluster, "clone");
}

#[test]
fn a_volume_is_used_while_it_is_filled_despite_crashes_and_the_deletion_of_its_backup() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(5));
    let mut cluster = nas.cluster(3);
    let mut model = create_db(&mut cluster, random);
    let (backup, _) = back_up(&cluster);
    // That would take three minutes.
    json(&cluster, "backup restore db --as copy --rate 64KiB");
    json(&cluster, &format!("backup delete {backup}"));
    refused(&cluster, "snapshot delete copy@filling", "still being filled");
    refused(&cluster, "volume clone copy@filling x", "still being filled");
    refused(&cluster, "backup store remove nas", "use the store");
    json(&cluster, "volume delete copy --force");
    json(&cluster, "volume undelete copy");
    let mut server = cluster.serve("copy");
    model.change(&mut server.connect().unwrap(), random, 20);
    server.kill9();
    cluster.kill9_all();

    // Without the store, reads wait.
    nas.set_mounted(false);
    cluster.restart_all();
    cluster.wait_for_peers(3);
    let server = cluster.serve("copy");
    assert_eq!(cluster.info("copy")["feed"], "filling");
    std::thread::scope(|scope| {
        scope.spawn(|| model.check(&mut server.connect().unwrap()));
        wait_for_text(&cluster, "status", "the restore of copy is failing");
        nas.set_mounted(true);
    });
    server.stop();

    json(&cluster, "backup wait");
    assert!(cluster.info("copy")["feed"].is_null() && cluster.snapshots("copy").is_empty());
    json(&cluster, "backup prune");
    assert_eq!(nas.objects(), []);
    json(&cluster, "wait --healthy --timeout 100s");
    cluster.kill9(0);
    model.check_in(&mut cluster, "copy");
}
