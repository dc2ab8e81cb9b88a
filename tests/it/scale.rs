//! What an act costs does not grow with the rest of the cluster, and nothing piles up. The tests count, and take no times.

mod churn;
mod costs;

use std::fs;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, wait_until};

use crate::copies::Nas;
use crate::monitoring::single;

const BOUND: Duration = Duration::from_secs(60);

/// The fewest entries of the Raft log that one of several backups has taken. The others may include routine work.
fn entries_for_a_backup(daemons: usize) -> u64 {
    let options = ClusterOptions { daemons, replication: 2, size: "64MiB", ..Default::default() };
    let (cluster, nas) = (Cluster::start(&options), Nas::new());
    cluster.ctl_line(&nas.add()).success();
    cluster.create_volume("db", "2GiB");
    let applied = || cluster.ctl_json(&["member", "status"])["applied"].as_u64().unwrap();
    let backup = |_| {
        let before = applied();
        cluster.ctl_line("backup create db").success();
        applied() - before
    };
    (0..8).map(backup).min().unwrap()
}

#[test]
fn a_backup_takes_no_more_entries_with_more_peers() {
    let [few, many] = [2, 8].map(entries_for_a_backup);
    assert!(many <= few + 2, "{few} entries with 2 peers, and {many} with 8");
}

#[test]
fn the_next_server_removes_the_journals_of_volumes_that_are_gone_for_good() {
    let mut cluster = single();
    let names = ["kept", "trashed", "purged"];
    names.iter().for_each(|name| cluster.create_volume(name, "1MiB"));
    let [kept, trashed, _] = names.map(|name| cluster.info(name)["id"].to_string());
    cluster.serve_all(&names).stop();
    cluster.ctl_line("volume delete trashed").success();
    cluster.ctl_line("volume delete --now purged").success();
    let _server = cluster.serve("kept");
    let mut clusters = fs::read_dir(cluster.folder().join("journal-0")).unwrap();
    let journals = clusters.next().unwrap().unwrap().path();
    wait_until("one journal is removed", BOUND, || {
        let found = fs::read_dir(&journals).unwrap().map(|it| it.unwrap().file_name());
        let mut found: Vec<_> = found.collect();
        found.sort();
        if found == [&*kept, &*trashed] { Ok(()) } else { Err(format!("{found:?}")) }
    });
}
