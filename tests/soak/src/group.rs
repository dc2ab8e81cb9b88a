//! The five daemons of a run and the faults that can be injected into them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tokio::runtime::Handle;
use torus_metadata::{AdminClient, GroupStatus, NodeId};
use torus_tests::{Cluster, Process, Stopwatch, tool};

use super::network::Network;

pub(super) const DAEMONS: usize = 5;
const FORM_BOUND: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const COMMAND_BOUND: Duration = Duration::from_secs(40);

#[derive(Debug)]
pub(super) struct Group {
    handle: Handle,
    addresses: Vec<String>,
    /// strace processes that delay the syncs of a daemon.
    tracers: Vec<(Process, PathBuf)>,
    cluster: Cluster,
    /// Paused daemons.
    paused: BTreeSet<usize>,
    // Dropped after the processes that use it.
    pub(super) network: Option<Network>,
}

impl Group {
    /// Starts five daemons and waits until all are voters.
    #[track_caller]
    pub(super) fn form(handle: Handle, network: Option<Network>) -> Self {
        // The clients of the soak test are in this process, which has no credentials.
        let mut cluster = Cluster::bare_insecure("256MiB");
        for host in 0..DAEMONS {
            match &network {
                Some(network) => {
                    cluster.add_daemon_in(Some(network.space(host)), network.address(host), &[])
                }
                None => cluster.add_daemon(),
            };
        }
        cluster.ctl(&["init", "--no-ring"]).success();
        let addresses = (0..DAEMONS).map(|host| cluster.address(host)).collect();
        let group = Self {
            handle,
            addresses,
            tracers: Vec::new(),
            cluster,
            paused: BTreeSet::new(),
            network,
        };
        group.wait_for_voters(DAEMONS).expect("a group that forms");
        group
    }

    pub(super) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    pub(super) fn folder(&self) -> &Path {
        self.cluster.folder()
    }

    /// Keeps the folder after the run, for analysis.
    pub(super) fn keep(&mut self) -> PathBuf {
        self.cluster.keep_folder();
        self.cluster.folder().to_owned()
    }

    /// Daemons that are running and not paused.
    pub(super) fn alive(&self) -> Vec<usize> {
        self.cluster.running().filter(|host| !self.paused.contains(host)).collect()
    }

    fn is_running(&self, host: usize) -> bool {
        self.cluster.running().any(|running| running == host)
    }

    pub(super) fn crashed(&mut self) -> Option<String> {
        self.cluster.crashed()
    }

    /// Starts a daemon with the data that it has. Any of the others can be its way into the group.
    #[track_caller]
    fn start(&mut self, host: usize) {
        self.cluster.restart_with(host, &["--join", &self.addresses.join(",")]);
    }

    pub(super) fn kill9(&mut self, host: usize) {
        self.resume(host);
        if self.is_running(host) {
            self.cluster.kill9(host);
        }
    }

    pub(super) fn pause(&mut self, host: usize) {
        if self.is_running(host) {
            self.cluster.pause(host);
            self.paused.insert(host);
        }
    }

    pub(super) fn resume(&mut self, host: usize) {
        if self.paused.remove(&host) {
            self.cluster.resume(host);
        }
    }

    /// Delays every sync of a daemon by `delay`.
    #[track_caller]
    pub(super) fn slow_disk(&mut self, host: usize, delay: Duration) {
        if !self.is_running(host) {
            return;
        }
        let count = self.tracers.len();
        let trace = self.cluster.folder().join(format!("syncs-{}-{count}.trace", host + 1));
        let mut command = Command::new(tool("strace"));
        let inject = format!("inject=fsync,fdatasync:delay_enter={}", delay.as_micros());
        command.args(["-f", "-q", "-e", "trace=fsync,fdatasync", "-e", &inject, "-o"]).arg(&trace);
        command.args(["-p", &self.cluster.pid(host).to_string()]);
        let log = self.cluster.folder().join("strace.log");
        self.tracers.push((Process::start("strace", &mut command, &log), trace));
    }

