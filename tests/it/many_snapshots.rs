//! Snapshots by the hundred on a small cluster: small changes take little space, `volume info` shows it, and a
//! full cluster can be freed.

use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, NbdClient, wait_until};

const BOUND: Duration = Duration::from_secs(30);
const BLOCK: u64 = 512 << 10;
/// The NBD error for missing space.
const ENOSPC: i32 = 28;

fn cluster(size: &'static str) -> Cluster {
    let options = ClusterOptions { daemons: 1, replication: 1, size, ..ClusterOptions::default() };
    let cluster = Cluster::start(&options);
    cluster.create_volume("disk", "16MiB");
    cluster
}

/// The content of a page.
fn page(number: u64) -> Vec<u8> {
    (number + 1).to_le_bytes().repeat(512)
}

#[track_caller]
fn assert_holds(client: &mut NbdClient, pages: u64) {
    for number in 0..pages {
        assert!(client.read(number * 4096, 4096).unwrap() == page(number), "page {number}");
    }
}

#[test]
fn hundreds_of_snapshots_take_space_in_proportion_to_their_changes() {
    const SNAPSHOTS: u64 = 200;
    const KEPT: u64 = 3;
    /// The data takes two blocks.
    const MOST: usize = 60;
    let mut cluster = cluster("256MiB");
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    for number in 0..SNAPSHOTS {
        client.write(number * 4096, &page(number)).unwrap();
        cluster.snapshot(&[&format!("disk@s{number}")]);
        if let Some(old) = number.checked_sub(KEPT) {
            cluster.ctl(&["snapshot", "delete", &format!("disk@s{old}")]).success();
        }
    }
    cluster.wait_for_space(MOST);
    assert_holds(&mut client, SNAPSHOTS);
    cluster.pause_worker("compaction");
    drop(client);
    server.stop();
    cluster.run_worker("sweep");

    // Without a writer, this is all that the peer has.
    let (space, copies) = (cluster.info("disk")["space"].take(), cluster.copies_stored());
    let shown =
        ["stored", "inodes", "only_for_snapshots"].map(|part| space[part].as_u64().unwrap());
    assert_eq!(shown.iter().sum::<u64>(), copies as u64 * BLOCK, "{space}");

    // Snapshots of a volume that does not change take nothing.
    let all: Vec<String> = (0..20).map(|number| format!("disk@same{number}")).collect();
    all.iter().for_each(|name| cluster.snapshot(&[name]));
    assert_eq!(cluster.copies_stored(), copies);
}

#[test]
fn a_cluster_that_is_full_of_snapshots_can_be_opened_and_freed() {
    let mut cluster = cluster("64MiB");
    // Either could free the short blocks of the snapshots as fast as they are taken.
    cluster.pause_worker("packing");
    cluster.pause_worker("compaction");
    let mut server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    let mut taken = 0;
    let refused = loop {
        assert!(taken < 200, "more snapshots than blocks");
        let written = client.write(taken * 4096, &page(taken)).and_then(|()| client.flush());
        match written {
            Ok(()) => {}
            Err(error) if error.raw_os_error() == Some(ENOSPC) => break None,
            Err(error) => panic!("not the error of a full disk: {error}"),
        }
        let outcome = cluster.ctl(&["snapshot", "create", &format!("disk@s{taken}")]);
        taken += 1;
        if outcome.code != 0 {
            break Some(outcome);
        }
    };
    println!("{taken} snapshots, then {refused:?}");
    if let Some(outcome) = refused {
        assert!(outcome.stderr.contains("the cluster is full"), "{outcome}");
    }
    cluster.create_volume("other", "16MiB");
    server.kill9();

    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    assert_holds(&mut client, taken);
    for name in cluster.snapshots("disk") {
        cluster.ctl(&["snapshot", "delete", &format!("disk@{name}")]).success();
    }
    wait_until("there is space again", BOUND, || {
        client.write(0, &page(0)).and_then(|()| client.flush())
    });
    assert_holds(&mut client, taken);
    cluster.ctl(&["volume", "delete", "other"]).success();
    server.stop();
}
