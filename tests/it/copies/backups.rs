//! Backups send only changes, do not depend on each other, and survive the peers that make them.

use super::*;

#[test]
fn each_backup_sends_its_changes_and_restores_alone() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(1));
    let mut cluster = nas.cluster(3);
    let mut model = create_db(&mut cluster, random);
    let mut backups = vec![(back_up(&cluster).0, model.clone())];
    let server = cluster.serve("db");
    for _ in 0..3 {
        let before = nas.bytes();
        model.change(&mut server.connect().unwrap(), random, 30);
        let (name, sent) = back_up(&cluster);
        assert!(
            sent < 30 * 4096 && nas.bytes() == before + sent,
            "{before} + {sent} is not {}",
            nas.bytes()
        );
        backups.push((name, model.clone()));
    }
    // A whole segment goes, and comes back empty.
    json(&cluster, "volume resize db 300MiB --discard");
    backups.push((back_up(&cluster).0, model.clone()));
    json(&cluster, &format!("volume resize db {SIZE}"));
    model.0[2].fill(0);
    backups.push((back_up(&cluster).0, model));
    assert_eq!(cluster.snapshots("db").len(), 1);

    for at in [4, 2, 0] {
        json(&cluster, &format!("backup delete {}", backups.remove(at).0));
    }
    json(&cluster, "backup verify");
    for (at, (name, model)) in backups.iter().enumerate() {
        json(&cluster, &format!("backup restore {name} --as copy{at} --wait"));
        json(&cluster, &format!("backup delete {name}"));
        model.check_in(&mut cluster, &format!("copy{at}"));
    }
    assert_eq!(nas.objects(), []);
    assert!(json(&cluster, "backup status")["volumes"][0]["last"].is_null());
    assert!(back_up(&cluster).1 > DATA / 2);
}

#[test]
fn a_backup_goes_on_after_its_peers_are_killed_and_its_base_is_deleted() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(2));
    let (mut cluster, mut other) = (nas.cluster(3), nas.cluster(1));
    let mut model = create_db(&mut cluster, random);
    let ((base, _), old) = (back_up(&cluster), nas.objects());
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    for (at, length) in [(0, 128 << 10), (1, REGION.into())] {
        let data = noise(random, length);
        client.write_through(REGIONS[at], &data).unwrap();
        model.0[at][..data.len()].copy_from_slice(&data);
    }
    json(&cluster, "backup store set nas --rate 64KiB");
    json(&cluster, "backup create db --no-wait");
    model.clone().change(&mut client, random, 30);
    wait_for(&cluster, "backup status", |it| it["jobs"][0]["peers"].as_u64() >= Some(2));
    let is_new = |it: &(u64, PathBuf)| {
        it.0 > 4096 && !old.contains(it) && !it.1.to_string_lossy().contains('#')
    };
    let (_, first) = wait_until("a pack is stored", BOUND, || {
        nas.objects().into_iter().find(is_new).ok_or("none")
    });
    let written = first.metadata().unwrap().modified().unwrap();

    cluster.kill9_all();
    json(&other, &format!("backup delete {base}"));
    json(&other, "backup prune");
    assert!(json(&other, "backup list")["backups"][0].is_null());
    cluster.restart(0);
    cluster.restart(1);
    cluster.wait_for_peers(2);
    json(&cluster, "backup store set nas --rate off");
    json(&cluster, "backup wait");
    assert_eq!(first.metadata().unwrap().modified().unwrap(), written, "it was sent again");
    json(&other, "backup restore db");
    model.check_in(&mut other, "db");

    // Both clusters have a volume of this name now.
    back_up(&other);
    back_up(&other);
    refused(&other, "backup restore db --as x", "--origin");
    assert!(json(&cluster, "backup prune --keep 1s:1")["backups"][0].is_null());
}

