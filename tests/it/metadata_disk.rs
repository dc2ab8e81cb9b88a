//! The disk of the metadata is full, fails or hangs; and a leader is paused.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, Process, binary, free_port, run, tool, wait_until};

use crate::failed_store::{wait_for_answer, wait_for_status};
use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(90);

/// A small file system, which only root can mount.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    #[track_caller]
    pub(crate) fn mount(at: PathBuf, size: &str) -> Self {
        std::fs::create_dir_all(&at).unwrap();
        let path = at.to_str().expect("a path in UTF-8");
        let options = format!("size={size}");
        run(&tool("mount"), ["-t", "tmpfs", "-o", &options, "torus-test", path], BOUND).success();
        Self(at)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let path = self.0.to_str().expect("a path in UTF-8");
        run(&tool("umount"), ["-l", path], BOUND);
    }
}

#[test]
#[ignore = "needs root"]
fn a_daemon_reserves_its_space_before_there_is_a_cluster() {
    let mut cluster = Cluster::bare("96MiB");
    let disk = SmallDisk::mount(cluster.folder().join("disk"), "250m");
    let data_dir = |index: usize| disk.0.join(index.to_string()).display().to_string();
    cluster.add_daemon();
    let start = |index: usize| {
        let mut command = Command::new(binary("torusd"));
        command.args(["--data-dir", &data_dir(index), "--size", "96MiB", "--peer-address"]);
        command.arg(format!("127.0.0.1:{}", free_port()));
        Process::start("torusd", &mut command, &cluster.folder().join(format!("{index}.log")))
    };
    let first = start(1);
    wait_until("it waits for a cluster", BOUND, || {
        let log = first.log();
        if log.contains("not initialised yet") { Ok(()) } else { Err(log) }
    });
    // There is room for one of them, not for both.
    let mut second = start(2);
    assert_eq!(second.wait(BOUND), 1, "{}", second.log());
    assert!(second.log().contains("use a smaller --size"), "{}", second.log());
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_refuses_changes_keeps_all_data_and_recovers() {
    let mut cluster = Cluster::bare("32MiB");
    let disk = SmallDisk::mount(cluster.folder().join("torusd-1"), "160m");
    cluster.add_daemon();
    cluster.form(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() });
    cluster.create_volume("before", "16MiB");

    let filler = disk.0.join("filler");
    std::fs::write(&filler, vec![1; 74 << 20]).unwrap();
    let mut early = 0;
    wait_until("changes are refused", BOUND, || {
        let outcome = cluster.ctl(&["volume", "create-block", &format!("early{early}"), "16MiB"]);
        if outcome.code == 0 {
            early += 1;
            return Err(outcome);
        }
        assert_refused(&outcome, FAILURE, "free some space");
        Ok(())
    });
    // Filling the disk completely does not make it worse.
    let rest = std::fs::write(disk.0.join("rest"), vec![1; 90 << 20]);
    assert!(rest.is_err(), "the disk is not full");
    let list = cluster.ctl(&["volume", "list"]).success().stdout;
    assert!(list.contains("before") && !list.contains(&format!("early{early}")), "{list}");
    let status = cluster.ctl(&["status"]).success().stdout;
    assert!(status.contains("metadata, so it accepts no changes"), "{status}");

    std::fs::remove_file(filler).unwrap();
    std::fs::remove_file(disk.0.join("rest")).unwrap();
    wait_until("changes are taken again", BOUND, || {
        let outcome = cluster.ctl(&["volume", "create-block", "after", "16MiB"]);
        if outcome.code == 0 { Ok(()) } else { Err(outcome) }
    });
    cluster.kill9(0);
    cluster.restart(0);
    wait_until("all of it is there", BOUND, || {
        let list = cluster.ctl(&["volume", "list"]);
        let all = list.stdout.contains("before") && list.stdout.contains("after");
        if all { Ok(()) } else { Err(list) }
    });
}

