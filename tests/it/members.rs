//! Managing the metadata group with `torusctl`: voters, advice on problems, and removed members.

mod clusters;

use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, Process, Stopwatch, binary, run, wait_until};

use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(80);
/// Several election timeouts.
const QUIET: Duration = Duration::from_secs(4);

fn small(daemons: usize) -> ClusterOptions {
    ClusterOptions { daemons, replication: 1, size: "64MiB", ..Default::default() }
}

fn members(cluster: &Cluster, role: &str) -> Vec<Value> {
    let status = cluster.ctl_json(&["member", "status"]);
    let members = status["members"].as_array().expect("members").clone();
    members.into_iter().filter(|member| member["role"] == role).collect()
}

/// Waits until there are `count` voters including the leader, and their change is committed.
#[track_caller]
pub(crate) fn wait_for_voters(cluster: &Cluster, count: usize, bound: Duration) {
    wait_until(&format!("{count} voters"), bound, || {
        let group = cluster.ctl_json(&["member", "status"]);
        let members = group["members"].as_array().expect("members");
        let voters = members.iter().filter(|member| member["role"] != "learner").count();
        if voters == count && group["joint"] == false { Ok(()) } else { Err(group) }
    });
}

/// Waits until `torusctl status` reports a problem with all of these words.
#[track_caller]
fn wait_for_advice(cluster: &Cluster, words: &[&str]) {
    wait_until(&format!("advice on {words:?}"), BOUND, || {
        let outcome = cluster.ctl(&["--json", "status"]);
        let status: Value = serde_json::from_str(&outcome.stdout).unwrap_or_default();
        let problems = status["problems"].as_array().cloned().unwrap_or_default();
        let says = |line: &Value| {
            words.iter().all(|word| line["message"].as_str().is_some_and(|it| it.contains(word)))
        };
        if problems.iter().any(says) { Ok(()) } else { Err(outcome) }
    });
}

#[test]
fn voters_can_be_added_and_replaced() {
    let mut options = small(5);
    options.init = &["--voters", "3"];
    let cluster = Cluster::start(&options);
    wait_for_voters(&cluster, 3, BOUND);
    assert_refused(&cluster.ctl(&["member", "voters", "4"]), USAGE, "1, 3, 5");
    let learner_id = members(&cluster, "learner")[0]["id"].clone();
    let learner = learner_id.to_string();
    let voter = members(&cluster, "voter")[0]["id"].to_string();
    assert_refused(&cluster.ctl(&["peer", "promote", &learner]), FAILURE, "--instead-of");
    assert_refused(&cluster.ctl(&["peer", "promote", "9999"]), FAILURE, "9999");
    cluster.ctl(&["peer", "promote", &learner, "--instead-of", &voter]).success();
    // Repeating the command has no effect.
    cluster.ctl(&["peer", "promote", &learner]).success();
    let voters = members(&cluster, "voter");
    assert!(voters.iter().any(|it| it["id"] == learner_id), "{voters:?}");
    cluster.ctl(&["member", "voters", "5"]).success();
    wait_for_voters(&cluster, 5, BOUND);
    assert_eq!(cluster.ctl_json(&["status"])["problems"], serde_json::json!([]));
}

#[test]
fn a_member_whose_metadata_is_not_mounted_yet_does_not_join_again() {
    let mut cluster = Cluster::start(&small(2));
    wait_for_voters(&cluster, 2, BOUND);
    let ids = |cluster: &Cluster| -> Vec<Value> {
        let status = cluster.ctl_json(&["member", "status"]);
        status["members"].as_array().unwrap().iter().map(|member| member["id"].clone()).collect()
    };
    let before = ids(&cluster);
    cluster.stop(1);
    let metadata = cluster.data_dir(1).join("metadata");
    let disk = cluster.folder().join("disk");
    std::fs::rename(&metadata, &disk).unwrap();
    std::fs::create_dir(&metadata).unwrap();
    let mut command = cluster.daemon_command(1);
    command.args(["--join", &cluster.address(0)]);
    let mut early = Process::start("early", &mut command, &cluster.folder().join("early.log"));
    assert_eq!(early.wait(BOUND), 1, "{}", early.log());
    assert!(early.log().contains("mount the disk of its metadata"), "{}", early.log());

    std::fs::remove_dir(&metadata).unwrap();
    std::fs::rename(&disk, &metadata).unwrap();
    cluster.restart(1);
    cluster.wait_for_peers(2);
    assert_eq!(ids(&cluster), before);
}

#[test]
fn status_works_without_a_majority() {
    let mut cluster = Cluster::start(&small(3));
    wait_for_voters(&cluster, 3, BOUND);
    cluster.create_volume("disk", "16MiB");
    // The remaining member has the change.
    wait_until("the last member has it", BOUND, || {
        let list = alone(&cluster, 2, &["--stale", "volume", "list"]);
        if list.stdout.contains("disk") { Ok(()) } else { Err(list) }
    });
    cluster.kill9(0);
    cluster.kill9(1);
    let status = alone(&cluster, 2, &["status"]).success().stdout;
    for part in [
        "no majority",
        "too few hosts agree on the metadata, so nothing can be changed: \
         start hosts until 2 of the 3 disks with a vote are up",
        &format!("disk 1 ({}) is down: start it", cluster.address(0)),
        "too few others are up to confirm it",
        "Volumes   1, 0 in use",
    ] {
        assert!(status.contains(part), "{part:?} is not in\n{status}");
    }
    assert!(
        alone(&cluster, 2, &["--stale", "volume", "list", "disk"])
            .success()
            .stdout
            .contains("unknown")
    );
    assert_refused(&alone(&cluster, 2, &["volume", "list"]), FAILURE, "torusctl status");
    let change = alone(&cluster, 2, &["--stale", "volume", "create-block", "new", "16MiB"]);
    assert_refused(&change, USAGE, "--stale");
    cluster.restart_all();
    cluster.create_volume("after", "16MiB");
}

