//! A second as a name, as a snapshot, and as the result of a search.

use super::*;
use crate::states::damage_page;

#[test]
fn a_second_is_served_and_cloned_like_a_snapshot_unless_one_has_its_name() {
    let mut cluster = single();
    let second = write_twice(&mut cluster);
    let name = format!("db{second}");
    let server = cluster.serve(&name);
    let mut client = server.connect_to(&name).unwrap();
    assert_eq!(client.read(0, 4096).unwrap(), [b'a'; 4096]);
    assert!(client.write_through(0, &[0; 4096]).is_err());
    assert_refused(&cluster.ctl_line("volume delete db"), FAILURE, "db");
    cluster.ctl_line(&format!("volume clone {name} then --history off")).success();
    cluster.assert_filled("then", 1, "a");
    assert_refused(
        &cluster.ctl_line("volume export db@2020-01-01T00:00Z -"),
        FAILURE,
        "the first covered time is",
    );
    next_second();
    cluster.assert_filled("db@now", 1, "b");
    cluster.snapshot(&[&name]);
    cluster.assert_filled(&name, 1, "b");
}

#[test]
fn a_kept_second_outlives_the_history() {
    let mut cluster = single();
    let second = write_twice(&mut cluster);
    cluster.ctl_line(&format!("snapshot create db@good --as-of {second}")).success();
    assert_eq!(cluster.snapshots("db"), ["good"]);
    cluster.ctl_line("snapshot restore db@good").success();
    cluster.assert_filled("db", 1, "a");
    cluster.ctl_line("volume set db --history off").success();
    let server = cluster.serve("db");
    write(&mut server.connect().unwrap(), 1, "c");
    server.stop();
    cluster.run_worker("sweep");
    cluster.assert_filled("db@good", 1, "a");
    cluster.ctl_line("volume clone db@good then").success();
    cluster.ctl_line("snapshot delete db@good").success();
    cluster.assert_filled("then", 1, "a");
    cluster.ctl_line("volume flatten then").success();
    cluster.ctl_line("volume delete db --now").success();
    cluster.assert_filled("then", 1, "a");
}

#[test]
fn bisect_finds_the_last_good_second_of_several_volumes() {
    let mut cluster = single();
    for name in ["db", "wal"] {
        cluster.ctl_line(&format!("volume create {name} 1MiB --history 1h")).success();
    }
    let server = cluster.serve_all(&["db", "wal"]);
    let mut seconds = Vec::new();
    for letter in ["a", "a", "a", "b", "b"] {
        for name in ["db", "wal"] {
            write(&mut server.connect_to(name).unwrap(), 1, letter);
        }
        seconds.push(next_second());
    }
    let bisect = |good: &str| {
        cluster.ctl(&[
            "--json",
            "volume",
            "bisect",
            "db",
            "wal",
            "--from",
            &seconds[0],
            "--good",
            good,
        ])
    };
    let good = r#"for view; do
        qemu-io -f raw -c 'read -P 97 0 4k' -c 'write -P 1 0 4k' -c 'read -P 1 0 4k' "$view" || exit 1
    done"#;
    let found: Value = serde_json::from_str(&bisect(good).success().stdout).unwrap();
    let last = found["last_good_ms"].as_u64().unwrap() / 1000;
    assert!((&seconds[2]..&seconds[3]).contains(&&format!("@{last}")), "{found} {seconds:?}");
    assert_eq!(found["first_bad_ms"], (last + 1) * 1000);
    cluster.assert_filled(&format!("db@{last}"), 1, "a");
    for (command, why) in [("false", "has not succeeded"), ("no-such-program", "it must exit with")]
    {
        let failed = bisect(command);
        assert!(failed.code == FAILURE && failed.stderr.contains(why), "{failed}");
    }
}

#[test]
fn a_lost_page_takes_only_its_own_seconds_out_of_the_history() {
    let mut cluster = single();
    cluster.ctl_line("volume create db 1MiB --history 1h").success();
    let server = cluster.serve("db");
    wait_for_history(&cluster, "db");
    let mut seconds = Vec::new();
    for letter in ["a", "b", "c"] {
        write(&mut server.connect().unwrap(), 1, letter);
        seconds.push(next_second());
    }
    server.stop();
    cluster.ctl_line("volume history db").success();
    damage_page(&cluster, b'b');
    cluster.ctl_line("scrub");
    wait_until("the loss is reported", BOUND, || match cluster.ctl_line("status").stdout {
        status if status.contains("some seconds in the history of db") => Ok(()),
        status => Err(status),
    });
    let covered = cluster.ctl_json(&["volume", "history", "db"])["covered"].take();
    assert_eq!(covered.as_array().unwrap().len(), 2, "{covered}");
    assert_was(&cluster, &seconds[0], 1, "a");
    assert_was(&cluster, &seconds[2], 1, "c");
    let clone = cluster.ctl_line(&format!("volume clone db --as-of {} then", seconds[1])).success();
    assert!(clone.stderr.contains("needs data that is lost"), "{clone}");
}
