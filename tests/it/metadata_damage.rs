//! The log of the metadata after a power failure, and after its disk was restored from an older copy.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, Process, binary, run, wait_until};

const BOUND: Duration = Duration::from_secs(60);

/// Adds a record to the metadata's log of which only the first bytes reached the disk.
#[track_caller]
fn tear(data_dir: &Path) {
    let files = fs::read_dir(data_dir.join("metadata/log")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let mut logs: Vec<_> =
        files.filter(|file| file.extension().is_some_and(|it| it == "log")).collect();
    logs.sort();
    let newest = logs.iter().rfind(|file| file.metadata().unwrap().len() > 0);
    let newest = newest.expect("a log that was written to");
    let mut bytes = fs::read(newest).unwrap();
    // A checksum, a size of 200 bytes, and the type of a whole write.
    bytes.extend([1, 2, 3, 4, 200, 0, 1]);
    bytes.extend([0; 200]);
    fs::write(newest, bytes).unwrap();
}

#[test]
fn a_torn_last_record_stops_neither_the_daemon_nor_recover() {
    let options =
        ClusterOptions { daemons: 1, replication: 1, size: "64MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    cluster.create_volume("first", "16MiB");
    cluster.kill9(0);
    tear(&cluster.data_dir(0));
    cluster.restart(0);
    cluster.create_volume("second", "16MiB");

    cluster.kill9(0);
    let dir = cluster.data_dir(0);
    tear(&dir);
    let recover = ["recover", "--yes", "--data-dir", dir.to_str().expect("a path in UTF-8")];
    run(&binary("torusctl"), recover, BOUND).success();
    cluster.restart(0);
    let list = wait_until("the volumes are listed", BOUND, || {
        let list = cluster.ctl(&["volume", "list"]);
        if list.code == 0 { Ok(list.stdout) } else { Err(list) }
    });
    assert!(list.contains("first") && list.contains("second"), "{list}");
}

/// Waits until all members are up and have applied what is committed.
#[track_caller]
fn wait_for_equal_members(cluster: &Cluster) {
    wait_until("all members are equal", BOUND, || {
        let status = cluster.ctl_json(&["member", "status"]);
        let is_equal = |member: &Value| member["applied"].as_u64() >= status["committed"].as_u64();
        let members = status["members"].as_array().unwrap();
        let is_complete = members.len() == 3 && members.iter().all(|it| it["role"] != "learner");
        if is_complete && members.iter().all(is_equal) { Ok(()) } else { Err(status.to_string()) }
    });
}

#[test]
fn a_peer_that_was_restored_from_an_older_snapshot_catches_up_and_votes_again() {
    let options = ClusterOptions { replication: 1, size: "64MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    wait_for_equal_members(&cluster);
    // The leader remembers what the others have confirmed.
    cluster.ctl(&["member", "transfer-leader", &cluster.address(0)]).success();
    cluster.stop(2);
    let (dir, older) = (cluster.data_dir(2), cluster.folder().join("older"));
    let paths = [&dir, &older].map(|path| path.to_str().expect("a path in UTF-8"));
    run(Path::new("/bin/cp"), ["-a", paths[0], paths[1]], BOUND).success();
    cluster.restart(2);
    for number in 0..5 {
        cluster.create_volume(&format!("disk{number}"), "16MiB");
    }
    wait_for_equal_members(&cluster);

    cluster.kill9(2);
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&older, &dir).unwrap();
    cluster.restart(2);
    wait_for_equal_members(&cluster);
    cluster.wait_for_health(0);
    let said = cluster.said(2);
    assert!(said.contains("it gets everything from the leader again"), "{said}");
    // A majority needs it now.
    cluster.kill9(1);
    cluster.create_volume("last", "16MiB");
}

/// Writes 2 MiB of one letter, under a new epoch.
#[track_caller]
fn overwrite(cluster: &mut Cluster, volume: &str, letter: u8) {
    let server = cluster.serve(volume);
    server.connect().unwrap().write_through(0, &vec![letter; 2 << 20]).unwrap();
    server.stop();
}

#[test]
fn hosts_from_backups_of_different_times_agree_on_metadata_and_data() {
    let options = ClusterOptions { replication: 3, size: "256MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    cluster.fill("kept", 2, "a");
    wait_for_equal_members(&cluster);
    cluster.kill9_all();
    let backups = [0, 1].map(|index| cluster.folder().join(format!("backup{index}")));
    for (index, backup) in backups.iter().enumerate() {
        run(Path::new("/bin/cp"), [Path::new("-a"), &cluster.data_dir(index), backup], BOUND)
            .success();
    }
    cluster.restart_all();
    cluster.wait_for_health(0);
    cluster.fill("lost", 2, "b");
    for _ in 0..3 {
        overwrite(&mut cluster, "kept", b'b');
    }
    wait_for_equal_members(&cluster);

    // The third host keeps the later state, with its blocks and its fences. The new volume gets the ID of the lost one.
    cluster.kill9_all();
    for (index, backup) in backups.iter().enumerate() {
        fs::remove_dir_all(cluster.data_dir(index)).unwrap();
        fs::rename(backup, cluster.data_dir(index)).unwrap();
        cluster.restart(index);
    }
    cluster.fill("new", 2, "c");
    // It discards nothing that it cannot save.
    let obstacle = cluster.data_dir(2).join("metadata.partial");
    fs::create_dir(&obstacle).unwrap();
    let log = cluster.folder().join("obstructed.log");
    let mut obstructed = Process::start("torusd", &mut cluster.daemon_command(2), &log);
    wait_until("the backup has failed", BOUND, || {
        let log = obstructed.log();
        if log.contains("Is a directory") { Ok(()) } else { Err(log) }
    });
    obstructed.kill9();
    fs::remove_dir(obstacle).unwrap();
    cluster.restart(2);
    let saved = wait_until("an event names the backup", BOUND, || {
        let events = cluster.ctl(&["events"]);
        let saved = events.stdout.split(' ').find(|word| word.contains("metadata.discarded"));
        saved.map(str::to_owned).ok_or(events)
    });
    let dump = cluster.ctl(&["metadata", "dump", "--from", &saved]).success();
    assert!(dump.stdout.contains(r#""lost""#), "{dump}");
    cluster.assert_filled("kept", 2, "a");
    overwrite(&mut cluster, "kept", b'd');
    cluster.wait_until_healthy(BOUND);

    // It leads, and a majority needs it.
    cluster.ctl(&["member", "transfer-leader", &cluster.address(2)]).success();
    cluster.kill9(0);
    assert_eq!(cluster.volumes(), ["kept", "new"]);
    cluster.assert_filled("kept", 2, "d");
    cluster.assert_filled("new", 2, "c");
}
