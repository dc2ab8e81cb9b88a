//! The life of a cluster: peers die, come, go, are replaced and restarted, while two clients write.
//!
//! `TORUS_TEST_ROUNDS` repeats it, with a new cluster each time.

use std::env;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, History, NbdServer, Random, wait_until};

use crate::healing::{wait_for_all_copies, wait_for_away};
use crate::load::Load;

/// For commands that move blocks while clients write.
const BOUND: Duration = Duration::from_secs(180);
/// Pages of each volume that are written repeatedly: 16 MiB.
const PAGES: u64 = 4096;
const VOLUMES: [&str; 2] = ["first", "second"];

/// Two clients that write to a volume each.
struct Clients(Vec<(NbdServer, Load)>);

impl Clients {
    fn start(cluster: &mut Cluster, random: &mut Random) -> Self {
        let mut start = |name| {
            cluster.create_volume(name, "64MiB");
            let server = cluster.serve(name);
            let client = server.connect().unwrap();
            let load = Load::mixed(client, History::new(PAGES), Random(random.draw()));
            (server, load)
        };
        Self(VOLUMES.map(&mut start).into())
    }

    /// Waits until both have written more.
    #[track_caller]
    fn wait(&self) {
        self.0.iter().for_each(|(_, load)| load.wait_for(200));
    }

    /// Ends both. They must have had no error, and find all their data.
    #[track_caller]
    fn finish(self) {
        for (server, load) in self.0 {
            let mut report = load.finish();
            report.result.expect("no error");
            println!("the longest request took {:.1?}", report.longest_pause);
            let prefix = report.history.check(&mut server.connect().unwrap()).unwrap();
            assert_eq!(prefix.last, prefix.issued);
            server.stop();
        }
    }
}

fn live_through(seed: u64) {
    let options = ClusterOptions { daemons: 5, size: "512MiB", ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    cluster.ctl(&["cluster", "set", "heal-after", "10s"]).success();
    let clients = Clients::start(&mut cluster, &mut Random::seeded(seed));
    clients.wait();

    let leader = cluster.leader();
    let dead = [(leader + 1) % 5, leader];
    for (count, &peer) in (1..).zip(&dead) {
        cluster.kill9(peer);
        wait_for_away(&cluster, count);
        wait_for_all_copies(&cluster, "3");
        clients.wait();
    }
    let [sixth, seventh] = [cluster.add_daemon(), cluster.add_daemon()];
    cluster.wait_for_peers(5);
    for peer in [sixth, seventh] {
        cluster.ctl_within(BOUND, &["peer", "add", &cluster.address(peer)]).success();
    }
    for peer in dead {
        cluster.ctl_within(BOUND, &["peer", "remove", "--force", &cluster.address(peer)]).success();
    }
    clients.wait();

    let [drained, replaced] = [(leader + 2) % 5, (leader + 3) % 5];
    cluster.ctl_within(BOUND, &["peer", "drain", &cluster.address(drained)]).success();
    assert_eq!(cluster.used(drained), 0);
    let eighth = cluster.add_daemon();
    cluster.wait_for_peers(6);
    let [old, new] = [replaced, eighth].map(|peer| cluster.address(peer));
    cluster.ctl_within(BOUND, &["peer", "replace", &old, &new]).success();
    cluster.stop(replaced);
    clients.wait();

    for peer in [(leader + 4) % 5, sixth, seventh, eighth, drained] {
        cluster.stop(peer);
        cluster.restart(peer);
        cluster.wait_for_peers(5);
        clients.wait();
    }
    clients.finish();
    // Peers may be compacting the closed volumes.
    wait_until("nothing is left over", BOUND, || {
        let blocks = cluster.wait_for_balance();
        let used = [(leader + 4) % 5, sixth, seventh, eighth].map(|peer| cluster.used(peer) >> 19);
        let is_exact = used.iter().sum::<u64>() == 3 * blocks as u64;
        if is_exact {
            Ok(())
        } else {
            Err(format!("{blocks} blocks; copies on the four peers: {used:?}"))
        }
    });
    assert_eq!(cluster.used(drained), 0);
    cluster.wait_until_healthy(BOUND);
}

#[test]
fn data_survives_every_change_of_the_peers() {
    let rounds = env::var("TORUS_TEST_ROUNDS").map_or(1, |text| text.parse().expect("a number"));
    for seed in 31..31 + rounds {
        live_through(seed);
    }
}
