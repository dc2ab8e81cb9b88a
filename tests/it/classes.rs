//! Classes of disks: new data stays on one, old data moves to another, and the copies of a volume can be changed.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, thread};

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, Random, run, tool, wait_until};

const BOUND: Duration = Duration::from_secs(120);
const MIB: usize = 1 << 20;

/// A daemon for each of `classes` on each of two hosts, with two copies. Daemon `2 * n + host` has class `n`.
fn cluster(classes: &[(&str, &'static str)]) -> Cluster {
    let mut cluster = Cluster::bare("256MiB");
    for (class, size) in classes {
        cluster.set_size(size);
        for host in [1, 2] {
            cluster.add_daemon_on(host, &["--class", class]);
        }
    }
    cluster.form(&ClusterOptions { replication: 2, ..Default::default() });
    wait_until("all peers have their classes", BOUND, || {
        let peers = cluster.peers();
        if peers.iter().all(|peer| peer["class"].is_string()) {
            Ok(())
        } else {
            Err(Value::from(peers))
        }
    });
    cluster
}

pub(crate) fn import(cluster: &Cluster, name: &str, length: usize) -> Vec<u8> {
    let (mut random, image) = (Random::seeded(49), cluster.folder().join("image"));
    let content: Vec<u8> =
        (0..length).map(|_| b'a' + u8::try_from(random.within(0..26)).unwrap()).collect();
    fs::write(&image, &content).unwrap();
    cluster.ctl_line(&format!("volume import {} {name}", image.display())).success();
    content
}

#[track_caller]
pub(crate) fn assert_has(cluster: &Cluster, source: &str, content: &[u8]) {
    let found = cluster.ctl(&["volume", "export", source, "-"]).success().stdout;
    assert!(found.as_bytes() == content, "{source} has other content");
}

/// The number of blocks of a kind in the store of a daemon.
fn blocks(cluster: &Cluster, index: usize, kind: &str) -> usize {
    let list = cluster.ctl_json(&["peer", "blocks", &cluster.address(index)]);
    list["blocks"].as_array().unwrap().iter().filter(|block| block["kind"] == kind).count()
}

#[track_caller]
fn wait_until_without_data(cluster: &Cluster, daemons: [usize; 2]) {
    wait_until("the data has left a class", BOUND, || {
        match daemons.map(|it| blocks(cluster, it, "data")) {
            [0, 0] => Ok(()),
            left => Err(format!("{left:?}")),
        }
    });
}

#[track_caller]
pub(crate) fn wait_for_problem(cluster: &Cluster, code: &str, text: &str) {
    wait_until(&format!("status reports {code}"), BOUND, || {
        let problems = cluster.ctl_json(&["status"])["problems"].take();
        let is_it = |it: &Value| {
            it["code"] == code && it["message"].as_str().is_some_and(|it| it.contains(text))
        };
        if problems.as_array().unwrap().iter().any(is_it) { Ok(()) } else { Err(problems) }
    });
}

#[test]
fn old_data_of_closed_volumes_and_snapshots_moves_to_the_cold_class_and_back() {
    let cluster = cluster(&[("ssd", "256MiB"), ("hdd", "256MiB")]);
    for setting in ["class ssd", "cold-after 1h"] {
        cluster.ctl_line(&format!("cluster set {setting}")).success();
    }
    let content = import(&cluster, "db", 8 * MIB);
    cluster.ctl_line("volume set db --cold-class hdd").success();
    cluster.ctl_line("snapshot create db@first").success();
    cluster.ctl_line("volume clone db@first copy").success();
    assert_eq!([2, 3].map(|it| cluster.used(it)), [0, 0], "young data is not on hard disks");

    cluster.ctl_line("volume set db --cold-after 10s").success();
    wait_until_without_data(&cluster, [0, 1]);
    cluster.wait_for_balance();
    assert_eq!(
        [2, 3].map(|it| blocks(&cluster, it, "inode")),
        [0, 0],
        "checkpoints stay on the fast disks"
    );
    assert_eq!(cluster.ctl_json(&["ring", "explain", "copy", "0"])["cold"], true);
    let classes = cluster.ctl_json(&["status"])["classes"].take();
    assert!(
        classes[0]["name"] == "hdd" && classes[0]["used"].as_u64() > Some(16 << 20),
        "{classes}"
    );
    for source in ["db", "db@first", "copy"] {
        assert_has(&cluster, source, &content);
    }

    cluster.ctl_line("volume set db --cold-class off").success();
    wait_until_without_data(&cluster, [2, 3]);
    assert_has(&cluster, "copy", &content);
}

#[test]
fn two_copies_become_three_and_two_again_under_fio() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "512MiB", ..Default::default() });
    cluster.ctl_line("volume create disk 16MiB --replication 2").success();
    let fio = |uri: &str, options: &str| {
        let line = format!(
            "--name=it --ioengine=nbd --uri={uri} --rw=randwrite --bs=16k --iodepth=4 --fsync=20 --verify=crc32c \
             --verify_state_save=0 {options}"
        );
        run(&tool("fio"), line.split_whitespace(), BOUND).success();
    };
    let mut server = cluster.serve("disk");
    fio(&server.uri(), "");
    for copies in [3, 2] {
        let uri = server.uri();
        thread::scope(|scope| {
            scope.spawn(|| fio(&uri, "--rate=,2m"));
            cluster.ctl_line(&format!("volume set disk --replication {copies}")).success();
        });
        // The next writer must find the log, whichever layout its windows have.
        server.kill9();
        server = cluster.serve("disk");
        fio(&server.uri(), "--verify_only");
        server.stop();
        let stored = cluster.wait_for_balance();
        let on_peers: usize =
            (0..3).map(|it| blocks(&cluster, it, "data") + blocks(&cluster, it, "inode")).sum();
        assert_eq!(
            (on_peers, &cluster.info("disk")["replication"]),
            (copies * stored, &copies.into())
        );
        server = cluster.serve("disk");
    }
}

