//! Volumes with a home host, and copies that are split evenly over two zones.

use std::fs;
use std::time::Duration;

use torus_tests::lab::{Lab, ip};
use torus_tests::{Cluster, ClusterOptions, NbdClient};

use crate::classes::wait_for_problem;

const BOUND: Duration = Duration::from_secs(120);
const MIB: u32 = 1 << 20;

/// A host in each of these zones.
fn cluster(zones: &[&str], replication: usize) -> Cluster {
    let mut cluster = Cluster::bare("256MiB");
    (1..).zip(zones).for_each(|(host, zone)| _ = cluster.add_daemon_on(host, &["--zone", zone]));
    cluster.form(&ClusterOptions { replication, ..Default::default() });
    cluster
}

#[test]
fn volumes_with_one_copy_fail_only_with_their_own_host() {
    let mut cluster = cluster(&["a", "b", "c"], 3);
    let created = cluster.ctl_line("volume create db1 16MiB --replication 1").success();
    assert!(created.to_string().contains("fails with any of them"), "{created}");
    cluster.ctl_line("volume set db1 --home 127.0.0.1").success();
    for host in [2, 3] {
        let line = format!("volume create db{host} 16MiB --replication 1 --home 127.0.0.{host}");
        cluster.ctl_line(&line).success();
    }
    let data = vec![b'd'; 8 << 20];
    let servers = ["db1", "db2", "db3"].map(|name| cluster.serve(name));
    servers.iter().for_each(|it| it.connect().unwrap().write_through(0, &data).unwrap());
    cluster.wait_until_healthy(BOUND);
    for line in [
        "peer drain 127.0.0.3:all",
        "peer remove 127.0.0.3:all --force",
        "peer ok-to-stop 127.0.0.3:all",
    ] {
        let refused = cluster.ctl_line(line);
        let said = refused.to_string();
        assert!(refused.code != 0 && said.contains("db3") && !said.contains("db2"), "{said}");
    }

    cluster.kill9(2);
    // One volume stays open, and the other is recovered elsewhere.
    let [first, mut second, _third] = servers;
    second.kill9();
    cluster.use_other_host();
    wait_for_problem(&cluster, "volume-unavailable", "volume db3 is unavailable");
    let said = cluster.ctl_line("peer ok-to-stop 127.0.0.1:all").to_string();
    assert!(said.contains("db1") && !said.contains("db3"), "{said}");
    for server in [first, cluster.serve("db2")] {
        server.connect().unwrap().write_through(8 << 20, &data).unwrap();
        server.stop();
    }
    for name in ["db1", "db2"] {
        cluster.assert_filled(name, 16, "d");
    }
}

#[test]
fn a_single_copy_moves_to_its_new_home() {
    let cluster = cluster(&["a", "b", "c"], 1);
    cluster.fill("db", 12, "d");
    let refused = cluster.ctl_line("volume set db --home node9");
    assert!(refused.code != 0 && refused.stderr.contains("torusctl peer list"), "{refused}");
    for home in [0, 2] {
        cluster.ctl_line(&format!("volume set db --home 127.0.0.{}", home + 1)).success();
        cluster.assert_filled("db", 12, "d");
        cluster.wait_until_healthy(BOUND);
        assert!((0..3).all(|index| (cluster.used(index) > 0) == (index == home)));
    }
}

#[test]
fn imports_with_one_copy_get_different_homes_and_never_spill() {
    let cluster = cluster(&["a", "b"], 1);
    cluster.ctl_line("cluster set home follow").success();
    for name in ["first", "second"] {
        cluster.fill(name, 1, "d");
    }
    assert_eq!(
        ["first", "second"].map(|it| cluster.info(it)["home_host"].take()),
        ["127.0.0.1", "127.0.0.2"]
    );
    let image = cluster.folder().join("image");
    fs::write(&image, vec![7; 300 << 20]).unwrap();
    let refused =
        cluster.ctl_within(BOUND, &["volume", "import", image.to_str().unwrap(), "large"]);
    assert!(refused.stderr.contains("the disks on host 127.0.0.1 are full"), "{refused}");
}

#[test]
fn four_copies_are_split_two_and_two() {
    let cluster = cluster(&["east", "east", "east", "west", "west", "west"], 4);
    // A pass during the import would send blocks that are still on their way.
    cluster.pause_worker("rebalance");
    cluster.fill("db", 12, "d");
    cluster.run_worker("rebalance");
    for offset in 0..12 {
        let shown = cluster.ctl_line(&format!("ring explain db {offset}MiB")).success().stdout;
        let east = shown.lines().filter(|it| it.contains("east/") && !it.contains("no place"));
        assert_eq!(east.count(), 2, "{shown}");
    }
    assert_eq!(cluster.blocks_moved(), 0, "the writer has placed them");
}

/// Bytes that a host has got from others. The first number of an interface counts them (proc_net(5)).
fn received(lab: &Lab, host: u8) -> u64 {
    let table = lab.wire.on(host, || fs::read_to_string("/proc/thread-self/net/dev").unwrap());
    let links = table.lines().filter_map(|it| it.split_once(':')).filter(|it| it.0.trim() != "lo");
    links.map(|it| it.1.split_whitespace().next().unwrap().parse::<u64>().unwrap()).sum()
}

/// The percentage of the bytes read that cross the network, with all other traffic of the host.
fn remote_percent(lab: &Lab, host: u8, disk: &mut NbdClient) -> f64 {
    let before = received(lab, host);
    for number in (0..64).cycle().take(256) {
        assert!(disk.read(u64::from(number) << 20, MIB).unwrap() == vec![number + 1; MIB as usize]);
    }
    (received(lab, host) - before) as f64 * 100.0 / f64::from(256 * MIB)
}

#[test]
#[ignore = "needs root"]
fn a_home_follows_its_client_and_keeps_reads_off_the_network() {
    let lab = Lab::start(6);
    let home = || lab.json("volume info db")["home_host"].take();
    lab.ctl("volume set db --home follow").success();
    let (mut server, mut disk) = lab.serve(2);
    assert_eq!(home(), ip(2));
    for number in 0..64 {
        disk.write_through(u64::from(number) << 20, &vec![number + 1; MIB as usize]).unwrap();
    }
    let at_first = remote_percent(&lab, 2, &mut disk);
    drop(disk);
    server.stop(BOUND);

    let (_server, mut disk) = lab.serve(5);
    let away = remote_percent(&lab, 5, &mut disk);
    assert_eq!(home(), ip(2), "a short visit moves nothing");
    let before = received(&lab, 5);
    lab.ctl("peer workers --run homes").success();
    assert_eq!(home(), ip(5));
    lab.ctl("wait --healthy").success();
    let copied = (received(&lab, 5) - before) as f64 * 100.0 / f64::from(64 * MIB);
    let moved = remote_percent(&lab, 5, &mut disk);
    println!("at home {at_first:.2} %, away {away:.2} %, copied {copied:.2} %, then {moved:.2} %");
    // A busy machine makes a few reads late, and those are sent to another copy too.
    assert!(at_first.max(moved) < away / 2.0);
}
