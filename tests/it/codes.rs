//! Erasure codes: cold data takes less space, survives failures, heals, and goes back to copies.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use torus_tests::{Cluster, ClusterOptions, Process, run, tool, wait_until};

use crate::classes::{assert_has, import, wait_for_problem};

const BOUND: Duration = Duration::from_secs(180);
const MIB: usize = 1 << 20;

/// A daemon on each of these hosts, with three copies.
fn cluster(hosts: &[u8]) -> Cluster {
    let mut cluster = Cluster::bare("256MiB");
    hosts.iter().for_each(|host| _ = cluster.add_daemon_on(*host, &[]));
    cluster.form(&ClusterOptions { replication: 3, ..Default::default() });
    cluster
}

/// Waits until the peers count so many coded blocks, and all parts are in place.
#[track_caller]
pub(crate) fn wait_for_coded(cluster: &Cluster, blocks: u64) {
    wait_until(&format!("{blocks} blocks are coded"), BOUND, || {
        let status = cluster.ctl_json(&["status"]);
        let redundancy = &status["redundancy"];
        let is_done = redundancy["coded_blocks"] == blocks
            && redundancy["incomplete_blocks"] == 0
            && status["ring"]["blocks_to_move"] == 0;
        if is_done { Ok(()) } else { Err(cluster.ctl_line("status")) }
    });
}

#[track_caller]
fn assert_refused(cluster: &Cluster, line: &str, reason: &str) {
    let outcome = cluster.ctl_line(line);
    assert!(outcome.code != 0 && outcome.to_string().contains(reason), "{outcome}");
}

#[test]
fn six_hosts_serve_fio_without_any_two() {
    let mut cluster = cluster(&[1, 2, 3, 4, 5, 6]);
    cluster.ctl_line("volume create disk 32MiB --cold-code 4+2 --cold-after 10s").success();
    let fio = |uri: &str, options: &str| {
        let line = format!(
            "--name=it --ioengine=nbd --uri={uri} --rw=randwrite --bs=32k --iodepth=4 --verify=crc32c \
             --verify_state_save=0 --end_fsync=1 {options}"
        );
        run(&tool("fio"), line.split_whitespace(), BOUND).success();
    };
    let server = cluster.serve("disk");
    fio(&server.uri(), "--size=16m");
    server.stop();
    let used = |cluster: &Cluster| (0..6).map(|index| cluster.used(index)).sum::<u64>();
    let before = used(&cluster);
    // The peers are killed in turn while they code, each time after some more pieces were stored.
    cluster.ctl_line("cluster set rebuild-rate 512KiB").success();
    for victim in 0..6 {
        let moved = cluster.blocks_moved();
        wait_until("the coding goes on", BOUND, || {
            if cluster.blocks_moved() > moved || used(&cluster) < before * 2 / 3 {
                Ok(())
            } else {
                Err(cluster.ctl_line("status"))
            }
        });
        cluster.kill9(victim);
        cluster.restart(victim);
        cluster.wait_for_health(0);
    }
    cluster.ctl_line("cluster set rebuild-rate auto").success();
    cluster.wait_until_healthy(BOUND);
    cluster.wait_for_balance();
    assert!(used(&cluster) < before * 2 / 3, "{} of {before}", used(&cluster));
    assert_eq!(
        cluster.ctl_json(&["status"])["protection"][0]["survives"],
        json!({ "hosts": 2, "disks": 2 })
    );

    let server = cluster.serve_all(&["disk", "--cache", "1MiB"]);
    for pair in (0..6).flat_map(|first| (0..first).map(move |second| [first, second])) {
        pair.iter().for_each(|index| cluster.kill9(*index));
        fio(&server.uri(), "--size=16m --verify_only");
        fio(&server.uri(), "--offset=16m --size=256k");
        pair.iter().for_each(|index| cluster.restart(*index));
        cluster.wait_until_healthy(BOUND);
    }
}

#[test]
fn pieces_are_rebuilt_drained_recoded_and_turned_into_copies() {
    let mut cluster = cluster(&[1, 2, 3, 4]);
    let content = import(&cluster, "db", 8 * MIB);
    assert_refused(
        &cluster,
        "volume set db --cold-code 4+2",
        "has 4 on 4 hosts, enough for 2+1 or 2+2",
    );
    for line in [
        "snapshot create db@first",
        "volume clone db@first copy",
        "volume set db --cold-code 2+1 --cold-after 10s",
    ] {
        cluster.ctl_line(line).success();
    }
    let blocks = long_blocks(&cluster);
    wait_for_coded(&cluster, blocks);
    assert!(cluster.ctl_line("ring explain copy 0").stdout.contains("piece 3 of 2+1"));
    let [third, fourth] = [2, 3].map(|index| cluster.address(index));
    cluster.ctl_line(&format!("peer ok-to-stop {fourth}")).success();
    assert_refused(&cluster, &format!("peer ok-to-stop {third} {fourth}"), "a needed piece");

    cluster.kill9(3);
    assert_has(&cluster, "copy", &content);
    cluster.ctl_within(BOUND, &["peer", "remove", &fourth, "--force"]).success();
    cluster.wait_for_balance();
    for host in [5, 6] {
        let new = cluster.add_daemon_on(host, &[]);
        cluster.ctl(&["peer", "add", &cluster.address(new)]).success();
    }
    cluster.ctl_line("volume set db --cold-code 2+2").success();
    cluster.ctl_within(BOUND, &["peer", "drain", &third]).success();
    cluster.wait_for_balance();
    assert_refused(
        &cluster,
        &format!("peer drain {}", cluster.address(1)),
        "the code 2+2 needs 4 disks",
    );
    assert_has(&cluster, "db@first", &content);

    cluster.ctl_line("volume set db --cold-code off").success();
    assert_has(&cluster, "db", &content);
    wait_for_coded(&cluster, 0);
    cluster.wait_for_balance();
    assert_has(&cluster, "db", &content);
}

