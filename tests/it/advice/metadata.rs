//! Members whose metadata is wrong, unsaved or out of reach.

use std::os::unix::fs::FileExt;

use torus_tests::lab::{Fault, Lab};

use super::*;
use crate::metadata_disk::inject;

/// Replaces a text wherever the memory of a process has it, as faulty memory might.
fn flip_memory(pid: u32, old: &[u8], new: &[u8]) {
    let memory =
        fs::File::options().read(true).write(true).open(format!("/proc/{pid}/mem")).unwrap();
    for line in fs::read_to_string(format!("/proc/{pid}/maps")).unwrap().lines() {
        let (range, rest) = line.split_once(' ').unwrap();
        let [start, end] = <[_; 2]>::from(range.split_once('-').unwrap())
            .map(|it| u64::from_str_radix(it, 16).unwrap());
        if !rest.starts_with("rw-p") || end - start > 256 << 20 {
            continue;
        }
        let mut bytes = vec![0; usize::try_from(end - start).unwrap()];
        // The process may have unmapped it since.
        drop(memory.read_exact_at(&mut bytes, start));
        // Only a string of its own begins at such an address. In the log, the text has a checksum.
        for (at, _) in (start..).step_by(16).zip(bytes.chunks(16)).filter(|(_, it)| *it == old) {
            memory.write_all_at(new, at).unwrap();
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_third_voter_decides_whose_metadata_is_right() {
    let cluster = &mut start(&[1, 2, 3], 3);
    let (leader, follower, third) = [0, 1, 2].map(|it| (cluster.leader() + it) % 3).into();
    cluster.torusctl("cluster set name the-cluster-name").success();
    // Only the state may be changed. With other logs, the two would elect no leader, so the entry must not be among the
    // last ones, which they compare.
    for minutes in 11..31 {
        cluster.torusctl(&format!("cluster set heal-after {minutes}m")).success();
    }
    // Its log is then on disk, and no longer in memory.
    restart_with(cluster, follower, &[]);
    cluster.wait_until_healthy(BOUND);
    cluster.stop(third);
    flip_memory(cluster.pid(follower), b"the-cluster-name", b"the-cluster-nbme");
    // A new leader compares the states.
    cluster.torusctl(&format!("member transfer-leader {}", cluster.address(follower))).success();
    cluster.torusctl(&format!("member transfer-leader {}", cluster.address(leader))).success();
    follow(cluster, "metadata-differs", "start the hosts that are down", |cluster, _| {
        cluster.restart(third);
    });
    crate::monitoring::wait_for_event(cluster, "metadata-differed");
}

#[test]
fn a_disk_that_takes_no_snapshots_is_checked() {
    let cluster = &mut start(&[1], 1);
    cluster.stop(0);
    cluster.restart_with_variables(0, &[], &[("TORUS_TEST_SNAPSHOT_AFTER", "20")]);
    cluster.wait_until_healthy(BOUND);
    let folder = cluster.data_dir(0).join("metadata/snapshot");
    let fault = inject(cluster, 0, Some(&folder), "fsync:delay_enter=600000000");
    for number in 0..100 {
        cluster.torusctl(&format!("cluster set name n{number}")).success();
    }
    follow(cluster, "snapshot-overdue", "check the device", |_, _| drop(fault));
}

#[test]
#[ignore = "needs root"]
fn a_link_that_is_too_narrow_for_the_metadata_is_mended() {
    let cluster = &mut Lab::start(3);
    let labels: String = (0..32).map(|key| format!(" --label {key:063}={key:063}")).collect();
    for number in 0..250 {
        cluster.ctl(&format!("volume create v{number} 1MiB{labels}")).success();
    }
    cluster.wire.spoil_link(cluster.client, Fault::Mbit(1));
    follow(cluster, "metadata-silent", "check the network and the load", |lab, _| lab.wire.mend());
}