    /// Stops delaying syncs. Returns how many were delayed.
    pub(super) fn fast_disks(&mut self) -> u64 {
        let mut delayed = 0;
        for (mut tracer, trace) in self.tracers.drain(..) {
            tracer.interrupt();
            tracer.wait(COMMAND_BOUND);
            let text = fs::read_to_string(&trace).unwrap_or_default();
            delayed += text.matches("(DELAYED)").count() as u64;
            // The file is large and not needed any more.
            drop(fs::remove_file(trace));
        }
        delayed
    }

    /// Removes all faults and starts all stopped daemons. Returns the numbers of dropped packets
    /// and delayed syncs.
    #[track_caller]
    pub(super) fn heal(&mut self) -> (u64, u64) {
        let dropped = self.network.as_ref().map_or(0, |net| net.heal().expect("a healed network"));
        for host in 0..DAEMONS {
            self.resume(host);
        }
        let delayed = self.fast_disks();
        for host in 0..DAEMONS {
            if !self.is_running(host) {
                self.start(host);
            }
        }
        (dropped, delayed)
    }

    /// Removes a member from the group and starts it again as a new one with an empty folder.
    pub(super) fn replace(&mut self, host: usize) -> Result<(), String> {
        let status = self.status().ok_or("no member reports the group's status")?;
        let known = status.members.iter().find(|member| member.address == self.addresses[host]);
        let node = known.ok_or("it is not a member")?.node;
        self.remove(node)?;
        self.kill9(host);
        fs::remove_dir_all(self.cluster.data_dir(host)).map_err(|err| err.to_string())?;
        self.start(host);
        Ok(())
    }

    fn remove(&self, node: NodeId) -> Result<(), String> {
        let admin = AdminClient::new(self.addresses.clone());
        self.handle.block_on(admin.remove_member(node)).map_err(|err| err.to_string())
    }

    pub(super) fn transfer_leader(&self) -> Result<(), String> {
        let admin = AdminClient::new(self.addresses.clone());
        self.handle.block_on(admin.transfer_leader(None)).map(drop).map_err(|err| err.to_string())
    }

    /// The group's status according to the member with the highest term.
    pub(super) fn status(&self) -> Option<GroupStatus> {
        let alive = self.alive();
        let asked = alive.iter().map(|host| {
            let admin = AdminClient::new([self.addresses[*host].clone()]);
            async move { admin.status().await.ok() }
        });
        let all = self.handle.block_on(futures::future::join_all(asked));
        all.into_iter().flatten().max_by_key(|status| (status.term, status.leader().is_some()))
    }

    /// The daemon that is the leader.
    pub(super) fn leader(&self) -> Option<usize> {
        let status = self.status()?;
        let leader = status.leader()?;
        self.addresses.iter().position(|address| *address == leader.address)
    }

    /// Waits until `count` members are voters and no membership change is in progress.
    pub(super) fn wait_for_voters(&self, count: usize) -> Result<(), String> {
        let watch = Stopwatch::start();
        loop {
            let status = self.status();
            let settled = status.as_ref().is_some_and(|status| {
                let voters = status.members.iter().filter(|m| m.votes).count();
                voters == count && status.leader().is_some() && !status.joint
            });
            if settled {
                return Ok(());
            }
            if watch.elapsed() > FORM_BOUND {
                return Err(format!("not {count} voters after {FORM_BOUND:?}: {status:?}"));
            }
            self.handle.block_on(async { tokio::time::sleep(POLL_INTERVAL).await });
        }
    }

    /// Whether a daemon has a snapshot of the metadata.
    pub(super) fn has_snapshot(&self, host: usize) -> bool {
        let mut folders = vec![self.cluster.data_dir(host).join("metadata")];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                if entry.path().extension().is_some_and(|extension| extension == "snapshot") {
                    return true;
                }
                // For a file, `read_dir` fails and adds nothing.
                folders.push(entry.path());
            }
        }
        false
    }
}
