//! Volumes with a history can be cloned as they were at any second, and rewound.

mod seconds;

use std::fs;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, NbdClient, binary, run, tool, wait_until};

use crate::monitoring::single;
use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(120);
const MIB: usize = 1 << 20;

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Waits until a second begins, and returns it as users type it.
pub(crate) fn next_second() -> String {
    let next = now() + 1;
    wait_until("a second begins", BOUND, || if now() >= next { Ok(()) } else { Err(next) });
    format!("@{next}")
}

/// Fills the first mebibytes with a letter, and flushes them.
#[track_caller]
fn write(client: &mut NbdClient, mebibytes: usize, letter: &str) {
    for at in 0..mebibytes {
        client.write((at * MIB) as u64, letter.repeat(MIB).as_bytes()).unwrap();
    }
    client.flush().unwrap();
}

/// Waits until the writer has taken the first point.
#[track_caller]
fn wait_for_history(cluster: &Cluster, volume: &str) {
    wait_until("the history begins", BOUND, || {
        let history = cluster.ctl_json(&["volume", "history", volume]);
        if history["covered"][0].is_null() { Err(history) } else { Ok(()) }
    });
}

#[track_caller]
fn assert_was(cluster: &Cluster, second: &str, mebibytes: usize, letter: &str) {
    cluster.ctl_line(&format!("volume clone db --as-of {second} then")).success();
    cluster.assert_filled("then", mebibytes, letter);
    cluster.assert_filled(&format!("db{second}"), mebibytes, letter);
    cluster.ctl_line("volume delete then --now").success();
}

fn total(history: &Value, field: &str) -> u64 {
    history["steps"].as_array().unwrap().iter().map(|it| it[field].as_u64().unwrap()).sum()
}

#[test]
fn each_second_is_kept_across_failovers_resizes_and_rewinds() {
    let mut cluster = Cluster::start(&ClusterOptions::default());
    cluster.ctl_line("volume create db 4MiB --history 1h --compress").success();
    let mut server = cluster.serve("db");
    wait_for_history(&cluster, "db");
    let mut client = server.connect().unwrap();
    let mut states = Vec::new();
    for letter in ["a", "b"] {
        write(&mut client, 4, letter);
        states.push((next_second(), 4, letter));
    }
    assert_was(&cluster, &states[1].0, 4, "b");
    write(&mut client, 4, "c");
    states.push((next_second(), 4, "c"));
    server.kill9();
    cluster.kill9(2);
    cluster.use_other_host();
    let server = wait_until("the lock expires", BOUND, || cluster.try_serve("db"));
    cluster.ctl_line("volume resize db 6MiB").success();
    let mut client = server.connect().unwrap();
    write(&mut client, 6, "d");
    states.push((next_second(), 6, "d"));
    client.trim(0, 6 << 20).unwrap();
    write(&mut client, 6, "e");
    let rewind = format!("volume rewind db --shrink --to {}", states[0].0);
    assert_refused(&cluster.ctl_line(&rewind), FAILURE, "in use");
    next_second();
    let history = cluster.ctl_json(&["volume", "history", "db"]);
    assert_eq!([total(&history, "written"), total(&history, "trimmed")], [24 << 20, 6 << 20]);
    drop(client);
    server.stop();

    let rewound = cluster.ctl_json(&Vec::from_iter(rewind.split(' ')));
    cluster.assert_filled("db", 4, "a");
    for (second, mebibytes, letter) in &states {
        assert_was(&cluster, second, *mebibytes, letter);
    }
    cluster.ctl(&["volume", "rewind", "db", "--to", rewound["undo"].as_str().unwrap()]).success();
    cluster.assert_filled("db", 6, "e");
    assert!(cluster.snapshots("db").is_empty());
    assert!(cluster.ctl_line("audit").stdout.contains("rewind volume db to 20"));
}

