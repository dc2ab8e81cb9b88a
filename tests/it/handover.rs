//! Two hosts that share a volume take turns, and an admin takes a volume from its host.

use std::thread;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, History, NbdServer, Random, wait_until};

const BOUND: Duration = Duration::from_secs(30);

fn start() -> Cluster {
    let cluster = Cluster::start(&ClusterOptions { size: "256MiB", ..Default::default() });
    cluster.create_volume("disk", "64MiB");
    wait_until("the cluster has its level", BOUND, || {
        let clone = cluster.ctl_line("volume clone disk probe");
        if clone.code == 0 { Ok(()) } else { Err(clone) }
    });
    cluster
}

fn share(cluster: &mut Cluster) -> NbdServer {
    cluster.use_other_host();
    cluster.serve_all(&["disk", "--shared"])
}

#[test]
fn each_host_reads_what_the_other_has_written_without_a_flush() {
    let mut cluster = start();
    let servers = [share(&mut cluster), share(&mut cluster)];
    let mut clients = servers.each_ref().map(|server| server.connect().unwrap());
    let (mut history, mut random) = (History::new(512), Random::seeded(36));
    for turn in 0..8 {
        for _ in 0..50 {
            history.write(&mut clients[turn % 2], &mut random).unwrap();
        }
        let prefix = history.check(&mut clients[(turn + 1) % 2]).unwrap();
        assert_eq!(prefix.last, history.issued(), "turn {turn}");
    }
    cluster.ctl_line("volume resize disk 128MiB").success();
    assert_eq!(servers.each_ref().map(|it| it.connect().unwrap().size()), [128 << 20; 2]);
    drop(clients);
    servers.into_iter().for_each(NbdServer::stop);
}

#[test]
fn two_busy_hosts_both_go_on_and_lose_nothing() {
    let mut cluster = start();
    let servers = [share(&mut cluster), share(&mut cluster)];
    let page = |number: u64| number.to_le_bytes().repeat(512);
    // Each counts in its own page, and waits for the count of the other.
    thread::scope(|scope| {
        for (own, server) in (0..).zip(&servers) {
            scope.spawn(move || {
                let mut client = server.connect().unwrap();
                for number in 1..=6 {
                    client.write(own * 4096, &page(number)).unwrap();
                    wait_until("the other has counted", BOUND, || {
                        assert_eq!(client.read(own * 4096, 4096).unwrap(), page(number));
                        let other = client.read((1 - own) * 4096, 4096).unwrap()[0];
                        if u64::from(other) >= number { Ok(()) } else { Err(other) }
                    });
                }
            });
        }
    });
}

#[test]
fn a_host_that_has_not_handed_the_volume_over_does_not_go_on() {
    let mut cluster = start();
    let (first, second) = (share(&mut cluster), share(&mut cluster));
    let (mut stale, mut fresh) = (first.connect().unwrap(), second.connect().unwrap());
    stale.write_through(0, &[1; 4096]).unwrap();
    // Its virtual machine may have been started again on the second host.
    first.pause();
    fresh.write_through(0, &[2; 4096]).unwrap();
    first.resume();
    assert!(stale.write_through(0, &[3; 4096]).is_err());
    assert_eq!(fresh.read(0, 4096).unwrap(), [2; 4096]);

    cluster.ctl_line("volume evict disk").success();
    assert!(fresh.write_through(0, &[4; 4096]).is_err());
}

#[test]
fn a_host_does_not_go_on_after_a_restore_between_its_turns() {
    let mut cluster = start();
    let first = share(&mut cluster);
    let mut client = first.connect().unwrap();
    cluster.ctl_line("snapshot create disk@old").success();
    client.write(0, &[1; 4096]).unwrap();
    share(&mut cluster).stop();
    cluster.ctl_line("snapshot restore disk@old").success();
    // Somebody looks at the result.
    cluster.serve("disk").stop();
    assert!(client.read(0, 4096).is_err());
}

