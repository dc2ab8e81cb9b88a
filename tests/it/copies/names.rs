//! Backups follow their volumes through renames, and nothing loses a schedule or a group without saying so.

use super::*;

#[test]
fn a_name_stands_for_the_volume_that_has_it_now() {
    let nas = Nas::new();
    let cluster = nas.cluster(1);
    cluster.fill("db", 1, "o");
    let (old, _) = back_up(&cluster);
    json(&cluster, "volume rename db db-old");
    cluster.fill("db", 1, "n");
    refused(&cluster, "backup restore db --as check", "no backup of db");
    back_up(&cluster);
    for (name, letter) in [("db", "n"), ("db-old", "o"), (&old, "o")] {
        json(&cluster, &format!("backup restore {name} --as check --wait"));
        cluster.assert_filled("check", 1, letter);
        json(&cluster, "volume delete check --now");
    }
    assert_eq!(json(&cluster, "backup verify *-old")["backups"][0]["current_volume"], "db-old");
    assert_eq!(json(&cluster, "backup list d?")["backups"].as_array().unwrap().len(), 1);

    let next = nas.cluster(1);
    let restored = json(&next, "backup restore --all --wait");
    assert!(restored["warnings"][0].as_str().unwrap().contains(&old), "{restored}");
    next.assert_filled("db", 1, "n");
}

#[test]
fn a_group_and_its_schedule_outlast_changes_and_a_restore() {
    let nas = Nas::new();
    let cluster = nas.cluster(1);
    let said = |line: &str| cluster.ctl_line(line).success().stdout;
    for name in ["db", "wal"] {
        cluster.fill(name, 1, "x");
    }
    json(&cluster, "volume set db wal --backups yearly:5 --together");
    wait_for(&cluster, "backup status", |it| {
        it["volumes"][1]["last"].is_string() && it["jobs"][0].is_null()
    });
    assert!(said("volume set db wal --backups yearly:6").contains("together with wal"));
    assert!(said("volume info db").contains("yearly:6, together with wal"));

    assert!(
        said("backup restore db --as copy --wait")
            .contains("volume set copy --backups \"yearly:5\"")
    );
    json(&cluster, "volume delete db --force");
    json(&cluster, "backup restore db --wait");
    let restored = &json(&cluster, "backup status db")["volumes"][0];
    assert!(restored["schedule"] == "yearly:6" && restored["together"][0] == "wal", "{restored}");
    assert!(said("volume set wal --backups yearly:7").contains("no longer together with db"));
}
