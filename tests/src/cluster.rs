//! A cluster of `torusd` processes on loopback, in a temporary folder.

mod waits;

use std::ffi::OsString;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::clocks::Clocks;
use crate::folder::Folder;
use crate::ports;
use crate::process::{Outcome, Process, run};
use crate::server::NbdServer;
use crate::tools::{binary, tool};
use crate::wait::wait_until;

const COMMAND_BOUND: Duration = Duration::from_secs(30);
const START_BOUND: Duration = Duration::from_secs(20);
const STOP_BOUND: Duration = Duration::from_secs(20);
/// Time until the lock of a killed client is free, as its session must expire.
const LOCK_BOUND: Duration = Duration::from_secs(30);

/// Options of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub daemons: usize,
    /// Copies of each block.
    pub replication: usize,
    /// `--size` of each daemon.
    pub size: &'static str,
    /// Further arguments of `torusctl init`.
    pub init: &'static [&'static str],
    /// Runs the daemons under strace, so that their syncs can be counted.
    pub count_syncs: bool,
    /// The daemons serve NBD clients on this port: the first on 127.0.0.1, the next on 127.0.0.2.
    pub nbd_port: Option<u16>,
    /// Runs all programs with `--insecure`, for tests that use the protocols below TLS.
    pub is_insecure: bool,
    /// The clock of each process can be [set](Cluster::set_clock).
    pub has_clocks: bool,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            daemons: 3,
            replication: 3,
            size: "1GiB",
            init: &[],
            count_syncs: false,
            nbd_port: None,
            is_insecure: false,
            has_clocks: false,
        }
    }
}

/// Daemons, their clients, and a folder with all their files.
#[derive(Debug)]
pub struct Cluster {
    folder: Folder,
    daemons: Vec<Daemon>,
    /// Number of clients started so far, which numbers their logs.
    started: usize,
    size: &'static str,
    count_syncs: bool,
    nbd_port: Option<u16>,
    /// The number of the host on which clients are started.
    client_host: usize,
    is_insecure: bool,
    expects_panics: bool,
    /// Dropped after the daemons.
    pub(crate) clocks: Option<Clocks>,
}

#[derive(Debug)]
struct Daemon {
    /// The network namespace that it runs in.
    namespace: Option<String>,
    host: String,
    port: u16,
    process: Option<Process>,
}

impl Cluster {
    /// Starts an initialised cluster with all daemons in the ring.
    #[track_caller]
    pub fn start(options: &ClusterOptions) -> Self {
        let mut cluster = Self::bare(options.size);
        cluster.count_syncs = options.count_syncs;
        cluster.nbd_port = options.nbd_port;
        cluster.is_insecure = options.is_insecure;
        cluster.clocks = options.has_clocks.then(|| Clocks::new(cluster.folder()));
        for _ in 0..options.daemons {
            cluster.add_daemon();
        }
        cluster.form(options);
        cluster
    }

    /// A cluster with a daemon of `size` on each of so many hosts, and with the smallest blocks, so that many are cheap.
    pub fn of_small_blocks(hosts: u8, size: &'static str) -> Self {
        let mut cluster = Self::bare(size);
        (1..=hosts).for_each(|host| _ = cluster.add_daemon_on(host, &[]));
        cluster.form(&ClusterOptions { init: &["--block-size", "64KiB"], ..Default::default() });
        cluster
    }

    /// A cluster without daemons.
    #[track_caller]
    pub fn bare(size: &'static str) -> Self {
        let folder = Folder::create();
        Self {
            folder,
            daemons: Vec::new(),
            started: 0,
            size,
            count_syncs: false,
            nbd_port: None,
            client_host: 0,
            is_insecure: false,
            expects_panics: false,
            clocks: None,
        }
    }

    /// The same for tests that use the protocols below TLS.
    #[track_caller]
    pub fn bare_insecure(size: &'static str) -> Self {
        Self { is_insecure: true, ..Self::bare(size) }
    }