#[test]
#[ignore = "needs root"]
fn a_daemon_that_starts_on_a_full_disk_asks_for_space_only() {
    let mut cluster = Cluster::bare("32MiB");
    let disk = SmallDisk::mount(cluster.folder().join("torusd-1"), "160m");
    cluster.add_daemon();
    cluster.form(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() });
    cluster.create_volume("before", "16MiB");
    cluster.stop(0);
    let filler = disk.0.join("filler");
    assert!(std::fs::write(&filler, vec![1; 160 << 20]).is_err(), "the disk is not full");

    let log = cluster.folder().join("full.log");
    let mut daemon = Process::start("torusd", &mut cluster.daemon_command(0), &log);
    assert_eq!(daemon.wait(BOUND), 1, "{}", daemon.log());
    let said = daemon.log();
    assert!(said.contains("free some space") && !said.contains("move"), "{said}");
    std::fs::remove_file(filler).unwrap();
    cluster.restart(0);
    wait_until("nothing is lost", BOUND, || {
        let list = cluster.ctl(&["volume", "list"]);
        if list.stdout.contains("before") { Ok(()) } else { Err(list) }
    });
}

/// Three voters, of which the first has the small disk.
fn three_with_a_small_disk() -> (Cluster, SmallDisk) {
    let mut cluster = Cluster::bare("32MiB");
    let disk = SmallDisk::mount(cluster.folder().join("torusd-1"), "160m");
    for _ in 0..3 {
        cluster.add_daemon();
    }
    cluster.form(&ClusterOptions { replication: 1, ..Default::default() });
    wait_for_three_voters(&cluster);
    (cluster, disk)
}

#[test]
#[ignore = "needs root"]
fn nobody_counts_on_a_peer_without_room_for_metadata() {
    let (mut cluster, disk) = three_with_a_small_disk();
    cluster.fill("before", 8, "b");
    cluster.stop(0);
    // That leaves enough to open the log, but not to add entries.
    let filler = disk.0.join("filler");
    std::fs::write(&filler, vec![1; 104 << 20]).unwrap();
    cluster.create_volume("missed", "16MiB");
    let port = free_port();
    cluster.restart_with(0, &["--http-address", &format!("127.0.0.1:{port}")]);
    wait_for_status(&cluster, "counts as down until it can store metadata");
    wait_for_answer(port, "/healthz", "the metadata disk of this daemon is full");
    let dump = run(&binary("torusctl"), ["-C", &cluster.address(0), "metadata", "dump"], BOUND);
    assert!(dump.stdout.contains("missed"), "{dump:?}");
    let verdict = cluster.ctl(&["peer", "ok-to-stop", &cluster.address(1)]);
    let said = format!("{}{}", verdict.stdout, verdict.stderr);
    assert!(verdict.code != 0 && said.contains("voters with free space"), "{verdict:?}");

    cluster.kill9(1);
    wait_for_status(&cluster, "too few hosts have room for metadata");
    cluster.wait_for_health(2);
    std::fs::remove_file(filler).unwrap();
    wait_for_a_change(&cluster);
    cluster.restart(1);
    cluster.wait_for_peers(3);
    cluster.assert_filled("before", 8, "b");
}

#[test]
#[ignore = "needs root"]
fn a_leader_with_a_full_disk_hands_over() {
    let (cluster, disk) = three_with_a_small_disk();
    if cluster.leader() != 0 {
        cluster.ctl(&["member", "transfer-leader", &cluster.address(0)]).success();
    }
    assert_eq!(cluster.leader(), 0);

    std::fs::write(disk.0.join("filler"), vec![1; 74 << 20]).unwrap();
    wait_until("the disk is full", BOUND, || {
        let status = cluster.ctl(&["status"]);
        let is_full = status.stdout.contains("metadata, so it accepts no changes");
        if is_full { Ok(()) } else { Err(status) }
    });
    cluster.create_volume("after", "16MiB");
    assert_ne!(cluster.leader(), 0);
}

/// Three voters.
fn three() -> Cluster {
    let cluster =
        Cluster::start(&ClusterOptions { replication: 1, size: "64MiB", ..Default::default() });
    wait_for_three_voters(&cluster);
    cluster
}

#[track_caller]
fn wait_for_three_voters(cluster: &Cluster) {
    wait_until("three voters", BOUND, || {
        let status = cluster.ctl(&["member", "status"]);
        if status.stdout.contains("3 copies, 1 can fail safely") { Ok(()) } else { Err(status) }
    });
}

