//! Hosts that return get their part of the data back, also the end of the log of a volume that nobody
//! writes. Then any other host may die.

mod past;
mod torn;

use std::process::Command;
use std::time::Duration;

use torus_tests::{
    Cluster, ClusterOptions, History, NbdServer, Process, Random, binary, free_port, wait_until,
};

use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(90);
const PAGES: u64 = 2048;

/// Two hosts with a copy of each block, and a third daemon that only votes.
struct TwoHosts {
    cluster: Cluster,
    _voter: Process,
    history: History,
}

impl TwoHosts {
    #[track_caller]
    fn start() -> Self {
        let mut cluster = Cluster::bare("256MiB");
        cluster.add_daemon();
        cluster.add_daemon();
        cluster.ctl(&["init"]).success();
        let address = format!("127.0.0.1:{}", free_port());
        let mut command = Command::new(binary("torusd"));
        command.arg("--data-dir").arg(cluster.data_dir(7)).args(["--peer-address", &address]);
        command.args(["--no-storage", "--join", &cluster.address(0), "--token", &cluster.token()]);
        let voter = Process::start("torusd", &mut command, &cluster.folder().join("voter.log"));
        wait_until("it votes", BOUND, || {
            let status = cluster.ctl(&["status"]).success();
            let votes = status.stdout.contains("3 copies, 1 can fail safely");
            if votes { Ok(()) } else { Err(status) }
        });
        cluster.create_volume("disk", "64MiB");
        Self { cluster, _voter: voter, history: History::new(PAGES) }
    }

    #[track_caller]
    fn write(&mut self, server: &NbdServer) {
        let mut random = Random::seeded(self.history.issued() + 1);
        let mut client = server.connect().unwrap();
        self.history.flushed_writes(&mut client, &mut random, 200).unwrap();
    }

    /// The host dies, with the program that has the volume open. Another one must find all writes.
    #[track_caller]
    fn lose(&mut self, host: usize, mut server: NbdServer) -> NbdServer {
        server.kill9();
        self.cluster.kill9(host);
        self.cluster.use_other_host();
        let server = self.cluster.serve("disk");
        let prefix = self.history.check(&mut server.connect().unwrap()).unwrap();
        assert!(prefix.last >= prefix.flushed);
        server
    }
}

#[test]
fn either_of_two_hosts_may_die_after_the_other_has_returned() {
    let mut hosts = TwoHosts::start();
    let server = hosts.cluster.serve("disk");
    hosts.write(&server);
    hosts.cluster.kill9(1);
    hosts.write(&server);
    hosts.cluster.restart(1);
    hosts.cluster.wait_until_healthy(BOUND);
    hosts.cluster.ctl(&["peer", "ok-to-stop", &hosts.cluster.address(0)]).success();
    let server = hosts.lose(0, server);

    // The other way round, with a volume that was opened while a host was away and never written.
    hosts.cluster.restart(0);
    hosts.cluster.wait_until_healthy(BOUND);
    hosts.cluster.ctl(&["peer", "ok-to-stop", &hosts.cluster.address(1)]).success();
    hosts.lose(1, server).stop();
}

#[test]
fn writes_that_only_a_lost_host_had_can_be_given_up() {
    let mut hosts = TwoHosts::start();
    let mut server = hosts.cluster.serve("disk");
    let mut client = server.connect().unwrap();
    client.write(32 << 20, &[7; 1 << 20]).unwrap();
    client.flush().unwrap();
    drop(client);
    hosts.cluster.kill9(1);
    hosts.write(&server);
    // The program that has the volume open hangs, so it does not use the other host when that returns.
    server.pause();
    hosts.cluster.restart(1);
    hosts.cluster.wait_for_peers(3);
    hosts.cluster.wait_for_repair();
    let first = hosts.cluster.address(0);
    let health = hosts.cluster.ctl(&["--json", "health"]);
    assert!(health.code == 1 && health.stdout.contains("\"writes-exposed\""), "{health}");
    let stop = hosts.cluster.ctl(&["peer", "ok-to-stop", &first]);
    assert!(stop.code == 1 && stop.stdout.contains("disk (its last writes)"), "{stop}");

    server.kill9();
    hosts.cluster.kill9(0);
    hosts.cluster.use_other_host();
    let remove = ["peer", "remove", &first, "--force"];
    let refused = hosts.cluster.ctl_within(BOUND, &remove);
    assert_refused(&refused, FAILURE, "disk (its last writes)");
    hosts.cluster.ctl_within(BOUND, &[&remove[..], &["--lose-data"]].concat()).success();
    let server = hosts.cluster.serve("disk");
    let found = server.connect().unwrap().read(32 << 20, 1 << 20).unwrap();
    assert!(found.iter().all(|byte| *byte == 7), "what both hosts had is there");
    server.stop();
}

#[test]
fn after_a_rolling_restart_all_writes_have_all_copies() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "256MiB", ..Default::default() });
    cluster.create_volume("disk", "64MiB");
    cluster.create_volume("idle", "64MiB");
    let (server, idle) = (cluster.serve("disk"), cluster.serve("idle"));
    let (mut history, mut random) = (History::new(PAGES), Random::seeded(31));
    let mut client = server.connect().unwrap();
    cluster.ctl(&["cluster", "maintenance", "on"]).success();
    for host in 0..3 {
        history.flushed_writes(&mut client, &mut random, 200).unwrap();
        cluster.stop(host);
        history.flushed_writes(&mut client, &mut random, 200).unwrap();
        cluster.restart(host);
        cluster.wait_until_healthy(BOUND);
        assert_eq!(cluster.exposed_blocks(), Vec::<String>::new());
    }
    drop(client);
    server.stop();
    idle.stop();
}

#[test]
fn a_removed_peer_gets_no_blocks_and_says_what_it_is() {
    let mut cluster =
        Cluster::start(&ClusterOptions { daemons: 4, size: "256MiB", ..Default::default() });
    cluster.create_volume("disk", "64MiB");
    // It is open, and nobody has written it.
    let server = cluster.serve("disk");
    let removed = (cluster.leader() + 1) % 4;
    let address = cluster.address(removed);
    cluster.ctl_within(BOUND, &["peer", "remove", &address]).success();
    let peers = cluster.peers();
    assert!(peers.iter().all(|peer| peer["address"] != *address), "{peers:?}");
    let (mut history, mut random) = (History::new(PAGES), Random::seeded(32));
    history.flushed_writes(&mut server.connect().unwrap(), &mut random, 200).unwrap();
    server.stop();

    let port = free_port();
    cluster.stop(removed);
    let mut command = cluster.daemon_command(removed);
    command.args(["--http-address", &format!("127.0.0.1:{port}")]);
    let daemon = Process::start("torusd", &mut command, &cluster.folder().join("removed.log"));
    crate::failed_store::wait_for_answer(port, "/healthz", "has removed this daemon");
    assert!(daemon.log().contains("this daemon was removed"), "{}", daemon.log());
}