    /// Initialises the cluster and adds all daemons to the ring, as an operator does.
    #[track_caller]
    pub fn form(&self, options: &ClusterOptions) {
        let replication = options.replication.to_string();
        let mut init = vec!["init", "--replication", &replication];
        init.extend(options.init);
        self.ctl(&init).success();
        self.wait_for_peers(self.daemons.len());
        self.ctl(&["peer", "add", "--all-peers"]).success();
    }

    /// Starts another daemon, which joins the existing ones. Returns its index.
    #[track_caller]
    pub fn add_daemon(&mut self) -> usize {
        self.add_daemon_on(1, &[])
    }

    /// The same on the host `127.0.0.HOST`, with further arguments.
    #[track_caller]
    pub fn add_daemon_on(&mut self, host: u8, arguments: &[&str]) -> usize {
        self.add_daemon_in(None, format!("127.0.0.{host}"), arguments)
    }

    /// The same on any address of this machine, or of one of its network namespaces.
    #[track_caller]
    pub fn add_daemon_in(
        &mut self,
        namespace: Option<String>,
        host: String,
        arguments: &[&str],
    ) -> usize {
        let index = self.daemons.len();
        self.daemons.push(Daemon { namespace, host, port: ports::free(), process: None });
        self.restart_with(index, arguments);
        index
    }

    /// Starts daemon `index` again with the same arguments.
    #[track_caller]
    pub fn restart(&mut self, index: usize) {
        self.restart_with(index, &[]);
    }

    /// Sets `--size` for daemons that start from now on.
    pub fn set_size(&mut self, size: &'static str) {
        self.size = size;
    }

    /// Gives a stopped daemon another port; returns its former address.
    pub fn change_address(&mut self, index: usize) -> String {
        let former = self.address(index);
        self.daemons[index].port = ports::free();
        former
    }

    /// As [`restart`](Self::restart), with further arguments.
    pub fn restart_with(&mut self, index: usize, arguments: &[&str]) {
        self.restart_with_variables(index, arguments, &[]);
    }

    /// The same with environment variables.
    pub fn restart_with_variables(
        &mut self,
        index: usize,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) {
        let mut command = self.daemon_command(index);
        command.args(arguments).envs(variables.iter().copied());
        if index > 0 {
            let running = self.running().find(|&other| other != index);
            command.args(["--join", &self.address(running.unwrap_or(0))]);
            if !self.is_insecure && !self.data_dir(index).exists() {
                command.args(["--token", &self.token()]);
            }
        }
        let process = Process::start(&name(index), &mut command, &self.log(&name(index)));
        let address = self.address(index);
        let process = self.daemons[index].process.insert(process);
        if self.expects_panics {
            process.expect_panics();
        }
        wait_until(&format!("{} answers", name(index)), START_BOUND, || {
            if let Some(status) = process.ended() {
                panic!("{} ended: {status}\n{}", name(index), process.log());
            }
            TcpStream::connect(&address)
        });
    }

    /// Panics of the daemons do not fail the test.
    pub fn expect_panics(&mut self) {
        self.expects_panics = true;
        let processes = self.daemons.iter_mut().filter_map(|daemon| daemon.process.as_mut());
        processes.for_each(Process::expect_panics);
    }

    /// A token for another daemon.
    #[track_caller]
    pub fn token(&self) -> String {
        let first = fs::read_to_string(self.data_dir(0).join("join-token"));
        let token = first.unwrap_or_else(|_| self.ctl(&["token", "create"]).success().stdout);
        token.trim_end().to_owned()
    }

    /// The command of daemon `index`, without `--join`.
    pub fn daemon_command(&self, index: usize) -> Command {
        let mut command = self.torusd(index);
        command.arg("--data-dir").arg(self.data_dir(index));
        command.args(["--size", self.size, "--peer-address", &self.address(index)]);
        if let Some(port) = self.nbd_port {
            command.args(["--nbd-address", &format!("127.0.0.{}:{port}", index + 1)]);
        }
        // `--insecure` is only for loopback addresses.
        let is_remote = self.daemons[index].namespace.is_some();
        command.args(
            self.security().map(|option| if is_remote { "--insecure-network" } else { option }),
        );
        command.envs(self.clock(&name(index)));
        command
    }

