//! Runs everyday acts in clusters that have grown in one direction, and fails if a count grows although the job does not.
//!
//! `make test` runs a small form. `make test-scale` runs all directions at three sizes, and prints the table.

use std::time::Duration;

use torus_tests::{Cluster, Cost, Meter, wait_until};

use crate::copies::Nas;

const BOUND: Duration = Duration::from_secs(300);
const BLOCKS_PER_MIB: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Direction {
    /// Of another volume.
    Blocks,
    /// Each with a schedule and a backup.
    Volumes,
    /// Of another volume.
    Snapshots,
    Peers,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Act {
    Info,
    ListSnapshots,
    Snapshot,
    Clone,
    Delete,
    Backup,
    Restore,
    OkToStop,
    Restart,
}

#[derive(Clone, Copy, Debug)]
enum Unit {
    Kilobytes,
    Entries,
    Syncs,
    CpuMs,
}

/// A cluster with a volume `db` of 1 MiB, which has a snapshot and a backup.
struct Site {
    cluster: Cluster,
    meter: Meter,
    _nas: Nas,
}

#[test]
#[ignore = "needs root"]
fn costs_follow_the_job() {
    use Act::{Backup, Clone, Delete, Info, ListSnapshots, OkToStop, Restart, Restore, Snapshot};
    if std::env::var_os("TORUS_TEST_SCALE").is_none() {
        // Other tests run beside this one, and a slow act has more routine work in it.
        let failures = grow(Direction::Blocks, &[320, 9600], &[OkToStop, Restart], |_| 2.5);
        return assert!(failures.is_empty(), "{failures:#?}");
    }
    let acts = [Info, ListSnapshots, Snapshot, Clone, Delete, Backup, Restore, OkToStop, Restart];
    let directions = [
        (Direction::Blocks, [320, 3200, 32_000]),
        (Direction::Volumes, [10, 100, 1000]),
        (Direction::Snapshots, [10, 100, 1000]),
        (Direction::Peers, [3, 6, 12]),
    ];
    // The last size is 100 times the first.
    let limit = |act: Act| if act.concerns_all_volumes() { 2.0 } else { 1.2 * 1.2 };
    let failures = directions.map(|(direction, sizes)| grow(direction, &sizes, &acts, limit));
    assert!(failures.iter().all(Vec::is_empty), "{failures:#?}");
}

/// Prints a table of the cheapest rounds. Returns the counts in it that are more than `limit` times the highest of the first size.
#[expect(clippy::print_stdout, reason = "the table is the result of `make test-scale`")]
#[expect(clippy::cast_precision_loss, reason = "the counts are small")]
fn grow(direction: Direction, sizes: &[usize], acts: &[Act], limit: fn(Act) -> f64) -> Vec<String> {
    let measure = |&size: &usize| {
        let mut site = Site::start(direction, size);
        acts.iter().map(|act| [0, 1, 2].map(|round| site.measure(*act, round))).collect()
    };
    let costs: Vec<Vec<[Cost; 3]>> = sizes.iter().map(measure).collect();
    println!("\n{direction:?} {sizes:?}");
    let mut failures = Vec::new();
    for (at, &act) in acts.iter().enumerate() {
        let mut row = format!("{:14}", format!("{act:?}"));
        for unit in [Unit::Kilobytes, Unit::Entries, Unit::Syncs, Unit::CpuMs] {
            let rounds = |costs: &[[Cost; 3]]| costs[at].map(|cost| unit.of(cost));
            let least = Vec::from_iter(costs.iter().filter_map(|it| rounds(it).into_iter().min()));
            let first = rounds(&costs[0]).into_iter().max().unwrap();
            let most = limit(act) * (first + unit.noise(act)) as f64;
            if !unit.may_grow(act, direction) && least.iter().any(|count| *count as f64 > most) {
                failures.push(format!("{act:?}: {least:?} {unit:?} with {sizes:?} {direction:?}"));
            }
            row += &format!("{:>30}", format!("{least:?} {unit:?}"));
        }
        println!("{row}");
    }
    failures
}

impl Unit {
    fn of(self, cost: Cost) -> u64 {
        match self {
            Self::Kilobytes => cost.bytes / 1000,
            Self::Entries => cost.entries,
            Self::Syncs => cost.syncs,
            Self::CpuMs => cost.cpu_ms,
        }
    }

    /// How much routine work can add.
    fn noise(self, act: Act) -> u64 {
        match self {
            Self::Kilobytes if act.aftermath().is_zero() => 10,
            Self::Kilobytes | Self::CpuMs => 100,
            Self::Entries => 4,
            Self::Syncs => 12,
        }
    }

    fn may_grow(self, act: Act, direction: Direction) -> bool {
        match (self, direction) {
            // It depends on the machine, so it is only shown.
            (Self::CpuMs, _) => true,
            (_, Direction::Blocks) => false,
            _ if act.concerns_all_volumes() => true,
            // Every daemon gets each entry, and syncs its own disk.
            (Self::Kilobytes | Self::Syncs, Direction::Peers) => true,
            _ => false,
        }
    }
}

impl Act {
    /// How long the cluster is watched afterwards: longer than the peers wait before they react to a change.
    fn aftermath(self) -> Duration {
        let is_question = matches!(self, Self::Info | Self::ListSnapshots | Self::OkToStop);
        Duration::from_millis(if is_question { 0 } else { 1500 })
    }

    fn concerns_all_volumes(self) -> bool {
        matches!(self, Self::OkToStop | Self::Restart)
    }
}

impl Site {
    fn start(direction: Direction, size: usize) -> Self {
        let (mut meter, nas) = (Meter::in_new_network(), Nas::new());
        let mebibytes = if direction == Direction::Blocks { size / BLOCKS_PER_MIB } else { 0 };
        let hosts = if direction == Direction::Peers { size.try_into().unwrap() } else { 3 };
        let space = match mebibytes {
            0 => "128MiB",
            1..=700 => "1GiB",
            _ => "3GiB",
        };
        let mut cluster = Cluster::of_small_blocks(hosts, space);
        // Its probes would be most of the bytes.
        cluster.pause_worker("network");
        cluster.fill("db", 1, "d");
        cluster.snapshot(&["db@base"]);
        cluster.ctl_line(&nas.add()).success();
        cluster.ctl_line("backup create db").success();
        match direction {
            Direction::Blocks => {
                cluster.create_volume("other", &format!("{mebibytes}MiB"));
                let server = cluster.serve("other");
                let (mut client, data) = (server.connect().unwrap(), vec![7; 1 << 20]);
                (0..mebibytes as u64).for_each(|at| client.write(at << 20, &data).unwrap());
                drop(client);
                server.stop();
            }
            Direction::Volumes => {
                for name in (0..size).map(|it| format!("other{it}")) {
                    cluster.create_volume(&name, "1GiB");
                    cluster.ctl_line(&format!("volume set {name} --backups daily:7")).success();
                }
                wait_until("each volume has a backup", BOUND, || {
                    cluster.ctl_within(BOUND, &["backup", "wait"]).success();
                    let count =
                        cluster.ctl_json(&["backup", "list"])["backups"].as_array().unwrap().len();
                    if count > size { Ok(()) } else { Err(count) }
                });
            }
            Direction::Snapshots => {
                cluster.fill("other", 1, "o");
                (0..size).for_each(|it| cluster.snapshot(&[&format!("other@s{it}")]));
            }
            Direction::Peers => {}
        }
        ["rebalance", "census"].into_iter().for_each(|worker| cluster.run_worker(worker));
        cluster.wait_until_healthy(BOUND);
        meter.calibrate(&mut cluster);
        Self { cluster, meter, _nas: nas }
    }

    fn measure(&mut self, act: Act, round: usize) -> Cost {
        let Self { cluster, meter, .. } = self;
        let line = match act {
            Act::Info => "volume info db".to_owned(),
            Act::ListSnapshots => "snapshot list db".to_owned(),
            Act::Snapshot => format!("snapshot create db@s{round}"),
            Act::Clone => format!("volume clone db@base clone{round}"),
            Act::Delete => format!("volume delete --now clone{round}"),
            Act::Backup => "backup create db".to_owned(),
            Act::Restore => format!("backup restore db --as back{round} --wait"),
            Act::OkToStop => format!("peer ok-to-stop {}", cluster.address(2)),
            Act::Restart => return self.restart(),
        };
        meter.measure(cluster, act.aftermath(), |cluster| _ = cluster.ctl_line(&line).success())
    }

    /// Kills a follower, and starts it again when the others have noticed.
    fn restart(&mut self) -> Cost {
        let Self { cluster, meter, .. } = self;
        let index = if cluster.leader() == 2 { 1 } else { 2 };
        let event = format!("({}) is lost", cluster.address(index));
        // The logs are read, as questions to the cluster would count.
        let events = |cluster: &mut Cluster| -> usize {
            let others = Vec::from_iter(cluster.running().filter(|other| *other != index));
            others.into_iter().map(|other| cluster.said(other).matches(&event).count()).sum()
        };
        let before = events(cluster);
        meter.measure(cluster, Act::Restart.aftermath(), |cluster| {
            cluster.kill9(index);
            wait_until("the peer is lost", BOUND, || {
                if events(cluster) > before { Ok(()) } else { Err(&event) }
            });
            cluster.restart(index);
            cluster.pause_worker("network");
            cluster.wait_until_healthy(BOUND);
        })
    }
}
