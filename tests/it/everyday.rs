//! The everyday jobs of an administrator: patterns, lists, backups, the audit trail.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, Process, binary, run, tool, wait_until};

use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(30);

fn small() -> Cluster {
    Cluster::start(&ClusterOptions {
        daemons: 1,
        replication: 1,
        size: "128MiB",
        ..Default::default()
    })
}

/// The first column of a list.
#[track_caller]
fn names(cluster: &Cluster, line: &str) -> String {
    let text = cluster.ctl_line(line).success().stdout;
    text.lines().skip(1).filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
}

#[test]
fn commands_take_several_names_and_patterns() {
    let cluster = small();
    for name in ["db", "test-1", "test-2"] {
        let created = cluster.ctl(&["volume", "create", name, "1MiB"]).success();
        assert!(!created.stdout.contains("Next:"), "{created}");
    }
    cluster.ctl_line("volume resize test-? 2MiB --timeout 1m").success();
    assert_eq!(names(&cluster, "volume list --sort size"), "test-1 test-2 db");
    assert_eq!(names(&cluster, "volume list d*"), "db");
    assert_eq!(names(&cluster, "volume list --in-use"), "");
    for line in ["create db@a test-1@a", "create db@b test-1@b", "protect test-1@b", "delete *@a"] {
        cluster.ctl_line(&format!("snapshot {line}")).success();
    }
    assert_eq!(names(&cluster, "snapshot list --sort size"), "test-1@b db@b");
    let restored = cluster.ctl_json(&["snapshot", "restore", "*@b"])["results"].clone();
    assert_eq!([&restored[0]["restored"], &restored[1]["restored"]], ["test-1@b", "db@b"]);
    assert!(cluster.ctl_json(&["snapshot", "list"])["snapshots"][0]["frees"].is_u64());
    assert_refused(&cluster.ctl_line("snapshot delete db@b *@c"), FAILURE, "no snapshot matches");
    assert_refused(&cluster.ctl_line("volume delete test-2 tset-*"), FAILURE, "tset-*");

    let half = cluster.ctl_line("volume delete --force test-*");
    assert!(half.code == FAILURE && half.stdout.contains("Deleted volume test-2"), "{half}");
    assert!(half.stderr.contains("stopped after 1 of 2: test-1@b is protected"), "{half}");
    cluster.ctl_line("snapshot unprotect test-1@b").success();
    assert_eq!(cluster.ctl_json(&["volume", "delete", "--force", "test-1"])["deleted"], "test-1");
    assert_eq!(names(&cluster, "volume list --deleted"), "test-1 test-2");
    for (line, code) in [("--json volume info x", FAILURE), ("volume nothing --json", USAGE)] {
        let error: Value = serde_json::from_str(&cluster.ctl_line(line).stderr).unwrap();
        assert!(error["error"].is_string() && error["exit_code"] == code, "{error}");
    }
}

#[test]
fn undelete_and_lists_take_the_names_that_delete_takes() {
    let cluster = small();
    for name in ["db", "test-1"] {
        cluster.fill(name, 1, "a");
    }
    for line in
        ["volume clone test-1 test-2", "volume delete test-2", "volume delete --force test-1 id:1"]
    {
        cluster.ctl_line(line).success();
    }
    assert_eq!(names(&cluster, "volume list --deleted id:1 *-2"), "db test-2");
    assert_refused(&cluster.ctl_line("volume undelete test-* --as x"), USAGE, "one volume");
    assert_refused(&cluster.ctl_line("volume undelete db tset-*"), FAILURE, "tset-*");
    let undeleted = cluster.ctl_json(&["volume", "undelete", "test-*", "id:1"]);
    assert_eq!(undeleted["results"][2]["name"], "test-2", "{undeleted}");
    assert_eq!(names(&cluster, "volume list"), "db test-1 test-2");

    for line in ["snapshot create db@a", "volume clone db@a copy", "volume delete db --when-unused"]
    {
        cluster.ctl_line(line).success();
    }
    assert_eq!(names(&cluster, "volume list --deleted"), "db");
    assert_refused(&cluster.ctl_line("volume purge db"), FAILURE, "until its clones");
    assert_eq!(cluster.ctl_json(&["volume", "undelete", "id:1"])["name"], "db");
}

