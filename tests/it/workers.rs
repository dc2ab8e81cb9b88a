//! Operators see the background work of the peers, and can hold and start it.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, free_port, wait_until};

use crate::classes::wait_for_problem;
use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(60);

fn cluster(daemons: usize) -> Cluster {
    let options =
        ClusterOptions { daemons, replication: daemons, size: "128MiB", ..Default::default() };
    Cluster::start(&options)
}

#[test]
fn a_worker_that_panics_is_a_problem_and_the_others_go_on() {
    // On the thread of the jobs, and on one of the data path.
    for name in ["compaction", "trash"] {
        let mut cluster = cluster(1);
        cluster.expect_panics();
        cluster.stop(0);
        cluster.restart_with_variables(0, &[], &[("TORUS_TEST_PANIC", name)]);
        cluster.wait_for_peers(1);
        cluster.worker(0, name);
        assert_refused(&cluster.ctl(&["peer", "workers", "--run", name]), FAILURE, "has a bug");
        wait_for_problem(&cluster, "worker-failing", name);
        assert_eq!(cluster.ctl_line("health").code, 1);
        assert_eq!(cluster.worker(0, name)["state"], "failing");

        cluster.fill("disk", 1, "a");
        cluster.ctl_line("volume set disk --snapshots 1s:2").success();
        wait_until("a job has taken a snapshot", BOUND, || {
            cluster.snapshots("disk").pop().ok_or("none")
        });
        cluster.run_worker("sweep");
        cluster.assert_filled("disk", 1, "a");
    }
}

#[test]
fn only_its_own_pause_holds_up_the_deletion_of_a_volume() {
    let cluster = cluster(2);
    cluster.fill("disk", 4, "a");
    cluster.pause_worker("rebalance");
    cluster.pause_worker("deletions");
    cluster.ctl_line("volume delete --now disk").success();
    assert!(cluster.copies_stored() >= 16);
    cluster.resume_worker("deletions");
    cluster.wait_for_space(0);
}

#[test]
fn a_paused_worker_runs_only_on_request() {
    let cluster = cluster(2);
    cluster.fill("disk", 4, "a");
    cluster.pause_worker("rebalance");
    cluster.ctl_line("ring set-replication 1").success();
    let health = cluster.ctl_line("health");
    assert!(
        health.code == 1 && health.stdout.contains("rebalance is paused on disk 1, 2"),
        "{health}"
    );
    // The count of the copies holds until the pass for the new ring is due.
    wait_until("a wait fails, and says why", BOUND, || {
        let waited = cluster.ctl_line("wait --healthy --timeout 2s");
        let says_why = waited.stderr.matches("--resume rebalance").count() == 2;
        if waited.code != 0 && says_why { Ok(()) } else { Err(waited) }
    });
    let copies = cluster.copies_stored();
    assert!(copies >= 16);
    assert!(cluster.ctl_line("status").stdout.contains("may be outdated"));

    cluster.ctl_line("peer workers --run rebalance").success();
    assert_eq!(cluster.copies_stored(), copies / 2);
    assert_eq!(cluster.worker(1, "rebalance")["state"], "paused");
    cluster.resume_worker("rebalance");
    cluster.ctl_line("wait --healthy --timeout 1m").success();
    cluster.ctl_line("health").success();
    wait_until("the audit trail has all actions", BOUND, || {
        let trail = cluster.ctl_line("audit").stdout;
        let count = |verb| trail.matches(&format!("{verb} worker rebalance at")).count();
        if ["pause", "run", "resume"].map(count) == [2; 3] { Ok(()) } else { Err(trail) }
    });
}

#[test]
fn a_requested_scrub_verifies_every_block() {
    let cluster = cluster(2);
    cluster.fill("disk", 4, "Z");
    let path = cluster.data_dir(0).join("block/data-current.blk");
    let content = std::fs::read(&path).unwrap();
    let page = content.chunks(4096).rposition(|page| page == [b'Z'; 4096]).unwrap();
    let store = OpenOptions::new().write(true).open(path).unwrap();
    store.write_all_at(b"x", page as u64 * 4096).unwrap();
    store.sync_all().unwrap();
    let scrub = || cluster.ctl(&["peer", "workers", &cluster.address(0), "--run", "scrub"]);
    assert_refused(&scrub(), FAILURE, "found damaged copies (1)");
    cluster.ctl_line("scrub").success();
    scrub().success();
}

#[test]
fn work_that_fails_in_a_task_is_no_success_of_its_worker() {
    let cluster = cluster(1);
    cluster.fill("disk", 1, "a");
    let store = cluster.folder().join("store");
    std::fs::create_dir(&store).unwrap();
    cluster.ctl_line(&format!("backup store add file://{}", store.display())).success();
    cluster.run_worker("store-checks");
    std::fs::rename(&store, cluster.folder().join("away")).unwrap();
    cluster.ctl_line("volume set disk --backups 1h:2").success();
    let hook = format!("http://127.0.0.1:{}/", free_port());
    cluster.ctl_line(&format!("notify add pager --webhook {hook} --no-test --after 1s")).success();
    for (name, why) in
        [("store-checks", "store"), ("jobs", "the backup fails"), ("notifications", "reach pager")]
    {
        wait_until(&format!("{name} says why"), BOUND, || {
            let reason = cluster.worker(0, name)["reason"].to_string();
            if reason.contains(why) { Ok(()) } else { Err(reason) }
        });
    }
    assert_eq!(cluster.ctl_line("peer workers --run store-checks").code, FAILURE);
}

#[test]
fn a_command_says_that_it_waits_for_a_paused_worker() {
    let options =
        ClusterOptions { daemons: 2, replication: 1, size: "128MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    cluster.fill("disk", 16, "a");
    let store = cluster.folder().join("store");
    std::fs::create_dir(&store).unwrap();
    cluster.ctl_line(&format!("backup store add file://{}", store.display())).success();
    for (name, line) in [("jobs", "backup create disk"), ("rebalance", "peer drain 2")] {
        cluster.pause_worker(name);
        let mut waiting = cluster.ctl_begin(&Vec::from_iter(line.split(' ')));
        wait_until("it warns", BOUND, || {
            let said = waiting.log();
            if said.contains(&format!("--resume {name}")) { Ok(()) } else { Err(said) }
        });
        cluster.resume_worker(name);
        assert_eq!(waiting.wait(BOUND), 0, "{}", waiting.log());
    }
}

#[test]
fn only_admins_act_and_a_peer_that_is_down_fails_no_list() {
    let mut cluster = cluster(3);
    let file = cluster.folder().join("ann.pem").display().to_string();
    cluster.ctl_line(&format!("client create ann --role operator --output {file}")).success();
    let as_operator = |line| cluster.ctl_line(&format!("--credentials {file} peer workers {line}"));
    as_operator("1").success();
    assert_refused(&as_operator("--pause clocks"), FAILURE, "ask an admin");
    assert_refused(&cluster.ctl_line("peer workers --run nap"), FAILURE, "name one of");
    assert_refused(&cluster.ctl_line("peer workers --run scrub --pause scrub"), USAGE, "--pause");

    cluster.kill9(2);
    let list = cluster.ctl_line("peer workers").success();
    assert!(list.stdout.contains("is not listed: it does not answer"), "{list}");
    assert_eq!(list.stdout.matches(" rebalance ").count(), 2, "{list}");
    assert_eq!(cluster.ctl(&["peer", "workers", &cluster.address(2)]).code, FAILURE);
    let paused = cluster.ctl_line("peer workers --pause scrub");
    assert!(paused.code == FAILURE && paused.stdout.starts_with("Paused"), "{paused}");
}