/// Kills a daemon at its next system call of this kind on a file of its store. The tracer ends with it.
fn kill_at(cluster: &mut Cluster, index: usize, (call, table): (&str, &str)) -> Process {
    let mut strace = Command::new(tool("strace"));
    strace.args([
        "-f",
        "-p",
        &cluster.pid(index).to_string(),
        "-e",
        call,
        "-e",
        &format!("inject={call}:signal=KILL"),
        "-P",
    ]);
    strace.arg(cluster.data_dir(index).join(format!("block/{table}-current.blk")));
    let tracer = Process::start(
        "strace",
        &mut strace,
        &cluster.folder().join(format!("{call}-{table}.log")),
    );
    wait_until("the daemon is traced", BOUND, || {
        tracer.log().contains("attached").then_some(()).ok_or_else(|| tracer.log())
    });
    tracer
}

#[test]
#[ignore = "needs root"]
fn a_daemon_may_die_at_each_step_of_coding() {
    let mut cluster = cluster(&[1, 2, 3, 4]);
    let content = import(&cluster, "db", 6 * MIB);
    let blocks = long_blocks(&cluster);
    // The release of a copy, then the steps that store a piece, then the new copy on the way back.
    let steps = [
        ("2+1", ("pwrite64", "seal")),
        ("2+2", ("pwrite64", "data")),
        ("2+1", ("fdatasync", "data")),
        ("2+2", ("pwrite64", "piece")),
        ("2+1", ("fdatasync", "piece")),
        ("off", ("fdatasync", "seal")),
    ];
    for (victim, (code, step)) in (0..4).cycle().zip(steps) {
        // Otherwise a write-back of earlier changes could be the first such call.
        cluster.stop(victim);
        cluster.restart(victim);
        cluster.wait_until_healthy(BOUND);
        let mut tracer = kill_at(&mut cluster, victim, step);
        cluster.ctl_line(&format!("volume set db --cold-code {code} --cold-after 10s")).success();
        tracer.wait(BOUND);
        assert!(tracer.log().contains("killed by SIGKILL"), "{}", tracer.log());
        cluster.kill9(victim);
        assert_has(&cluster, "db", &content);
        cluster.restart(victim);
        cluster.wait_until_healthy(BOUND);
        wait_for_coded(&cluster, if code == "off" { 0 } else { blocks });
    }
    assert_eq!(cluster.ctl_json(&["scrub"])["damaged_copies"], 0);
}

/// The number of data blocks that are long enough to be coded, in a cluster of up to four daemons.
fn long_blocks(cluster: &Cluster) -> u64 {
    let lists = [0, 1].map(|index| cluster.ctl_json(&["peer", "blocks", &cluster.address(index)]));
    let blocks = lists.iter().flat_map(|list| list["blocks"].as_array().unwrap());
    let long =
        blocks.filter(|block| block["kind"] == "data" && block["length"].as_u64() > Some(64 << 10));
    long.map(|block| block["index"].as_u64()).collect::<std::collections::BTreeSet<_>>().len()
        as u64
}

#[test]
fn a_scrub_repairs_pieces_and_lost_ones_are_reported() {
    let mut cluster = cluster(&[1, 2, 3]);
    for setting in ["cold-code 2+1", "cold-after 10s"] {
        cluster.ctl_line(&format!("cluster set {setting}")).success();
    }
    let content = import(&cluster, "db", 4 * MIB);
    wait_for_coded(&cluster, long_blocks(&cluster));
    // The slots of the former copies still have these bytes too, so all that have them are changed.
    for index in 0..3 {
        let path = cluster.data_dir(index).join("block/data-current.blk");
        let (file, mut start) =
            (OpenOptions::new().read(true).write(true).open(path).unwrap(), vec![0; 16 * MIB]);
        file.read_exact_at(&mut start, 0).unwrap();
        for (at, _) in (0..).zip(start.windows(32)).filter(|(_, bytes)| *bytes == &content[..32]) {
            file.write_all_at(b"rot", at).unwrap();
        }
        file.sync_all().unwrap();
    }
    assert_eq!(cluster.ctl_json(&["scrub"])["damaged_copies"], 1);
    assert_eq!(cluster.ctl_json(&["scrub"])["damaged_copies"], 0);
    assert_has(&cluster, "db", &content);

    // After a kill, the intent log would bring the entries back.
    (0..3).for_each(|index| cluster.stop(index));
    for index in [1, 2] {
        let table = cluster.data_dir(index).join("block/piece-current.blk");
        fs::write(&table, vec![0; fs::read(&table).unwrap().len()]).unwrap();
    }
    cluster.restart_all();
    cluster.wait_for_peers(3);
    wait_for_problem(&cluster, "pieces-missing", "torusctl volume repair db");
    // It tries each page of the lost blocks in turn. That is thousands of round trips, which a busy machine makes slow.
    let scrub = cluster.ctl_within(BOUND, &["scrub"]);
    assert!(scrub.code != 0 && scrub.stdout.contains("- volume db"), "{scrub}");
    cluster.ctl_line("volume delete db --now").success();
    cluster.wait_for_health(0);
}
