//! Counts the work of the disks for a request. Unlike times, the counts do not depend on the machine.

use std::fs::{self, File};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use torus_tests::{Cluster, ClusterOptions, Stopwatch};

const DAEMONS: [usize; 3] = [0, 1, 2];
const DATA: &str = "block/data-current.blk";
/// The most that checks and write-backs add in a second, and that they can add at once.
const ROUTINE_SYNCS: [usize; 2] = [2, 8];

fn start() -> Cluster {
    let cluster = Cluster::start(&ClusterOptions {
        count_syncs: true,
        size: "256MiB",
        ..ClusterOptions::default()
    });
    cluster.create_volume("disk", "64MiB");
    DAEMONS.into_iter().for_each(|index| cluster.wait_for_store_format(index));
    cluster
}

/// The most syncs of any file that `work` has cost a store. Each of its seconds may add `per_second`.
fn syncs_of(cluster: &Cluster, per_second: usize, work: impl FnOnce()) -> usize {
    let (watch, before) = (Stopwatch::start(), DAEMONS.map(|index| cluster.syncs(index, ".blk")));
    work();
    let most = DAEMONS.map(|index| cluster.syncs(index, ".blk") - before[index]).into_iter().max();
    let seconds = usize::try_from(watch.elapsed().as_secs()).unwrap() + 1;
    most.unwrap().saturating_sub((ROUTINE_SYNCS[0] + per_second) * seconds + ROUTINE_SYNCS[1])
}

#[test]
fn a_flush_costs_each_replica_one_sync_and_at_most_two_if_it_seals_blocks() {
    const FLUSHES: usize = 50;
    let mut cluster = start();
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    for (size, allowed) in [(4096, 1), (1 << 20, 2)] {
        let syncs = syncs_of(&cluster, 0, || {
            for flush in 0..FLUSHES {
                let earlier = DAEMONS.map(|index| cluster.syncs(index, DATA));
                client.write((flush * size) as u64, &vec![2; size]).unwrap();
                client.flush().unwrap();
                for index in DAEMONS {
                    assert!(
                        cluster.syncs(index, DATA) > earlier[index],
                        "daemon {index} did not sync for flush {flush}"
                    );
                }
            }
        });
        assert!(syncs <= allowed * FLUSHES, "{syncs} syncs for {FLUSHES} flushes of {size} bytes");
    }
}

#[test]
fn the_blocks_of_a_stream_share_their_syncs() {
    let mut cluster = start();
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    // Seals are also sent five times a second.
    let syncs = syncs_of(&cluster, 5, || {
        (0..64).for_each(|at| client.write(at << 20, &vec![2; 1 << 20]).unwrap());
        client.flush().unwrap();
    });
    assert!(syncs <= 32, "{syncs} syncs for 130 blocks");
}

#[test]
fn an_uncached_scan_reads_the_disk_once() {
    const BYTES: u64 = 64 << 20;
    // With more copies, late reads would also be sent to another peer.
    let mut cluster =
        Cluster::start(&ClusterOptions { replication: 1, size: "256MiB", ..Default::default() });
    cluster.pause_worker("scrub");
    cluster.fill("disk", 64, "d");
    let pids = DAEMONS.map(|index| cluster.pid(index));
    let read_by = |pid| -> u64 {
        let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
        counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap()
    };
    for size in [1 << 20, 64 << 10] {
        let server = cluster.serve("disk");
        let mut client = server.connect().unwrap();
        for index in DAEMONS {
            let file = File::open(cluster.data_dir(index).join(DATA)).unwrap();
            posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
        }
        let before: u64 = pids.map(read_by).iter().sum();
        (0..BYTES).step_by(size as usize).for_each(|at| drop(client.read(at, size).unwrap()));
        let read = pids.map(read_by).iter().sum::<u64>() - before;
        assert!(read <= BYTES * 11 / 10, "{read} bytes for {BYTES}, in requests of {size}");
        drop(client);
        server.stop();
    }
}
