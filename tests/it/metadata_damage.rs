//! The log of the metadata after a power failure, after damage, and after its disk was restored from an older copy.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, Outcome, Process, binary, copy_dir, run, wait_until};

const BOUND: Duration = Duration::from_secs(60);

fn one_daemon() -> Cluster {
    Cluster::start(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() })
}

/// The files below `metadata` with `part` in their names, in the order of the names.
fn files(data_dir: &Path, part: &str) -> Vec<PathBuf> {
    let folders = ["log", "snapshot"].map(|name| data_dir.join("metadata").join(name));
    let files = folders.iter().flat_map(|dir| fs::read_dir(dir).unwrap());
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.retain(|file| file.file_name().unwrap().to_string_lossy().contains(part));
    files.sort();
    assert!(!files.is_empty(), "no file has {part} in its name");
    files
}

/// Changes the newest file with `part` in its name.
fn edit(data_dir: &Path, part: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let newest = files(data_dir, part).pop().unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    change(&mut bytes);
    fs::write(newest, bytes).unwrap();
}

/// Adds a record to the write-ahead log and to the manifest of which only the first bytes reached the disk.
fn tear(data_dir: &Path) {
    for part in [".log", "MANIFEST"] {
        // A checksum, a size of 200 bytes, and the type of a whole write.
        edit(data_dir, part, |bytes| {
            bytes.extend([&[1, 2, 3, 4, 200, 0, 1], &[0; 200][..]].concat())
        });
    }
}

/// Damages the write that has created a volume.
fn spoil_creation(data_dir: &Path, volume: &str) {
    edit(data_dir, ".log", |bytes| {
        let at = bytes.windows(volume.len()).position(|found| found == volume.as_bytes());
        bytes[at.expect("the name of the volume")] ^= 0xff;
    });
}

fn recover(data_dir: &Path, options: &[&str]) -> Outcome {
    let recover = ["recover", "--yes", "--data-dir", data_dir.to_str().expect("a path in UTF-8")];
    run(&binary("torusctl"), [&recover, options].concat(), BOUND)
}

#[track_caller]
fn wait_for_volumes(cluster: &Cluster, expected: &[&str]) {
    wait_until("the volumes are listed", BOUND, || {
        let list = cluster.ctl(&["volume", "list"]);
        if list.code == 0 { Ok(()) } else { Err(list) }
    });
    assert_eq!(cluster.volumes(), expected);
}

#[track_caller]
fn wait_for_log(cluster: &mut Cluster, index: usize, text: &str) {
    wait_until(&format!("the daemon says '{text}'"), BOUND, || {
        let said = cluster.said(index);
        if said.contains(text) { Ok(()) } else { Err(said) }
    });
}

#[test]
fn torn_writes_stop_neither_the_daemon_nor_recover() {
    let mut cluster = one_daemon();
    let dir = cluster.data_dir(0);
    cluster.create_volume("first", "16MiB");
    cluster.kill9(0);
    tear(&dir);
    cluster.restart(0);
    cluster.create_volume("second", "16MiB");

    cluster.kill9(0);
    tear(&dir);
    recover(&dir, &[]).success();
    cluster.restart(0);
    wait_for_volumes(&cluster, &["first", "second"]);
}

#[test]
fn deleted_log_files_lose_nothing_whether_the_daemon_runs_or_not() {
    let mut cluster = one_daemon();
    let dir = cluster.data_dir(0);
    cluster.create_volume("first", "16MiB");
    cluster.kill9(0);
    let logs = files(&dir, ".log").into_iter().filter(|it| it.extension().unwrap() == "log");
    logs.for_each(|file| fs::remove_file(file).unwrap());
    cluster.restart(0);
    cluster.create_volume("second", "16MiB");
    cluster.kill9(0);
    for file in files(&dir, ".log").into_iter().filter(|it| it.extension().unwrap() == "log") {
        // As logrotate does.
        fs::rename(&file, cluster.folder().join("rotated")).unwrap();
        fs::write(file, "").unwrap();
    }
    cluster.restart(0);

    fs::rename(dir.join("metadata/log"), cluster.folder().join("away")).unwrap();
    wait_for_log(&mut cluster, 0, "they were written again");
    cluster.create_volume("third", "16MiB");
    cluster.kill9(0);
    cluster.restart(0);
    wait_for_volumes(&cluster, &["first", "second", "third"]);
}

/// Three daemons with the volume `precious`. The founder has no `--join`, so it needs its own list of the others.
fn three_daemons(replication: usize) -> Cluster {
    let options = ClusterOptions { replication, size: "256MiB", ..Default::default() };
    let cluster = Cluster::start(&options);
    cluster.fill("precious", 2, "a");
    wait_for_equal_members(&cluster);
    wait_until("the founder has noted the others", BOUND, || {
        let noted = fs::read(cluster.data_dir(0).join("metadata/members")).unwrap_or_default();
        let noted = String::from_utf8_lossy(&noted).into_owned();
        let is_complete = [1, 2].iter().all(|other| noted.contains(&cluster.address(*other)));
        if is_complete { Ok(()) } else { Err(noted) }
    });
    cluster
}

