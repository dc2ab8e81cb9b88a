//! Counts what an act costs a whole cluster. It needs root.

use std::fs;
use std::thread;
use std::time::Duration;

use crate::lab::enter_new_network;
use crate::{Cluster, Stopwatch, run, tool};

/// The unit of the times in `/proc/PID/stat` (`USER_HZ` in proc(5)).
const TICK_MS: u64 = 10;
/// The numbers of two of its fields, in proc_pid_stat(5).
const UTIME: usize = 14;
const CUTIME: usize = 16;
const IDLE_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// On the wire, with the headers of the packets.
    pub bytes: u64,
    /// Of the Raft log.
    pub entries: u64,
    /// Of the stores.
    pub syncs: u64,
    /// Of the daemons and of `torusctl`.
    pub cpu_ms: u64,
}

/// A network of its own for this thread and the programs that it starts, so that all its bytes are theirs.
#[derive(Debug)]
pub struct Meter {
    /// What the cluster costs in [`IDLE_TIME`] without an act.
    idle: Cost,
}

impl Cost {
    fn combine(self, other: Self, both: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            bytes: both(self.bytes, other.bytes),
            entries: both(self.entries, other.entries),
            syncs: both(self.syncs, other.syncs),
            cpu_ms: both(self.cpu_ms, other.cpu_ms),
        }
    }
}

impl Meter {
    /// Call it before the cluster is started.
    pub fn in_new_network() -> Self {
        enter_new_network();
        Self { idle: Cost::default() }
    }

    /// Finds out what the cluster costs without an act. [`measure`](Self::measure) subtracts that.
    pub fn calibrate(&mut self, cluster: &mut Cluster) {
        let [one, other] = [(); 2].map(|()| count(cluster, |_| watch(IDLE_TIME)).0);
        self.idle = one.combine(other, u64::min);
    }

    /// The cost of an act, and of what the cluster does in the `aftermath`.
    pub fn measure(
        &self,
        cluster: &mut Cluster,
        aftermath: Duration,
        act: impl FnOnce(&mut Cluster),
    ) -> Cost {
        let (cost, took) = count(cluster, |cluster| {
            act(cluster);
            watch(aftermath);
        });
        // Routine work comes in bursts, and a short act may have none in it.
        if aftermath.is_zero() {
            return cost;
        }
        let share = |idle: u64| u128::from(idle) * took.as_millis() / IDLE_TIME.as_millis();
        cost.combine(self.idle, |all, idle| {
            all.saturating_sub(share(idle).try_into().expect("a small number"))
        })
    }
}

#[expect(clippy::disallowed_methods, reason = "what happens in this time is what is measured")]
fn watch(time: Duration) {
    thread::sleep(time);
}

fn count(cluster: &mut Cluster, act: impl FnOnce(&mut Cluster)) -> (Cost, Duration) {
    // Reading these two takes bytes and CPU time, so it comes first and last.
    let (entries_before, syncs_before) = (entries(cluster), syncs(cluster));
    let (cpu_before, bytes_before, stopwatch) = (cpu_ms(cluster), bytes(), Stopwatch::start());
    act(cluster);
    let (took, bytes, cpu_ms) =
        (stopwatch.elapsed(), bytes() - bytes_before, cpu_ms(cluster) - cpu_before);
    // A daemon that was restarted has begun at 0.
    let since = |(pid, now): (u32, u64)| {
        now - syncs_before.iter().find(|(former, _)| *former == pid).map_or(0, |(_, then)| *then)
    };
    let syncs = syncs(cluster).into_iter().map(since).sum();
    (Cost { bytes, entries: entries(cluster) - entries_before, syncs, cpu_ms }, took)
}

fn bytes() -> u64 {
    let devices = fs::read_to_string("/proc/thread-self/net/dev").expect("procfs");
    let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    counters.and_then(|it| it.split_whitespace().next()?.parse().ok()).expect("a loopback device")
}

fn entries(cluster: &Cluster) -> u64 {
    cluster.ctl_json(&["member", "status"])["applied"].as_u64().expect("an index")
}

/// The process ID and the syncs of each daemon.
fn syncs(cluster: &mut Cluster) -> Vec<(u32, u64)> {
    let running = Vec::from_iter(cluster.running());
    let of_daemon = |index| {
        let log = cluster.said(index);
        let url = log.rsplit_once("url=").and_then(|(_, rest)| rest.split_whitespace().next());
        let url = format!("{}metrics", url.expect("the log names the page"));
        let arguments = ["--silent", "--noproxy", "*", &url];
        let metrics = run(&tool("curl"), arguments, Duration::from_secs(60)).success().stdout;
        let name = "torus_storage_sync_duration_seconds_count ";
        let count = metrics.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
        (cluster.pid(index), count.expect("the metric of syncs"))
    };
    running.into_iter().map(of_daemon).collect()
}

/// The CPU time of the running daemons, and of all programs that this process has waited for.
fn cpu_ms(cluster: &mut Cluster) -> u64 {
    let running = Vec::from_iter(cluster.running()).into_iter();
    running.map(|index| cluster.cpu_ms(index)).sum::<u64>() + time_ms("self", CUTIME)
}

/// A time in user space, and the one in the kernel that follows it.
fn time_ms(process: &str, field: usize) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).expect("procfs");
    let (_, from_third) = stat.rsplit_once(") ").expect("the name of a program");
    let times = from_third.split(' ').skip(field - 3).take(2);
    times.map(|ticks| ticks.parse::<u64>().expect("a time") * TICK_MS).sum()
}

/// The memory of a process that no file backs.
pub fn memory_mib(pid: u32) -> usize {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("procfs");
    let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
    memory.and_then(|kib| kib.trim().parse::<usize>().ok()).expect("a size") / 1024
}

impl Cluster {
    /// The CPU time of a daemon since its start.
    pub fn cpu_ms(&mut self, index: usize) -> u64 {
        time_ms(&self.pid(index).to_string(), UTIME)
    }
}