#[test]
fn damage_is_found_and_the_next_backup_does_not_inherit_it() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(3));
    let mut cluster = nas.cluster(1);
    let model = create_db(&mut cluster, random);
    let (first, _) = back_up(&cluster);
    let (_, pack) = nas.objects().pop().unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[9999] ^= 1;
    fs::write(pack, bytes).unwrap();
    let verified = cluster.ctl_line("backup verify");
    assert!(
        verified.code == 1 && verified.stdout.contains(&format!("{first} is damaged")),
        "{verified}"
    );
    wait_for_text(&cluster, "status", "backup-failed");

    // A restore saves the rest.
    refused(&cluster, "backup restore db --as rest --wait", "missing or damaged");
    refused(&cluster, "backup cancel rest", "--force");
    json(&cluster, "backup cancel rest --force");
    let server = cluster.serve("rest");
    let read = |at: usize| {
        server.connect().unwrap().read(REGIONS[at], REGION).ok().map(|it| it == model.0[at])
    };
    let mut results = [0, 1, 2].map(read);
    results.sort_unstable();
    assert_eq!(results, [None, Some(true), Some(true)]);
    server.stop();
    json(&cluster, "volume delete rest");

    assert!(back_up(&cluster).1 > DATA);
    cluster.wait_for_health(0);
    json(&cluster, &format!("backup delete {first}"));
    // A backup notices by itself that an object is gone.
    fs::remove_file(nas.objects().pop().unwrap().1).unwrap();
    assert!(back_up(&cluster).1 > DATA);
    json(&cluster, "backup restore db --as copy");
    model.check_in(&mut cluster, "copy");
}

#[test]
fn commands_about_backups_take_the_names_that_create_takes() {
    let nas = Nas::new();
    let cluster = nas.cluster(1);
    for name in ["db-1", "db-2", "web"] {
        cluster.fill(name, 1, "x");
    }
    let volumes = |line: &str, list: &str| {
        let found = json(&cluster, line)[list].as_array().unwrap().clone();
        found.iter().map(|it| it["volume"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
    };
    json(&cluster, "backup create db-* id:3");
    assert_eq!(volumes("backup list db-* id:3", "backups"), "db-1 db-2 web");
    assert_eq!(volumes("backup verify *-2", "backups"), "db-2");
    assert_eq!(volumes("backup status w*", "volumes"), "web");
    json(&cluster, "backup prune db-* --keep daily:1");
    refused(&cluster, "backup prune x* --keep daily:1", "no backup of x*");
    refused(&cluster, "backup delete db-*", "VOLUME@BACKUP");
    refused(&cluster, "backup delete web@* x*@*", "no backup of x*@*");
    assert_eq!(volumes("backup delete id:3@*", "backups"), "web");
    json(&cluster, "volume delete --force db-*");
    assert_eq!(volumes("backup restore db-* --wait", "backups"), "db-1 db-2");
    cluster.assert_filled("db-2", 1, "x");

    json(&cluster, "mirror add id:3 db-*");
    assert_eq!(json(&cluster, "mirror list *-2")["mirrors"][0]["name"], "web");
    assert_eq!(json(&cluster, "mirror list x*")["mirrors"], Value::Array(Vec::new()));
    refused(&cluster, "mirror remove db-*", "no mirror");
    assert_eq!(json(&cluster, "mirror remove id:3 db-*")["name"], "web");
}

#[test]
fn backups_are_cancelled_by_a_pattern_and_a_store_is_removed_by_its_address() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(3));
    let mut cluster = nas.cluster(1);
    create_db(&mut cluster, random);
    for name in ["db-log", "db-idle"] {
        cluster.fill(name, 1, "x");
    }
    let url = format!("file://{}/", nas.path().display());
    json(&cluster, &format!("backup store set {url} --rate 64KiB"));
    json(&cluster, "backup create db db-log --together --no-wait");
    assert_eq!(json(&cluster, "backup cancel db*")["results"].as_array().unwrap().len(), 1);
    refused(&cluster, "backup cancel db*", "is running");
    assert_eq!(json(&cluster, &format!("backup store remove {url}"))["name"], "nas");
}