#[test]
fn a_class_is_kept_large_enough_and_no_copy_is_lost_when_it_is_not() {
    let mut cluster = cluster(&[("ssd", "256MiB"), ("hdd", "256MiB")]);
    let content = import(&cluster, "db", 4 * MIB);
    wait_for_problem(&cluster, "mixed-classes", "--class ssd --cold-class hdd");
    let refusal = |cluster: &Cluster, line: &str| {
        let outcome = cluster.ctl_line(line);
        assert_ne!(outcome.code, 0, "{line}");
        outcome.stderr
    };
    assert!(
        refusal(&cluster, "volume set db --class tape")
            .contains("no disk that stores blocks has the class tape")
    );
    cluster.ctl_line("volume set db --class hdd").success();
    for line in ["volume set db --replication 3", "ring set-replication 3"] {
        assert!(refusal(&cluster, line).contains("too few for 3 copies"));
    }
    assert!(
        refusal(&cluster, &format!("peer drain {}", cluster.address(3)))
            .contains("the class hdd has 1 disk")
    );
    wait_until_without_data(&cluster, [0, 1]);
    let stored = blocks(&cluster, 3, "data");

    cluster.stop(3);
    cluster.restart_with(3, &["--class", "other"]);
    wait_for_problem(&cluster, "class-too-small", "the class hdd has 1 disk");
    // Without the option, the class stays.
    cluster.stop(3);
    cluster.restart(3);
    wait_until("the peers have checked their blocks", BOUND, || {
        let list = cluster.ctl_json(&["peer", "list"]);
        if list["balanced"] == true { Ok(()) } else { Err(list) }
    });
    let classes: BTreeSet<_> =
        cluster.peers().iter().map(|peer| peer["class"].to_string()).collect();
    assert_eq!((classes.len(), blocks(&cluster, 3, "data")), (3, stored));
    assert_has(&cluster, "db", &content);
}