#[test]
fn an_id_stands_for_a_volume_in_every_command() {
    let cluster = small();
    cluster.fill("old", 1, "a");
    let folder = cluster.folder().display();
    for line in [
        "volume rename id:1 db",
        "snapshot create id:1@a",
        "volume resize id:1 2MiB",
        "snapshot create id:1@b",
        "snapshot protect id:1@*",
        "snapshot unprotect id:1@b",
        &format!("volume export id:1@b --since a {folder}/changes"),
        "snapshot delete id:1@b",
        "snapshot restore id:1@a",
    ] {
        cluster.ctl_line(line).success();
    }
    assert!(cluster.ctl_line("volume export id:1 -").success().stdout == "a".repeat(1 << 20));
    assert_eq!(names(&cluster, "snapshot list id:1"), "db@a");
    cluster.ctl_line(&format!("volume import {folder}/changes id:1 --force")).success();
    assert_eq!(names(&cluster, "snapshot list id:1@b db@a"), "db@a db@b");
    assert_refused(&cluster.ctl_line("snapshot restore id:1@*"), USAGE, "name one");
}

#[test]
fn a_backup_job_has_the_snapshots_of_its_volumes_and_nothing_else() {
    let mut cluster = small();
    for volume in ["open", "closed", "other"] {
        cluster.fill(volume, 1, "a");
    }
    let _server = cluster.serve("open");
    let folder = cluster.folder().display();
    for (name, rights) in
        [("job", "open --volume closed --role backup"), ("vm", "open --volume closed:ro")]
    {
        cluster
            .ctl_line(&format!("credentials create {name} -o {folder}/{name} --volume {rights}"))
            .success();
    }
    let by =
        |user: &str, line: &str| cluster.ctl_line(&format!("--credentials {folder}/{user} {line}"));
    by("job", "snapshot create open@n closed@n").success();
    assert!(by("job", "volume export closed@n -").success().stdout == "a".repeat(1 << 20));
    by("vm", "snapshot create open@own").success();
    cluster.ctl_line("snapshot protect open@own").success();
    for (user, line) in [
        ("job", "volume delete --force closed"),
        ("job", "volume resize open 2MiB"),
        ("job", "volume clone closed@n copy"),
        ("job", "snapshot restore closed@n"),
        ("job", "snapshot unprotect open@own"),
        ("job", "audit --after 0"),
        ("vm", "snapshot delete open@n"),
        ("vm", "snapshot create closed@own"),
    ] {
        assert_refused(&by(user, line), FAILURE, "may not do this");
    }
    assert_refused(&by("job", "snapshot create other@n"), FAILURE, "no volume");
    by("job", "snapshot delete *@n").success();
    assert_eq!(names(&cluster, "snapshot list"), "open@own");
    cluster.ctl_line("client revoke job").success();
    assert_refused(&by("job", "snapshot list"), FAILURE, "revoked");
}

#[test]
fn the_audit_trail_is_followed_across_a_restart() {
    let mut cluster = small();
    let follower = cluster.ctl_begin(&["audit", "--follow", "--json", "--after", "0"]);
    let shows = |text: &str| {
        wait_until(text, BOUND, || {
            if follower.log().contains(text) { Ok(()) } else { Err(follower.log()) }
        });
    };
    shows(&format!("add peer {}", cluster.address(0)));
    cluster.create_volume("disk", "1GiB");
    cluster.kill9(0);
    cluster.restart(0);
    cluster.ctl_line("cluster maintenance on").success();
    shows("create volume disk of 1.0 GiB");
    shows("maintenance on");
    let log = follower.log();
    let followed: Value = log.lines().filter_map(|line| line.parse::<Value>().ok()).collect();
    assert_eq!(followed, cluster.ctl_json(&["audit", "--since", "1h"])["changes"]);
}

#[test]
fn a_passphrase_works_however_its_file_was_saved() {
    let cluster = small();
    let file = cluster.folder().join("key");
    let with = |key: &str, line: &str| {
        fs::write(&file, key).unwrap();
        fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
        cluster.ctl_line(&format!("--key-file {} volume {line}", file.display()))
    };
    with("secret\n", "create unix 4KiB --encrypt").success();
    with("\u{feff}secret\r\n", "create windows 4KiB --encrypt").success();
    with("\u{feff}secret \r\n\r\n", "export unix -").success();
    with("secret", "export windows -").success();
    assert_refused(&with("Secret\r\n", "export unix -"), FAILURE, "wrong");
}

#[test]
fn an_import_works_in_any_environment() {
    let cluster = small();
    let folder = cluster.folder().join("a&b %#?".repeat(20));
    fs::create_dir(&folder).unwrap();
    let image = cluster.folder().join("image").display().to_string();
    run(&tool("qemu-img"), ["create", "-f", "qcow2", &image, "1M"], BOUND).success();
    let mut command = Command::new(binary("torusctl"));
    command.args(["-C", &cluster.address(0), "volume", "import", &image, "disk"]);
    command.env("TMPDIR", folder).env("TORUS_INSECURE", "0");
    let mut import = Process::start("import", &mut command, &cluster.folder().join("import.log"));
    assert_eq!(import.wait(BOUND), 0, "{}", import.log());
}