/// Changes system calls of a daemon from now on, or only those on the file `of`, until the tracer ends. `what`
/// is `CALLS:FAULT`, as in strace(1).
pub(crate) fn inject(
    cluster: &mut Cluster,
    index: usize,
    of: Option<&Path>,
    what: &str,
) -> Process {
    torus_tests::inject_into(cluster.pid(index), cluster.folder(), of, what)
}

/// Waits until a volume can be created.
#[track_caller]
fn wait_for_a_change(cluster: &Cluster) {
    wait_until("changes are taken", BOUND, || {
        let outcome = cluster.ctl(&["volume", "create-block", "disk", "16MiB"]);
        let done = outcome.code == 0 || outcome.stderr.contains("already");
        if done { Ok(()) } else { Err(outcome) }
    });
}

#[test]
fn the_first_sync_that_fails_ends_the_daemon() {
    let mut cluster = three();
    let leader = cluster.leader();
    let _strace = inject(&mut cluster, leader, None, "fdatasync,fsync:error=EIO");
    wait_for_a_change(&cluster);
    let (code, log) = cluster.ended(leader, BOUND);
    assert_eq!(code, 1, "{log}");
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("the metadata member failed"), "{last}");
    assert!(last.contains("Input/output error"), "{last}");
    cluster.restart(leader);
    let list = cluster.ctl(&["volume", "list"]).success().stdout;
    assert!(list.contains("disk"), "{list}");
}

#[test]
fn a_leader_whose_disk_hangs_hands_over_and_then_ends() {
    let mut cluster = three();
    let leader = cluster.leader();
    let strace = inject(&mut cluster, leader, None, "fdatasync,fsync:delay_enter=600000000");
    // The others are a majority, so changes always work.
    wait_for_a_change(&cluster);
    wait_until("another leads", BOUND, || {
        if cluster.leader() == leader { Err("the leader hangs") } else { Ok(()) }
    });
    // The process cannot end while the tracer holds one of its threads in the system call.
    let log = wait_until("the daemon gives up", BOUND, || {
        let log = cluster.said(leader);
        if log.contains("error: the metadata member failed") { Ok(log) } else { Err(log) }
    });
    assert!(log.contains("a write to the Raft log has stalled"), "{log}");
    assert!(log.contains("a write to the log has not completed after"), "{log}");
    drop(strace);
}

#[test]
fn a_leader_that_was_paused_ends_no_session() {
    let mut cluster = three();
    cluster.create_volume("disk", "16MiB");
    let server = cluster.serve("disk");
    let lock = |cluster: &Cluster| {
        let info = cluster.ctl_json(&["volume", "info", "disk"]);
        (info["epoch"].clone(), info["in_use_by"].clone())
    };
    let before = lock(&cluster);
    let leader = cluster.leader();
    // Longer than the session's TTL of 5 s. The client uses other members meanwhile.
    cluster.pause(leader);
    let stopwatch = torus_tests::Stopwatch::start();
    let mut number = 0;
    while stopwatch.elapsed() < Duration::from_secs(8) {
        number += 1;
        wait_until("a change is taken", BOUND, || {
            let name = format!("v{number}");
            let outcome = cluster.ctl(&["volume", "create-block", &name, "16MiB"]);
            let done = outcome.code == 0 || outcome.stderr.contains("already");
            if done { Ok(()) } else { Err(outcome) }
        });
    }
    cluster.resume(leader);
    // When it has the newest change, all sessions that it wanted to end have been decided on.
    wait_until("it has caught up", BOUND, || {
        let status = cluster.ctl_json(&["member", "status"]);
        let address = cluster.address(leader);
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let own = members.iter().find(|it| it["address"] == *address).cloned().unwrap_or_default();
        let there = own["applied"].as_u64() >= status["committed"].as_u64();
        if own["state"] == "up" && there { Ok(()) } else { Err(status) }
    });
    assert_eq!(lock(&cluster), before);
    assert!(server.connect().is_ok());
    let version = run(&binary("torusctl"), ["version"], BOUND);
    assert_eq!(version.code, 0);
}