#[test]
fn a_host_between_its_turns_is_listed_and_can_be_evicted() {
    let mut cluster = start();
    let first = share(&mut cluster);
    let mut client = first.connect().unwrap();
    share(&mut cluster).stop();
    let info = cluster.info("disk");
    assert_eq!(info["shared_by"], serde_json::json!([info["in_use_by"]]), "{info}");
    assert!(cluster.ctl_json(&["volume", "evict", "disk"])["evicted"].is_string());
    cluster.serve("disk").stop();
    assert!(client.read(0, 4096).is_err());
    assert!(cluster.info("disk")["in_use_by"].is_null());
}

#[test]
fn two_servers_with_the_same_journals_take_turns() {
    let mut cluster = start();
    let servers = [share(&mut cluster), cluster.serve_all(&["disk", "--shared"])];
    let mut clients = servers.each_ref().map(|server| server.connect().unwrap());
    for turn in 1..5 {
        clients[usize::from(turn % 2)].write(0, &[turn; 4096]).unwrap();
        assert_eq!(clients[usize::from(1 - turn % 2)].read(0, 4096).unwrap(), [turn; 4096]);
    }
}

#[test]
fn the_write_of_a_dead_client_does_not_replace_that_of_its_successor() {
    let mut cluster = start();
    let (first, second) = (share(&mut cluster), share(&mut cluster));
    let (dying, mut successor) = (first.connect().unwrap(), second.connect().unwrap());
    successor.read(0, 4096).unwrap();
    first.pause();
    dying.write_and_die(0, &[1; 4096]).unwrap();
    successor.write_through(0, &[2; 4096]).unwrap();
    first.resume();
    // The first host gets a turn, in which it could write.
    first.connect().unwrap().write_through(4096, &[3; 4096]).unwrap();
    assert_eq!(successor.read(0, 4096).unwrap(), [2; 4096]);
}

#[test]
fn the_last_write_of_a_client_that_disconnects_is_completed() {
    let mut cluster = start();
    let servers = [share(&mut cluster), share(&mut cluster)];
    let [leaving, mut other] = servers.each_ref().map(|server| server.connect().unwrap());
    other.read(0, 4096).unwrap();
    leaving.write_and_leave(0, &[1; 4096]).unwrap();
    assert_eq!(other.read(0, 4096).unwrap(), [1; 4096]);
}

#[test]
fn a_client_that_reconnects_after_its_writes_were_lost_gets_errors() {
    let mut cluster = start();
    let (second, mut first) = (share(&mut cluster), share(&mut cluster));
    let mut other = second.connect().unwrap();
    let mut client = first.connect().unwrap();
    client.write(0, &[1; 4096]).unwrap();
    first.kill9();
    other.write_through(4096, &[2; 4096]).unwrap();
    let again = cluster.serve_all(&["disk", "--shared"]);
    assert!(again.connect().unwrap().flush().is_err());
    assert_eq!(again.connect().unwrap().read(4096, 4096).unwrap(), [2; 4096]);
}

#[test]
fn a_host_that_does_not_share_keeps_its_volume_until_it_is_evicted() {
    let mut cluster = start();
    let old = cluster.serve("disk");
    let mut client = old.connect().unwrap();
    client.write_through(0, &[1; 4096]).unwrap();
    cluster.use_other_host();
    let refused =
        cluster.try_serve_all(&["disk", "--shared"]).expect_err("the first does not share");
    assert!(refused.stderr.contains("in use by"), "{refused}");
    client.write_through(4096, &[2; 4096]).unwrap();

    old.pause();
    let evicted = cluster.ctl_line("volume evict id:1").success();
    assert!(evicted.stdout.starts_with("Took volume disk from "), "{evicted}");
    old.resume();
    assert!(client.write_through(0, &[3; 4096]).is_err());
    let new = cluster.try_serve("disk").expect("the lock is free");
    assert_eq!(new.connect().unwrap().read(0, 8192).unwrap(), [[1; 4096], [2; 4096]].concat());
    new.stop();
    assert!(cluster.ctl_json(&["volume", "evict", "disk"])["evicted"].is_null());
}
