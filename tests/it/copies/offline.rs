//! A store is used without a cluster.

use torus_tests::{Outcome, binary, free_port, run, tool};

use super::*;

/// No daemon listens at the address of its cluster.
pub(super) fn offline(command: &str, nas: &Nas, rest: &str) -> Outcome {
    let line = format!(
        "-C 127.0.0.1:{} --json backup offline {command} {} {rest}",
        free_port(),
        nas.path().display()
    );
    run(&binary("torusctl"), line.split_whitespace(), BOUND)
}

fn names(outcome: Outcome) -> Vec<String> {
    let list: Value = serde_json::from_str(&outcome.success().stdout).unwrap();
    list["backups"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["name"].as_str().unwrap().to_owned())
        .collect()
}

/// The second in which a backup was made.
fn time_of(backup: &Value) -> &str {
    backup["created"].as_str().unwrap()
}

#[test]
fn a_backup_is_exported_and_served_after_the_cluster_is_lost() {
    let (nas, random) = (Nas::new(), &mut Random::seeded(20));
    let mut cluster = nas.cluster(1);
    json(&cluster, &format!("volume create db {SIZE} --encrypt {KEY}"));
    let server = cluster.serve_all(&["db", KEY]);
    let mut client = server.connect().unwrap();
    let old = Model::write(&mut client, random);
    back_up(&cluster);
    let (first, mut new) = (json(&cluster, "backup list")["backups"][0].clone(), old.clone());
    new.change(&mut client, random, 200);
    wait_until("there is a backup of another second", BOUND, || {
        back_up(&cluster);
        let list = json(&cluster, "backup list");
        let last = list["backups"].as_array().unwrap().last().unwrap();
        if time_of(last) > time_of(&first) {
            return Ok(());
        }
        Err(json(&cluster, &format!("backup delete {}", last["name"].as_str().unwrap())))
    });
    let dated = format!("db@{}", time_of(&first));
    json(&cluster, &format!("backup restore {dated} --as then"));
    old.check_in(&mut cluster, "then");
    refused(&cluster, "backup restore db@2001-01-01 --as never", "no backup of db@2001-01-01");
    assert_eq!(cluster.ctl_line(&format!("backup delete {dated}")).code, 2);
    drop((client, server));
    cluster.kill9_all();

    assert_eq!(names(offline("list", &nas, "")).len(), 2);
    assert_eq!(names(offline("list", &nas, &dated)), [first["name"].as_str().unwrap()]);
    let image = nas.0.path().join("image").display().to_string();
    assert_refused(
        &offline("export", &nas, &format!("db {image} --key-command=date")),
        FAILURE,
        "key is wrong",
    );
    offline("export", &nas, &format!("db {image} {KEY}")).success();
    let mut expected = vec![0; 600 << 20];
    for (start, data) in REGIONS.iter().zip(&new.0) {
        expected[usize::try_from(*start).unwrap()..][..data.len()].copy_from_slice(data);
    }
    assert!(fs::read(&image).unwrap() == expected);

    let (port, path) = (free_port(), nas.path().display().to_string());
    let listen = format!("--listen=127.0.0.1:{port}");
    let mut server =
        cluster.ctl_begin(&["backup", "offline", "serve", &path, &dated, &listen, KEY]);
    let mut client = wait_until("it listens", BOUND, || NbdClient::connect(port, "db"));
    assert!(client.is_read_only() && client.write(0, &[1; 512]).is_err());
    old.check(&mut client);
    assert_eq!(client.read(4000, 5000).unwrap(), old.0[0][4000..9000]);
    let map =
        run(&tool("nbdinfo"), ["--map", "--totals", &format!("nbd://127.0.0.1:{port}")], BOUND)
            .success();
    assert!(
        map.stdout.lines().any(|it| it.contains(&DATA.to_string()) && it.ends_with("data")),
        "{map}"
    );
    assert_eq!(server.stop(BOUND), 0);

    check_damage_is_refused(&nas, &image);
    assert!(fs::read(&image).unwrap() == expected);
}

fn check_damage_is_refused(nas: &Nas, image: &str) {
    let newest = manifests(nas)
        .into_iter()
        .max_by_key(|it| it.metadata().unwrap().modified().unwrap())
        .unwrap();
    let intact = fs::read(&newest).unwrap();
    fs::write(&newest, "rot").unwrap();
    assert_refused(&offline("export", nas, &format!("db - {KEY}")), FAILURE, "missing or damaged");
    assert_eq!(offline("list", nas, "").code, FAILURE);
    fs::write(&newest, intact).unwrap();
    offline("verify", nas, "").success();
    fs::write(nas.objects().pop().unwrap().1, "rot").unwrap();
    assert_eq!(offline("verify", nas, "").code, FAILURE);
    assert_refused(
        &offline("export", nas, &format!("db {image} --force {KEY}")),
        FAILURE,
        "missing or damaged",
    );
}

#[test]
fn an_append_only_store_is_pruned_from_outside() {
    let nas = Nas::new();
    let cluster = Cluster::start(&options(1));
    json(&cluster, &format!("{} --append-only", nas.add()));
    cluster.fill("db", 2, "x");
    json(&cluster, "volume set db --backups 1s:1");
    wait_for(&cluster, "backup list", |it| it["backups"][2].is_object());
    json(&cluster, "volume set db --backups off");
    json(&cluster, "backup wait");
    cluster.wait_for_health(0);
    refused(&cluster, "backup delete db@*", "append-only");
    refused(&cluster, "mirror add db", "append-only");
    let (all, before) = (names(offline("list", &nas, "")), nas.bytes());
    json(&cluster, "backup create db --full");
    assert_eq!(names(offline("prune", &nas, "--keep yearly:1 --dry-run")), all[1..]);
    assert_refused(&offline("prune", &nas, "--origin nobody"), FAILURE, "no backup of");
    assert_eq!(names(offline("delete", &nas, &all.join(" "))), all);
    assert!(nas.bytes() <= before);
    json(&cluster, "backup verify");
    back_up(&cluster);
}

#[test]
fn only_the_new_passphrase_opens_a_store() {
    let nas = Nas::new();
    let [old, new] = ["old", "new"].map(|name| {
        let path = nas.0.path().join(name);
        fs::write(&path, name).unwrap();
        format!("passphrase-file {}", path.display())
    });
    assert_refused(&offline("list", &nas, ""), FAILURE, "there is no backup store");
    let cluster = Cluster::start(&options(1));
    json(&cluster, &format!("{} --{old}", nas.add()));
    cluster.fill("db", 2, "x");
    back_up(&cluster);
    let [label, copy] =
        ["torus-store", "torus-store-copy"].map(|it| nas.path().join("index").join(it));
    let former = fs::read(&copy).unwrap();
    json(&cluster, &format!("backup store set nas --new-{new}"));
    back_up(&cluster);
    // As if the change had been interrupted.
    fs::write(&copy, &former).unwrap();
    wait_until("the copy has the new passphrase", BOUND, || {
        (fs::read(&copy).unwrap() != former).then_some(()).ok_or("it has not")
    });
    cluster.ctl_line("backup store remove nas").success();
    for is_lost in [false, true] {
        if is_lost {
            fs::remove_file(&label).unwrap();
        }
        assert_refused(&offline("list", &nas, &format!("--{old}")), FAILURE, "another one");
        assert_eq!(names(offline("verify", &nas, &format!("--{new}"))).len(), 2);
    }
}
