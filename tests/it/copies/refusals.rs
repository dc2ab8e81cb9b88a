//! Wrong commands, and users who may not give them.

use super::*;
use crate::refused::USAGE;

#[test]
fn wrong_commands_say_what_to_do() {
    let (nas, cluster) = (Nas::new(), Cluster::start(&options(1)));
    cluster.fill("db", 1, "x");
    refused(&cluster, "backup create db", "store add");
    json(&cluster, &nas.add());
    back_up(&cluster);
    for (line, part) in [
        (&*nas.add(), "already has"),
        (&format!("{}/missing", nas.add()), "must exist on every host"),
        (&format!("{} --name a/b", nas.add()), "letters"),
        ("backup store add /mnt/other", "file:///PATH"),
        ("backup create db --store other", "store list"),
        ("backup restore db", "--as"),
        ("backup restore db@monday --as x", "backup list"),
        ("backup delete db", "VOLUME@BACKUP"),
        ("backup delete", "VOLUME@BACKUP"),
        ("backup cancel db", "is running"),
        ("mirror add db --every 10ms", "1s to 24h"),
        ("mirror follow db", "no mirror"),
        ("volume import ftp://127.0.0.1/x x", "nbd://"),
    ] {
        refused(&cluster, line, part);
    }
    for (line, part) in [
        ("volume set db --snapshots often", "PERIOD:COUNT"),
        ("volume set db --backups daily:5000", "at most 1000"),
        ("volume set db --iops 5 --together", "--snapshots"),
        ("backup store set nas --rate 1KiB", "64KiB"),
        ("backup store add file:///x --passphrase-file /dev/zero", "64 KiB"),
        ("backup restore", "--all"),
    ] {
        assert_refused(&cluster.ctl_line(line), USAGE, part);
    }
    json(&cluster, "backup store remove nas");
    assert_eq!(cluster.snapshots("db"), [""; 0]);
    json(&cluster, &format!("{} --read-only", nas.add()));
    refused(&cluster, "backup create db", "--read-only");
    json(&cluster, "backup restore db --as copy");
    cluster.assert_filled("copy", 1, "x");
}

#[test]
fn only_admins_delete_and_nobody_gets_the_secrets() {
    let nas = Nas::new();
    let mut cluster = nas.cluster(1);
    cluster.fill("db", 1, "x");
    let folder = cluster.folder().display().to_string();
    json(&cluster, &format!("client create night --role operator --output {folder}/operator"));
    json(&cluster, &format!("client create web --volume db --output {folder}/client"));
    let by = |user: &str, line: &str| format!("--credentials {folder}/{user} {line}");
    for line in [
        "backup create db",
        "backup list",
        "backup verify",
        "backup status",
        "backup store list",
        "mirror list",
    ] {
        json(&cluster, &by("operator", line));
        refused(&cluster, &by("client", line), "may not");
    }
    json(&cluster, &by("client", "volume info db"));
    for line in [
        &*nas.add(),
        "backup prune",
        "backup delete db@x",
        "volume set db --snapshots 1s:1",
        "mirror add db",
    ] {
        refused(&cluster, &by("operator", line), "may not");
    }
    wait_for_text(&cluster, "audit", "back up db to nas");

    // An operator may copy the metadata, so the copy has no secrets.
    json(&cluster, &by("operator", &format!("metadata backup {folder}/metadata")));
    cluster.kill9_all();
    fs::remove_dir_all(cluster.data_dir(0).join("metadata")).unwrap();
    cluster.restart(0);
    json(&cluster, &format!("metadata restore {folder}/metadata"));
    cluster.wait_for_peers(1);
    refused(&cluster, "backup list", "repeat 'torusctl backup store add'");
    json(&cluster, &nas.add());
    back_up(&cluster);
    assert_eq!(json(&cluster, "backup verify")["backups"].as_array().unwrap().len(), 2);
}