#[test]
fn several_volumes_go_back_together_or_not_at_all() {
    let mut cluster = single();
    cluster.ctl_line("cluster set history 1h").success();
    for name in ["db", "wal"] {
        cluster.create_volume(name, "1MiB");
    }
    cluster.ctl_line("volume create plain 1MiB --history off").success();
    let server = cluster.serve_all(&["db", "wal"]);
    let mut seconds = Vec::new();
    for letter in ["a", "b"] {
        for name in ["db", "wal"] {
            write(&mut server.connect_to(name).unwrap(), 1, letter);
        }
        seconds.push(next_second());
    }
    let clone = format!("volume clone --as-of {} db db2", seconds[0]);
    assert_refused(&cluster.ctl_line(&format!("{clone} plain x")), FAILURE, "has no history");
    assert_refused(&cluster.ctl_line(&format!("{clone} wal db2")), USAGE, "two clones are named");
    cluster.ctl_line(&format!("{clone} wal wal2")).success();
    server.stop();
    let rewind = format!("volume rewind --to {} db wal", seconds[0]);
    assert_refused(&cluster.ctl_line(&format!("{rewind} plain")), FAILURE, "has no history");
    cluster.assert_filled("db", 1, "b");
    cluster.ctl_line(&rewind).success();
    for name in ["db", "wal", "db2", "wal2"] {
        cluster.assert_filled(name, 1, "a");
    }
    for (time, code, why) in [
        ("2020-01-01T00:00:00Z", FAILURE, "the first covered time is"),
        ("2999-01-01T00:00:00Z", USAGE, "in the future"),
        ("teatime", USAGE, "10 minutes ago"),
    ] {
        assert_refused(&cluster.ctl(&["volume", "rewind", "db", "--to", time]), code, why);
    }
}

#[test]
fn an_encrypted_volume_goes_back_without_its_key() {
    let mut cluster = single();
    let key = cluster.folder().join("key").display().to_string();
    fs::write(&key, "a long passphrase").unwrap();
    cluster
        .ctl_line(&format!("volume create db 2MiB --history 1h --encrypt --key-file {key}"))
        .success();
    let port = torus_tests::free_port();
    let listen = format!("127.0.0.1:{port}");
    let mut server = cluster.torusblk(&["nbdserve", "db", "--listen", &listen, "--key-file", &key]);
    let mut client = wait_until("it is served", BOUND, || NbdClient::connect(port, "db"));
    write(&mut client, 2, "a");
    let second = next_second();
    write(&mut client, 2, "b");
    drop(client);
    assert_eq!(server.stop(BOUND), 0);
    cluster.ctl_line(&format!("volume clone db --as-of {second} then")).success();
    cluster.ctl_line(&format!("volume rewind db --to {second}")).success();
    for name in ["then", "db"] {
        let found = cluster.ctl_line(&format!("volume export {name} - --key-file {key}"));
        assert!(found.success().stdout == "a".repeat(2 * MIB), "{name} has other content");
    }
}

#[test]
fn a_writer_cannot_shorten_the_history_or_rewind() {
    let cluster = single();
    cluster.fill("db", 1, "a");
    cluster.ctl_line("volume set db --history 1h").success();
    for (name, rights) in [("host", "--volume db"), ("ann", "--role operator")] {
        let file = cluster.folder().join(name).display().to_string();
        cluster.ctl_line(&format!("client create {name} {rights} -o {file}")).success();
        let as_user = |line: &str| cluster.ctl_line(&format!("--credentials {file} {line}"));
        as_user("volume export db -").success();
        cluster.ctl_line(&format!("snapshot create db@{name}")).success();
        let rewind = format!("volume rewind db --to {}", next_second());
        for line in ["volume set db --history off", "volume set db --history 10s", &rewind] {
            assert_refused(&as_user(line), FAILURE, "may not do this");
        }
    }
    assert_eq!(cluster.info("db")["history_ms"], 3_600_000);
}

#[test]
fn the_restore_of_a_snapshot_can_be_undone_and_off_frees_the_space() {
    let mut cluster = single();
    cluster.fill("db", 4, "a");
    cluster.snapshot(&["db@first"]);
    cluster.ctl_line("volume set db --history 1h").success();
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    for letter in ["b", "c", "d", "e", "f", "g"] {
        write(&mut client, 4, letter);
    }
    drop(client);
    server.stop();
    let (second, space) = (next_second(), cluster.info("db")["space"]["history"].as_u64());
    assert!(space.is_some_and(|it| (22 << 20..28 << 20).contains(&it)), "{space:?}");
    let restored = cluster.ctl_line("snapshot restore db@first").success();
    assert!(restored.stdout.contains("To undo that: torusctl volume rewind db"), "{restored}");
    cluster.assert_filled("db", 4, "a");
    cluster.ctl_line(&format!("volume rewind db --to {second}")).success();
    cluster.ctl_line("snapshot delete db@first").success();
    cluster.ctl_line("volume set db --history off").success();
    wait_until("the space is free", BOUND, || match cluster.used(0) {
        used if used < 8 << 20 => Ok(()),
        used => Err(used),
    });
    cluster.assert_filled("db", 4, "g");
}

#[test]
fn overwriting_again_and_again_fails_no_write_and_keeps_the_last_good_state() {
    check_overwriting(single());
}

