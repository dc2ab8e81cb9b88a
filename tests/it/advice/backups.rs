//! Problems of backups and mirrors.

use super::*;
use crate::classes::import;
use crate::copies::Nas;

/// A cluster with clocks, the store, and the volume `db`.
fn start_with_store(nas: &Nas) -> Cluster {
    let cluster = start_with_clocks();
    cluster.torusctl(&nas.add()).success();
    cluster.fill("db", 1, "d");
    cluster
}

#[test]
fn a_store_is_mounted_again() {
    let nas = Nas::new();
    let cluster = &mut start_with_store(&nas);
    nas.set_mounted(false);
    cluster.torusctl("volume set db --backups daily:3").success();
    set_clocks(cluster, "+2d");
    assert_eq!(cluster.torusctl("peer workers --run store-checks").code, 1);
    follow(cluster, "backup-overdue", "see", |cluster, overdue| {
        follow(cluster, "job-failing", "will be retried", |cluster, _| {
            assert_prints(cluster, command(overdue, "backup status"), "is failing");
            follow(cluster, "store-unreachable", "check the mount", |_, _| nas.set_mounted(true));
        });
    });
}

#[test]
fn backups_are_verified_in_one_of_two_stores() {
    let (nas, other) = (Nas::new(), Nas::new());
    let cluster = &mut start_with_store(&nas);
    cluster.torusctl("backup store set nas --verify-every 1d").success();
    cluster.torusctl("backup create db").success();
    cluster.torusctl(&format!("{} --name other", other.add())).success();
    cluster.pause_worker("verification");
    set_clocks(cluster, "+3d");
    follow(cluster, "backup-unverified", "does it now", |cluster, message| {
        cluster.torusctl(command(message, "backup verify")).success();
        // The worker would end the problem by itself.
        assert_eq!(messages(&cluster.torusctl("--json health"), "backup-unverified"), [""; 0]);
        cluster.resume_worker("verification");
    });
}

#[test]
fn damaged_backups_are_replaced_and_deleted() {
    let nas = Nas::new();
    let cluster = &mut start(&[1], 1);
    cluster.torusctl(&nas.add()).success();
    import(cluster, "db", 1 << 20);
    cluster.torusctl("backup create db").success();

    // The largest object has only data.
    fs::write(nas.objects().pop().unwrap().1, "rot").unwrap();
    assert_prints(cluster, "backup verify", "is damaged");
    follow_command(cluster, "backup-failed", "backup create");
    follow(cluster, "old-backup-damaged", "lists them", |cluster, message| {
        assert_prints(cluster, command(message, "backup verify"), "is damaged");
        cluster.torusctl(command(message, "backup delete")).success();
    });

    // Without its list of objects, a backup prevents all deletions.
    nas.objects().iter().for_each(|(_, object)| fs::write(object, "rot").unwrap());
    assert_prints(cluster, "backup verify", "is damaged");
    follow(cluster, "backup-failed", "if a new backup does not help", |cluster, message| {
        for start in ["backup create", "backup delete", "backup create"] {
            cluster.torusctl(command(message, start)).success();
        }
    });
}

#[test]
fn a_mirror_is_followed_and_turned_round() {
    let nas = Nas::new();
    let cluster = &mut start_with_store(&nas);
    let mut second = start_with_clocks();
    second.torusctl(&nas.add()).success();
    cluster.torusctl("mirror add db --every 1s").success();
    follow(cluster, "mirror-starting", "on the second cluster", |_, message| {
        second.torusctl(command(message, "mirror follow")).success();
    });

    second.stop(0);
    set_clocks(cluster, "+1h");
    set_clocks(&second, "+1h");
    follow(cluster, "mirror-behind", "on both clusters", |cluster, message| {
        let list = command(message, "mirror list");
        assert_prints(cluster, list, "db");
        assert_ne!(second.torusctl(list).code, 0);
        second.restart(0);
    });

    second.torusctl("mirror promote db --force").success();
    follow_command(cluster, "mirror-superseded", "mirror demote");
}