    /// The environment of a process that has a clock of its own.
    fn clock(&self, name: &str) -> impl Iterator<Item = (&'static str, OsString)> {
        self.clocks.iter().flat_map(|clocks| clocks.environment(name))
    }

    fn torusd(&self, index: usize) -> Command {
        if let Some(namespace) = &self.daemons[index].namespace {
            let mut command = Command::new(tool("ip"));
            command.args(["netns", "exec", namespace]).arg(binary("torusd"));
            return command;
        }
        if !self.count_syncs {
            return Command::new(binary("torusd"));
        }
        // With -D the daemon is our child process instead of strace; -y prints the file name of
        // each call.
        let mut command = Command::new(tool("strace"));
        command.args(["-D", "-f", "-y", "-e", "trace=fdatasync", "-o"]);
        command.arg(self.trace(index)).arg(binary("torusd"));
        command
    }

    fn trace(&self, index: usize) -> PathBuf {
        self.folder.path().join(format!("{}.trace", name(index)))
    }

    /// How often daemon `index` has synced a file of its store whose name ends like this. Needs `count_syncs`.
    #[track_caller]
    pub fn syncs(&self, index: usize, name: &str) -> usize {
        let trace = fs::read_to_string(self.trace(index)).expect("a trace");
        let sync = |line: &&str| line.contains("fdatasync(") && line.contains(&format!("{name}>"));
        trace.lines().filter(sync).count()
    }