#[test]
fn a_damaged_log_brings_no_removed_peer_back() {
    let mut cluster = three_daemons(2);
    cluster.ctl(&["member", "transfer-leader", &cluster.address(1)]).success();
    cluster.kill9(0);
    cluster.ctl(&["peer", "remove", &cluster.address(0), "--force"]).success();
    spoil_creation(&cluster.data_dir(0), "precious");
    cluster.restart(0);
    wait_for_log(&mut cluster, 0, "the cluster no longer lists this peer");
    assert_eq!(cluster.peers().len(), 2);
}

#[test]
fn a_member_with_a_damaged_log_waits_for_a_majority_and_gets_the_metadata_again() {
    let mut cluster = three_daemons(3);
    let dir = cluster.data_dir(0);
    cluster.kill9_all();
    spoil_creation(&dir, "precious");
    cluster.restart(0);
    wait_for_log(&mut cluster, 0, "as soon as a majority of the voters runs");
    let init = cluster.ctl(&["-C", &cluster.address(0), "init", "--unattended"]);
    assert_ne!(init.code, 0, "{init}");
    let alone = cluster.ctl(&["status"]);
    assert!(alone.stderr.contains("has damaged metadata"), "{alone}");
    assert!(alone.stderr.contains("torusctl recover"), "{alone}");
    cluster.restart(1);
    wait_until("status names the damage", BOUND, || {
        let status = cluster.ctl(&["status"]);
        if status.stdout.contains("has damaged metadata") { Ok(()) } else { Err(status) }
    });
    assert!(!dir.join("metadata/damaged-1").exists(), "it has given up nothing yet");

    cluster.restart(2);
    wait_until("an event names the damage", BOUND, || {
        let events = cluster.ctl(&["events"]);
        if events.stdout.contains("has replaced its damaged metadata") {
            Ok(())
        } else {
            Err(events)
        }
    });
    wait_for_equal_members(&cluster);
    cluster.wait_until_healthy(BOUND);
    assert_eq!(cluster.peers().len(), 3);
    // A majority needs it now.
    cluster.kill9(1);
    cluster.create_volume("last", "16MiB");
    cluster.assert_filled("precious", 2, "a");
}

#[test]
fn the_only_member_with_a_damaged_log_is_led_to_what_is_left() {
    let mut cluster = one_daemon();
    let dir = cluster.data_dir(0);
    cluster.fill("kept", 2, "a");
    cluster.create_volume("given-up", "16MiB");
    cluster.kill9(0);
    spoil_creation(&dir, "given-up");
    let log = cluster.folder().join("refused.log");
    let mut refused = Process::start("torusd", &mut cluster.daemon_command(0), &log);
    assert_ne!(refused.wait(BOUND), 0);
    assert!(refused.log().contains("see 'torusctl recover'"), "{}", refused.log());

    let careful = recover(&dir, &[]);
    assert!(careful.code != 0 && careful.stderr.contains("add --lose-data"), "{careful}");
    recover(&dir, &["--lose-data"]).success();
    cluster.restart(0);
    wait_for_volumes(&cluster, &["kept"]);
    let events = cluster.ctl(&["events"]).success();
    assert!(events.stdout.contains("continues as generation 2"), "{events}");
    cluster.assert_filled("kept", 2, "a");
}

#[test]
fn a_daemon_with_blocks_and_no_metadata_creates_no_cluster() {
    let mut cluster = three_daemons(3);
    cluster.kill9_all();
    fs::remove_dir_all(cluster.data_dir(0).join("metadata")).unwrap();
    cluster.restart(0);
    wait_for_log(&mut cluster, 0, "has blocks of a cluster, but no metadata");
    let init = cluster.ctl(&["init"]);
    assert!(init.code != 0 && init.stderr.contains("restart it with --join"), "{init}");
    [1, 2].into_iter().for_each(|index| cluster.restart(index));
    wait_until("health names the way back", BOUND, || {
        let health = cluster.ctl(&["health"]);
        if health.stdout.contains("restart it with --join") { Ok(()) } else { Err(health) }
    });
    cluster.stop(0);
    cluster.restart_with(0, &["--join", &cluster.address(1)]);
    cluster.wait_until_healthy(BOUND);
    cluster.assert_filled("precious", 2, "a");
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
    copy_dir(&dir, &older);
    cluster.restart(2);
    for number in 0..5 {
        cluster.create_volume(&format!("disk{number}"), "16MiB");
    }
    wait_for_equal_members(&cluster);

    cluster.kill9(2);
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&older, &dir).unwrap();
    cluster.kill9(1);
    cluster.restart(2);
    wait_until("the status says what the peer waits for", BOUND, || {
        let status = cluster.ctl(&["status"]).stdout;
        let is_clear = status.contains("counts as down until all other disks with a vote are up")
            && !status.contains("network between");
        if is_clear { Ok(()) } else { Err(status) }
    });
    cluster.restart(1);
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
        copy_dir(&cluster.data_dir(index), backup);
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
