//! Scripts can run twice, and can ask what a pattern selects.

use serde_json::{Value, json};
use torus_tests::Cluster;

use crate::monitoring::single;
use crate::refused::{FAILURE, USAGE, assert_refused};

fn ctl(cluster: &Cluster, line: &str) -> Value {
    cluster.ctl_json(
        &line
            .replace("$DIR", cluster.folder().to_str().unwrap())
            .split_whitespace()
            .collect::<Vec<_>>(),
    )
}

#[test]
fn only_the_first_run_changes_anything() {
    let cluster = single();
    std::fs::create_dir(cluster.folder().join("store")).unwrap();
    std::fs::write(cluster.folder().join("image"), [1; 8192]).unwrap();
    let twice = |script: &str| {
        for line in script.lines() {
            assert_eq!(
                [(); 2].map(|()| ctl(&cluster, line)["changed"].clone()),
                [true, false],
                "{line}"
            );
        }
    };
    twice(
        "backup store add file://$DIR/store --if-not-exists
         volume create db 8MiB --iops 900 --if-not-exists
         volume create db 8MiB --snapshots daily:7 --backups weekly:2 --if-not-exists
         volume import $DIR/image disk --if-not-exists
         snapshot create db@one disk@one --if-not-exists
         volume clone db@one copy --snapshots daily:1 --if-not-exists
         volume set db disk --label team=web
         volume set db --snapshots daily:8
         volume set db --snapshots off --backups off
         volume set db --snapshots default
         volume resize db 16MiB
         cluster set heal-after 1h
         mirror add db --if-not-exists
         mirror remove db --if-exists
         client create ann --role operator -o $DIR/ann.pem --if-not-exists
         client revoke ann --if-exists
         notify add it --command any --no-test --if-not-exists
         notify remove it --if-exists
         snapshot delete disk@absent disk@one --if-exists
         volume delete absent copy --if-exists
         volume purge absent copy --if-exists",
    );
    ctl(&cluster, "backup create disk");
    assert_eq!(
        ctl(&cluster, "backup delete disk@* --dry-run")["selected"].as_array().unwrap().len(),
        1
    );
    twice(
        "backup restore disk --as back --wait --if-not-exists\nbackup delete disk@absent disk@* --if-exists",
    );
    assert_refused(
        &cluster.ctl_line("snapshot create db@one disk@one --if-not-exists"),
        FAILURE,
        "only some",
    );
    assert_refused(
        &cluster.ctl_line("backup delete disk@x --store typo --if-exists"),
        FAILURE,
        "typo",
    );
    assert_refused(
        &cluster.ctl_line("volume create new 1MiB --backups daily:1 --store typo"),
        FAILURE,
        "typo",
    );
    assert_refused(
        &cluster.ctl_line("backup store add file:///absent/store --if-not-exists"),
        FAILURE,
        "another address",
    );
    assert_refused(&cluster.ctl(&["volume", "delete", "", "--if-exists"]), USAGE, "empty");
    ctl(&cluster, "mirror add db disk");
    assert_refused(&cluster.ctl_line("mirror remove disk --if-exists"), FAILURE, "mirror");
    assert!(!cluster.volumes().contains(&"new".to_owned()));
}

#[test]
fn labels_narrow_a_pattern_and_a_dry_run_changes_nothing() {
    let cluster = single();
    std::fs::create_dir(cluster.folder().join("store")).unwrap();
    for line in [
        "volume create a 1MiB --label team=web",
        "volume create b 1MiB",
        "snapshot create a@s b@s",
        "backup store add file://$DIR/store",
    ] {
        ctl(&cluster, line);
    }
    let before = ctl(&cluster, "audit");
    for line in
        ["volume delete", "volume resize * 2MiB", "volume flatten", "backup create", "mirror add"]
    {
        assert_eq!(
            ctl(&cluster, &format!("{line} --label team=web --dry-run"))["selected"],
            json!(["a"]),
            "{line}"
        );
    }
    for verb in ["delete", "restore", "protect", "unprotect"] {
        assert_eq!(
            ctl(&cluster, &format!("snapshot {verb} *@s --label team --dry-run"))["selected"],
            json!(["a@s"]),
            "{verb}"
        );
    }
    assert_eq!(
        ctl(&cluster, "volume set * --with-label team --iops 5 --dry-run")["selected"],
        json!(["a"])
    );
    assert_refused(&cluster.ctl_line("volume delete --label team=typo"), FAILURE, "has the labels");
    assert_refused(&cluster.ctl_line("volume delete --label team= --force"), USAGE, "empty");
    assert_eq!(ctl(&cluster, "audit"), before);
    ctl(&cluster, "volume delete --label team=web --force");
    assert_eq!(cluster.volumes(), ["b"]);
}

#[test]
fn labels_select_the_backups_of_volumes_that_are_gone() {
    let cluster = single();
    std::fs::create_dir(cluster.folder().join("store")).unwrap();
    let script = "backup store add file://$DIR/store
        volume create a 1MiB
        volume create b 1MiB --label team=web
        backup create a b
        volume set a --label team=web
        volume set b --label team=db
        backup create a b
        volume delete a b --force --now";
    script.lines().for_each(|line| _ = ctl(&cluster, line));
    let listed = ctl(&cluster, "backup list a");
    let [old, new] = [0, 1].map(|at| &listed["backups"][at]["name"]);
    assert_eq!(ctl(&cluster, "backup list --label team=web"), listed);
    assert_eq!(
        ctl(&cluster, "backup delete *@* --label team=web --dry-run")["selected"],
        json!([old, new])
    );
    assert_eq!(
        ctl(&cluster, "backup restore --label team=web --dry-run")["selected"],
        json!([new])
    );
    assert_eq!(cluster.volumes(), [""; 0]);
    ctl(&cluster, "backup restore --label team=web --wait");
    assert_eq!(cluster.volumes(), ["a"]);
    for has_changed in [true, false] {
        assert_eq!(
            ctl(&cluster, "backup restore --label team --wait --if-not-exists")["changed"],
            has_changed
        );
    }
    ctl(&cluster, "volume delete b --now");
    assert_refused(
        &cluster.ctl_line("backup prune --label typo --keep daily:1"),
        FAILURE,
        "has the labels",
    );
    assert_refused(&cluster.ctl_line("backup delete *@* --label team="), USAGE, "empty");

    ctl(&cluster, "volume create b 1MiB --label team=test");
    ctl(&cluster, "backup create b");
    assert_refused(
        &cluster.ctl_line("backup prune --label team=test --keep daily:1"),
        FAILURE,
        "only some",
    );
    assert_eq!(
        ctl(&cluster, "backup delete *@* --label team=test")["backups"].as_array().unwrap().len(),
        1
    );
}