#[test]
fn a_full_cold_class_leaves_data_where_it_is_and_stops_no_writes() {
    let cluster = cluster(&[("ssd", "256MiB"), ("hdd", "32MiB")]);
    cluster.ctl_line("cluster set class ssd").success();
    let content = import(&cluster, "db", 24 * MIB);
    cluster.ctl_line("volume set db --cold-class hdd --cold-after 10s").success();
    wait_for_problem(&cluster, "class-full", "old data stays");
    assert!(!cluster.ctl_line("health").stdout.contains("refused"));
    import(&cluster, "other", 24 * MIB);
    assert_has(&cluster, "db", &content);
    assert!(cluster.used(2) < 24 << 20, "the reserve is not used");
}

#[test]
fn a_restore_needs_room_only_in_the_cold_class() {
    let cluster = cluster(&[("ssd", "32MiB"), ("hdd", "256MiB")]);
    cluster.ctl_line("cluster set class hdd").success();
    let (content, store) = (import(&cluster, "db", 40 * MIB), cluster.folder().join("store"));
    fs::create_dir(&store).unwrap();
    for line in [
        "volume set db --class ssd --cold-class hdd",
        &format!("backup store add file://{}", store.display()),
        "backup create db",
        "backup restore db --as back --wait",
    ] {
        cluster.ctl_line(line).success();
    }
    assert_eq!(cluster.info("back")["cold_class"], "hdd");
    assert_eq!([0, 1].map(|it| blocks(&cluster, it, "data")), [0, 0]);
    assert_has(&cluster, "back", &content);
}

#[test]
fn a_deleted_volume_does_not_hold_up_the_removal_of_its_class() {
    let cluster = cluster(&[("ssd", "256MiB"), ("hdd", "256MiB")]);
    let content = import(&cluster, "db", 4 * MIB);
    cluster.ctl_line("volume set db --class hdd").success();
    cluster.ctl_line("volume delete db").success();
    cluster.ctl(&["peer", "drain", &cluster.address(2), &cluster.address(3)]).success();
    wait_until_without_data(&cluster, [2, 3]);
    cluster.ctl_line("volume undelete db").success();
    wait_for_problem(&cluster, "class-too-small", "no disk that stores blocks has the class hdd");
    cluster.ctl_line("volume set db --class any").success();
    assert_has(&cluster, "db", &content);
}

#[test]
fn votes_leave_slow_disks() {
    let mut cluster = Cluster::bare("64MiB");
    for class in ["hdd", "ssd"] {
        (1..=3).for_each(|host| _ = cluster.add_daemon_on(host, &["--class", class]));
    }
    cluster.form(&ClusterOptions { init: &["--voters", "3"], ..Default::default() });
    wait_until("only the fast disks vote", BOUND, || {
        let peers = cluster.peers();
        let is_right = |peer: &Value| (peer["class"] == "ssd") == (peer["vote"] != "learner");
        if peers.iter().all(is_right) { Ok(()) } else { Err(Value::from(peers)) }
    });
}

#[test]
fn an_import_needs_room_only_in_the_cold_class() {
    let cluster = cluster(&[("ssd", "32MiB"), ("hdd", "256MiB")]);
    for setting in ["class ssd", "cold-class hdd"] {
        cluster.ctl_line(&format!("cluster set {setting}")).success();
    }
    let content = import(&cluster, "db", 40 * MIB);
    assert_eq!(cluster.info("db")["class"], "ssd");
    assert_eq!([0, 1].map(|it| blocks(&cluster, it, "data")), [0, 0]);
    assert_has(&cluster, "db", &content);
}

#[test]
fn a_class_that_cannot_heal_holds_up_no_other_volume() {
    let mut cluster = cluster(&[("ssd", "64MiB"), ("hdd", "64MiB")]);
    import(&cluster, "db", 8 * MIB);
    cluster.ctl_line("volume create fast 4MiB --class ssd").success();
    cluster.ctl_line("cluster set heal-after 10s").success();
    let all = blocks(&cluster, 1, "data") + blocks(&cluster, 3, "data");
    cluster.stop(1);
    wait_for_problem(&cluster, "peer-down", "too few hosts or zones are left for fast");
    wait_until("the hard disk has the blocks of the SSD", BOUND, || {
        Some(blocks(&cluster, 3, "data")).filter(|it| *it < all).map_or(Ok(()), Err)
    });
}