/// Runs `torusctl` with the address of one daemon.
fn alone(cluster: &Cluster, index: usize, arguments: &[&str]) -> torus_tests::Outcome {
    let address = cluster.address(index);
    let all = ["-C", &address].into_iter().chain(arguments.iter().copied());
    run(&binary("torusctl"), all, BOUND)
}

#[test]
fn removed_and_wiped_daemons_do_not_disturb_the_group() {
    let mut cluster = Cluster::start(&small(4));
    wait_for_voters(&cluster, 3, BOUND);
    cluster.create_volume("disk", "16MiB");
    // A removed member keeps running and asks for votes.
    let leader = cluster.leader();
    let removed = (0..3).find(|index| *index != leader).expect("another");
    cluster.ctl(&["member", "remove", &cluster.address(removed)]).success();
    wait_for_voters(&cluster, 3, BOUND);

    // Another one loses its data and returns at its address as a new member.
    let wiped = (1..4).find(|index| ![leader, removed].contains(index)).expect("another");
    let address = cluster.address(wiped);
    let id_at = |cluster: &Cluster| {
        let list = cluster.ctl_json(&["member", "list"]);
        let members = list["members"].as_array().expect("members").clone();
        members
            .into_iter()
            .filter(|it| it["address"] == *address)
            .map(|it| it["id"].clone())
            .collect()
    };
    let before: Vec<Value> = id_at(&cluster);
    cluster.kill9(wiped);
    std::fs::remove_dir_all(cluster.data_dir(wiped)).unwrap();
    cluster.restart(wiped);
    wait_until("a new member at the old address", BOUND, || {
        let now: Vec<Value> = id_at(&cluster);
        if now.len() == 1 && now != before { Ok(()) } else { Err(format!("{before:?} {now:?}")) }
    });
    wait_for_voters(&cluster, 3, BOUND);
    cluster.create_volume("after", "16MiB");
    // A busy machine may cause an election, but a member that campaigns would cause one after the
    // other.
    let mut last = (Value::Null, Stopwatch::start());
    wait_until("nobody campaigns", BOUND, || {
        let term = cluster.ctl_json(&["member", "status"])["term"].clone();
        if term != last.0 {
            last = (term, Stopwatch::start());
        }
        if last.1.elapsed() > QUIET { Ok(()) } else { Err(format!("the term is {}", last.0)) }
    });
    let names = cluster.ctl(&["volume", "list"]).success().stdout;
    assert!(names.contains("disk") && names.contains("after"), "{names}");
}

#[test]
fn a_daemon_of_another_cluster_at_a_members_address_is_reported() {
    let mut cluster = Cluster::start(&small(3));
    wait_for_voters(&cluster, 3, BOUND);
    let address = cluster.address(2);
    cluster.kill9(2);
    wait_for_advice(&cluster, &["is down", &address]);
    // Its data is moved away, except the key of the cluster, and a new cluster is created at its address.
    std::fs::rename(cluster.data_dir(2), cluster.folder().join("away")).unwrap();
    std::fs::create_dir(cluster.data_dir(2)).unwrap();
    let key = |dir: std::path::PathBuf| dir.join("authority.pem");
    std::fs::copy(key(cluster.folder().join("away")), key(cluster.data_dir(2))).unwrap();
    let mut stranger = cluster.daemon_command(2);
    let log = cluster.folder().join("stranger.log");
    let mut stranger = torus_tests::Process::start("stranger", &mut stranger, &log);
    wait_for_advice(&cluster, &["no metadata", &address]);
    wait_until("it begins a cluster", BOUND, || {
        let init = alone(&cluster, 2, &["init"]);
        if init.code == 0 { Ok(()) } else { Err(init) }
    });
    wait_for_advice(&cluster, &["another cluster", &address]);
    let peers = cluster.peers();
    let peer = peers.iter().find(|peer| peer["address"] == *address).expect("the peer");
    assert_eq!(peer["state"], "other cluster", "{peer}");
    // Neither cluster has taken over anything from the other.
    cluster.create_volume("disk", "16MiB");
    assert!(!alone(&cluster, 2, &["volume", "list"]).success().stdout.contains("disk"));
    stranger.kill9();
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    std::fs::rename(cluster.folder().join("away"), cluster.data_dir(2)).unwrap();
    cluster.restart(2);
    wait_until("all is well", BOUND, || {
        let status = cluster.ctl(&["member", "status"]);
        if status.stdout.contains("To do") { Err(status) } else { Ok(()) }
    });
}