    /// `HOST:PORT` of daemon `index`.
    pub fn address(&self, index: usize) -> String {
        format!("{}:{}", self.daemons[index].host, self.daemons[index].port)
    }

    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.folder.path().join(name(index))
    }

    /// The folder of the cluster. Tests may put their own files there.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Leaves the folder in place after the test, for analysis.
    pub fn keep_folder(&mut self) {
        self.folder.keep();
    }

    /// Describes a daemon that has ended by itself, if there is one.
    pub fn crashed(&mut self) -> Option<String> {
        self.daemons.iter_mut().enumerate().find_map(|(index, daemon)| {
            Some(format!("{} ended by itself: {}", name(index), daemon.process.as_mut()?.ended()?))
        })
    }

    /// Process ID of the running daemon `index`.
    #[track_caller]
    pub fn pid(&mut self, index: usize) -> u32 {
        self.daemon(index).id()
    }

    pub fn kill9(&mut self, index: usize) {
        self.daemon(index).kill9();
        self.daemons[index].process = None;
    }

    /// The daemons that were started and not stopped.
    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.daemons.len()).filter(|&index| self.daemons[index].process.is_some())
    }

    /// Kills all daemons with `kill -9`, as simultaneously as possible.
    pub fn kill9_all(&mut self) {
        thread::scope(|scope| {
            for process in self.daemons.iter_mut().filter_map(|daemon| daemon.process.as_mut()) {
                scope.spawn(|| process.kill9());
            }
        });
        for daemon in &mut self.daemons {
            daemon.process = None;
        }
    }

    /// Starts all daemons that are not running.
    #[track_caller]
    pub fn restart_all(&mut self) {
        for index in 0..self.daemons.len() {
            if self.daemons[index].process.is_none() {
                self.restart(index);
            }
        }
    }

    /// Sends SIGTERM and waits for the daemon to end.
    #[track_caller]
    pub fn stop(&mut self, index: usize) {
        let process = self.daemon(index);
        let code = process.stop(STOP_BOUND);
        assert_eq!(code, 0, "{} did not shut down cleanly:\n{}", name(index), process.log());
        self.daemons[index].process = None;
    }

    /// Waits until daemon `index` ends by itself. Returns its exit code and its log.
    #[track_caller]
    pub fn ended(&mut self, index: usize, bound: Duration) -> (i32, String) {
        let process = self.daemon(index);
        let ended = (process.wait(bound), process.log());
        self.daemons[index].process = None;
        ended
    }

    /// The log of a running daemon, since its last start.
    pub fn said(&mut self, index: usize) -> String {
        self.daemon(index).log()
    }

    pub fn pause(&mut self, index: usize) {
        self.daemon(index).pause();
    }

    pub fn resume(&mut self, index: usize) {
        self.daemon(index).resume();
    }

    /// Runs `torusctl` with the addresses of all daemons.
    #[track_caller]
    pub fn ctl(&self, arguments: &[&str]) -> Outcome {
        self.ctl_within(COMMAND_BOUND, arguments)
    }

    /// Like [`ctl`](Self::ctl), for commands that take longer, as they wait until blocks have moved.
    #[track_caller]
    pub fn ctl_within(&self, bound: Duration, arguments: &[&str]) -> Outcome {
        let members = self.members();
        let all = ["-C", &members].into_iter().chain(self.security());
        let all = all.chain(arguments.iter().copied()).map(OsString::from);
        let program = binary("torusctl");
        if self.clocks.is_none() {
            return run(&program, all, bound);
        }
        let clock = self.clock("client").map(|(key, value)| {
            let mut variable = OsString::from(format!("{key}="));
            variable.push(value);
            variable
        });
        run(&tool("env"), clock.chain([program.into()]).chain(all), bound)
    }

    /// Runs `torusctl --json`, which must succeed.
    #[track_caller]
    pub fn ctl_json(&self, arguments: &[&str]) -> Value {
        let json = ["--json"].into_iter().chain(arguments.iter().copied()).collect::<Vec<_>>();
        let outcome = self.ctl(&json).success();
        serde_json::from_str(&outcome.stdout)
            .unwrap_or_else(|err| panic!("torusctl {json:?} printed no JSON: {err}\n{outcome}"))
    }

    /// Starts `torusctl` without waiting for its end.
    #[track_caller]
    pub fn ctl_begin(&mut self, arguments: &[&str]) -> Process {
        self.begin("torusctl", arguments)
    }

    /// Creates a volume; `size` is written like `256MiB`.
    #[track_caller]
    pub fn create_volume(&self, name: &str, size: &str) {
        self.ctl(&["volume", "create", name, size]).success();
    }

    /// Serves a volume. Waits until the lock of a killed client is free.
    #[track_caller]
    pub fn serve(&mut self, volume: &str) -> NbdServer {
        self.serve_all(&[volume])
    }

    /// Serves volumes and snapshots in one process. The server is named after the first one.
    #[track_caller]
    pub fn serve_all(&mut self, volumes: &[&str]) -> NbdServer {
        let what = format!("{volumes:?} are not in use");
        let served = wait_until(&what, LOCK_BOUND, || match self.try_serve_all(volumes) {
            Err(outcome) if outcome.stderr.contains("in use by") => Err(outcome),
            served => Ok(served),
        });
        served.unwrap_or_else(|outcome| panic!("torusblk does not serve {volumes:?}: {outcome}"))
    }

    /// Serves a volume, or returns the outcome of `torusblk` if it ends.
    #[track_caller]
    pub fn try_serve(&mut self, volume: &str) -> Result<NbdServer, Outcome> {
        self.try_serve_all(&[volume])
    }

    /// Like [`serve_all`](Self::serve_all), but returns the outcome of `torusblk` if it ends.
    #[track_caller]
    pub fn try_serve_all(&mut self, volumes: &[&str]) -> Result<NbdServer, Outcome> {
        let port = ports::free();
        let listen = format!("127.0.0.1:{port}");
        let arguments =
            ["nbdserve", "--listen", &listen].into_iter().chain(volumes.iter().copied());
        let process = self.torusblk(&arguments.collect::<Vec<_>>());
        let volume = volumes.first().copied().expect("a volume to serve").to_owned();
        NbdServer { process, port, volume }.ready()
    }

    /// Clients that are started from now on do not have the memory of former ones.
    pub fn use_other_host(&mut self) {
        self.client_host += 1;
    }

    /// Starts `torusblk` with the addresses of all daemons.
    #[track_caller]
    pub fn torusblk(&mut self, arguments: &[&str]) -> Process {
        self.begin("torusblk", arguments)
    }

    #[track_caller]
    fn begin(&mut self, program: &str, arguments: &[&str]) -> Process {
        self.started += 1;
        let name = format!("{program}-{}", self.started);
        let mut command = Command::new(binary(program));
        command.args(["-C", &self.members()]).args(self.security()).args(arguments);
        command.envs(self.clock("client"));
        // Real hosts have helper threads, whatever processors this machine has. Every fourth client has none.
        let helpers = if self.started.is_multiple_of(4) { "0" } else { "2" };
        command.env("TORUS_HELPERS", std::env::var("TORUS_HELPERS").as_deref().unwrap_or(helpers));
        let journal = format!("journal-{}", self.client_host);
        command.env("TORUS_JOURNAL", self.folder.path().join(journal));
        Process::start(&name, &mut command, &self.log(&name))
    }

    fn security(&self) -> Option<&'static str> {
        self.is_insecure.then_some("--insecure")
    }

    /// The value of `-C`: the addresses of all daemons, including stopped ones.
    pub fn members(&self) -> String {
        let all: Vec<_> = (0..self.daemons.len()).map(|index| self.address(index)).collect();
        all.join(",")
    }

    /// The peers as the cluster lists them.
    #[track_caller]
    pub fn peers(&self) -> Vec<Value> {
        rows(self.ctl_json(&["peer", "list"]), "peers")
    }

    /// Bytes that blocks use in the store of daemon `index`.
    #[track_caller]
    pub fn used(&self, index: usize) -> u64 {
        let peers = self.peers();
        let peer = peers.iter().find(|peer| self.index_of(&peer["address"]) == Some(index));
        let used = peer.and_then(|peer| peer["used"].as_u64());
        used.unwrap_or_else(|| panic!("no use of {} in {peers:?}", name(index)))
    }

    /// Copies that the daemons have sent to other peers since they started, for repair or
    /// rebalancing.
    #[track_caller]
    pub fn blocks_moved(&self) -> u64 {
        self.peers().iter().filter_map(|peer| peer["blocks_moved"].as_u64()).sum()
    }

    /// The daemon that leads the Raft group.
    #[track_caller]
    pub fn leader(&self) -> usize {
        wait_until("the group has a leader", START_BOUND, || {
            let members = rows(self.ctl_json(&["member", "list"]), "members");
            let leader = members.iter().find(|member| member["role"] == "leader");
            let index = leader.and_then(|member| self.index_of(&member["address"]));
            index.ok_or_else(|| format!("{members:?}"))
        })
    }

    /// The daemon that listens on `address`.
    fn index_of(&self, address: &Value) -> Option<usize> {
        (0..self.daemons.len()).find(|&index| *address == self.address(index).as_str())
    }

    #[track_caller]
    fn daemon(&mut self, index: usize) -> &mut Process {
        let process = self.daemons[index].process.as_mut();
        process.unwrap_or_else(|| panic!("{} does not run", name(index)))
    }

    fn log(&self, name: &str) -> PathBuf {
        self.folder.path().join(format!("{name}.log"))
    }
}

pub(crate) fn name(index: usize) -> String {
    format!("torusd-{}", index + 1)
}

/// The rows of a list that `torusctl --json` printed.
#[track_caller]
pub(crate) fn rows(mut list: Value, key: &str) -> Vec<Value> {
    match list[key].take() {
        Value::Array(rows) => rows,
        _ => panic!("no array {key:?} in {list}"),
    }
}