#[test]
fn peers_that_fill_up_together_keep_the_last_good_state() {
    check_overwriting(Cluster::start(&ClusterOptions { size: "128MiB", ..Default::default() }));
}

#[track_caller]
fn check_overwriting(mut cluster: Cluster) {
    cluster.ctl_line("volume create db 16MiB").success();
    cluster.ctl_line("volume create quiet 1MiB --history 1h").success();
    let server = cluster.serve_all(&["db", "quiet"]);
    write(&mut server.connect_to("quiet").unwrap(), 1, "q");
    let mut client = server.connect_to("db").unwrap();
    write(&mut client, 16, "a");
    cluster.ctl_line("volume set db --history 1h").success();
    wait_for_history(&cluster, "db");
    next_second();
    // Four times the size of the disk.
    for _ in 0..32 {
        write(&mut client, 16, "x");
    }
    let status = cluster.ctl_line("status").stdout;
    assert!(status.contains("the history of db was shortened"), "{status}");
    let history = cluster.ctl_json(&["volume", "history", "db"]);
    let first = history["covered"][0]["first_ms"].as_u64().expect("a covered second");
    assert_was(&cluster, &format!("@{}", first / 1000), 16, "a");
    assert!(cluster.ctl_line("events").stdout.contains("the history of volume db gave up"));
    assert_eq!(cluster.ctl_json(&["volume", "history", "quiet"])["shortened"], false);
    assert!(history["gaps"][0]["written"].as_u64() > Some(64 << 20), "{history}");
    assert_eq!(cluster.ctl_json(&["volume", "set", "db", "--history", "1h"])["changed"], true);
}

#[test]
fn the_log_expires_while_the_volume_is_written() {
    let mut cluster = single();
    cluster.ctl_line("volume create db 1MiB --history 10s").success();
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    write(&mut client, 1, "a");
    let first = next_second();
    let history = wait_until("the first second expires", BOUND, || {
        write(&mut client, 1, "b");
        next_second();
        let history = cluster.ctl_json(&["volume", "history", "db"]);
        let begins = history["covered"][0]["first_ms"].as_u64().unwrap() / 1000;
        if format!("@{begins}") > first { Ok(history) } else { Err(history) }
    });
    let covered = |end: &str| history["covered"][0][end].as_u64().unwrap();
    assert!(covered("last_ms") - covered("first_ms") >= 9000, "{history}");
    assert_was(&cluster, &format!("@{}", now() - 5), 1, "b");
}

/// Creates `db` with a history, and fills it with `a` and then with `b`. Returns a second between the two.
#[track_caller]
fn write_twice(cluster: &mut Cluster) -> String {
    cluster.ctl_line("volume create db 1MiB --history 1h").success();
    let server = cluster.serve("db");
    wait_for_history(cluster, "db");
    write(&mut server.connect().unwrap(), 1, "a");
    let second = next_second();
    write(&mut server.connect().unwrap(), 1, "b");
    server.stop();
    second
}

#[test]
fn a_replay_says_why_it_waits_and_outlives_its_command() {
    let mut cluster = single();
    let second = write_twice(&mut cluster);
    cluster.pause_worker("replays");
    let mut rewind = cluster.ctl_begin(&["volume", "rewind", "db", "--to", &second]);
    wait_until("it warns", BOUND, || match rewind.log() {
        log if log.contains("the worker replays is paused") => Ok(()),
        log => Err(log),
    });
    rewind.interrupt();
    assert_ne!(rewind.wait(BOUND), 0);
    assert!(rewind.log().contains("the cluster goes on with the replay"), "{}", rewind.log());
    assert!(cluster.ctl_line("volume info db").stdout.contains("' cancels it"));
    let since = cluster.ctl_json(&["volume", "history", "db", "--from", &second, "--step", "1s"]);
    assert_eq!(total(&since, "written"), 1 << 20, "{since}");
    cluster.run_worker("replays");
    cluster.assert_filled("db", 1, "a");
}

#[test]
fn a_client_with_a_wrong_clock_dates_its_writes_by_the_cluster() {
    for (offset, side) in [("+20d", "ahead"), ("-2h", "behind")] {
        let options = ClusterOptions { daemons: 1, replication: 1, ..Default::default() };
        let mut cluster = Cluster::start(&ClusterOptions { has_clocks: true, ..options });
        let first = write_twice(&mut cluster);
        cluster.set_clock(None, offset);
        let server = cluster.serve("db");
        write(&mut server.connect().unwrap(), 1, "c");
        let second = next_second();
        write(&mut server.connect().unwrap(), 1, "d");
        wait_until("the client is named", BOUND, || match cluster.ctl_line("status").stdout {
            status if status.contains("the clock of the client") && status.contains(side) => Ok(()),
            status => Err(status),
        });
        server.stop();
        cluster.set_clock(None, "+0");
        assert_was(&cluster, &second, 1, "c");
        let rewound = cluster.ctl_json(&["volume", "rewind", "db", "--to", &first]);
        cluster.assert_filled("db", 1, "a");
        cluster
            .ctl(&["volume", "rewind", "db", "--to", rewound["undo"].as_str().unwrap()])
            .success();
        cluster.assert_filled("db", 1, "d");
    }
}

#[test]
fn a_rewind_keeps_the_size_of_a_volume_that_has_grown() {
    let mut cluster = single();
    let second = write_twice(&mut cluster);
    cluster.ctl_line("volume resize db 2MiB").success();
    let rewind = format!("volume rewind db --to {second}");
    let trial = cluster.ctl_line(&format!("{rewind} --dry-run")).success().stdout;
    assert!(trial.contains("db to 20") && trial.contains("keep its size of 2.0 MiB"), "{trial}");
    cluster.ctl_line(&rewind).success();
    assert_eq!(cluster.info("db")["size"], 2 * MIB);
    let shrunk = cluster.ctl_line(&format!("{rewind} --shrink")).success().stdout;
    assert!(shrunk.contains("from 2.0 MiB to 1.0 MiB"), "{shrunk}");
    cluster.assert_filled("db", 1, "a");
}

#[test]
fn writes_fail_before_the_minimum_gives_way_and_its_seconds_open_on_the_full_cluster() {
    let mut cluster = single();
    cluster.ctl_line("volume create db 16MiB --history 2h --history-min 1h").success();
    let server = cluster.serve("db");
    wait_for_history(&cluster, "db");
    let mut client = server.connect().unwrap();
    write(&mut client, 16, "a");
    let second = next_second();
    let refused =
        (0..512).find(|at| client.write_through(at % 16 * MIB as u64, &vec![b'x'; MIB]).is_err());
    assert!(refused.is_some(), "the history has given way");
    cluster.assert_filled(&format!("db{second}"), 16, "a");
    assert_eq!(cluster.ctl_json(&["volume", "history", "db"])["shortened"], false);
}

#[test]
fn a_misspelt_time_zone_is_not_taken_for_utc() {
    let torusctl = binary("torusctl").display().to_string();
    let line = ["TZ=Europe/Berlim", &torusctl, "volume", "rewind", "db", "--to", "14:03"];
    assert_refused(&run(&tool("env"), line, BOUND), USAGE, "TZ names no known time zone");
}

#[test]
fn the_hint_of_a_refused_deletion_releases_clones_of_clones() {
    let mut cluster = single();
    let second = write_twice(&mut cluster);
    cluster.ctl_line(&format!("volume clone db --as-of {second} child")).success();
    let server = cluster.serve("child");
    wait_for_history(&cluster, "child");
    server.stop();
    let clone = format!("volume clone child --as-of {} grandchild --history off", next_second());
    cluster.ctl_line(&clone).success();
    let hint = cluster.ctl_line("volume delete db").stderr;
    let steps = Vec::from_iter(hint.split('\'').filter_map(|it| it.strip_prefix("torusctl ")));
    assert!(steps.contains(&"volume flatten grandchild"), "{hint}");
    steps.iter().for_each(|step| _ = cluster.ctl_line(step).success());
    wait_until("db can be deleted", BOUND, || match cluster.ctl_line("volume delete db --now") {
        deleted if deleted.code == 0 => Ok(()),
        refused => Err(refused),
    });
    ["child", "grandchild"].iter().for_each(|name| cluster.assert_filled(name, 1, "a"));
}

#[test]
fn the_history_of_a_flattened_clone_lets_go_of_its_parent() {
    let mut cluster = single();
    cluster.fill("parent", 1, "a");
    cluster.ctl_line("volume clone parent db --history 10s").success();
    let _server = cluster.serve("db");
    wait_for_history(&cluster, "db");
    cluster.ctl_line("volume flatten db").success();
    wait_until("the older points expire", BOUND, || {
        let deleted = cluster.ctl_line("volume delete parent --now");
        if deleted.code == 0 { Ok(()) } else { Err(deleted) }
    });
    assert_was(&cluster, &format!("@{}", now() - 2), 1, "a");
}
