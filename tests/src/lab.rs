//! Real daemons on hosts whose links and disks can be made sick. It needs root.

mod wire;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use serde_json::Value;

pub(crate) use self::wire::enter_new_network;
pub use self::wire::{Fault, Wire, ip};
use crate::{Folder, NbdClient, Outcome, Process, binary, inject_into, run, wait_until};

const BOUND: Duration = Duration::from_secs(120);
const NBD_PORT: u16 = 10809;

#[derive(Debug)]
pub struct Lab {
    /// By their hosts, from 1 on.
    pub daemons: BTreeMap<u8, Process>,
    pub wire: Wire,
    /// The last host, which has no daemon.
    pub client: u8,
    folder: Folder,
}

impl Lab {
    /// A healthy cluster with three copies, and a volume `db` of 64 MiB.
    #[track_caller]
    pub fn start(hosts: u8) -> Self {
        let lab = Self::bare(hosts);
        lab.ctl_on(1, "init --unattended --replication 3").success();
        lab.ctl("volume create db 64MiB").success();
        lab.ctl("wait --healthy").success();
        lab
    }

    /// Daemons that wait for `init`.
    #[track_caller]
    pub fn bare(hosts: u8) -> Self {
        let (client, folder) = (hosts + 1, Folder::create());
        let mut lab = Self { daemons: BTreeMap::new(), wire: Wire::create(client), client, folder };
        for host in 1..=hosts {
            let mut line = format!(
                "--data-dir {host} --size 256MiB --class ssd --machine m{host} --peer-address {}",
                address(host)
            );
            line.extend(
                (host > 1).then(|| format!(" --join {} --token-file 1/join-token", address(1))),
            );
            let daemon = lab.spawn(host, "torusd", &line);
            wait_until("the daemon has started", BOUND, || {
                let (log, token) = (daemon.log(), lab.folder.path().join("1/join-token"));
                if log.contains("torusd started") && token.exists() { Ok(()) } else { Err(log) }
            });
            lab.daemons.insert(host, daemon);
        }
        lab
    }

    /// Runs `torusctl` on the client's host.
    #[track_caller]
    pub fn ctl(&self, line: &str) -> Outcome {
        self.ctl_on(self.client, line)
    }

    #[track_caller]
    pub fn ctl_on(&self, host: u8, line: &str) -> Outcome {
        let line = format!("-C {} {line}", self.addresses());
        self.wire.on(host, || run(&binary("torusctl"), line.split(' '), BOUND))
    }

    #[track_caller]
    pub fn let_lead(&self, host: u8) {
        self.ctl(&format!("member transfer-leader {}", address(host))).success();
    }

    /// What a command prints with `--json`, or null.
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ctl(&format!("--json {line}")).stdout).unwrap_or_default()
    }

    /// Serves `db` on a host, with the smallest cache.
    #[track_caller]
    pub fn serve(&self, host: u8) -> (Process, NbdClient) {
        let line = format!(
            "-C {} nbdserve db --listen 127.0.0.1:{NBD_PORT} --cache 1MiB",
            self.addresses()
        );
        let server = self.spawn(host, "torusblk", &line);
        let connect = || NbdClient::connect(NBD_PORT, "db").map_err(|_| server.log());
        let disk = self.wire.on(host, || wait_until("the volume is served", BOUND, connect));
        (server, disk)
    }

    /// Delays a system call on the blocks of a host, until the result is dropped.
    #[track_caller]
    pub fn slow_down(&self, host: u8, call: &str, delay: Duration) -> Process {
        let what = format!("{call}:delay_enter={}", delay.as_micros());
        inject_into(self.daemons[&host].id(), self.folder.path(), Some(&self.blocks(host)), &what)
    }

    /// Makes the next reads reach the disks.
    pub fn drop_caches(&self) {
        for host in self.daemons.keys() {
            let file = File::open(self.blocks(*host)).expect("a store");
            posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).expect("a file");
        }
    }

    fn blocks(&self, host: u8) -> PathBuf {
        self.folder.path().join(format!("{host}/block/data-current.blk"))
    }

    fn addresses(&self) -> String {
        Vec::from_iter((1..self.client).map(address)).join(",")
    }

    fn spawn(&self, host: u8, program: &str, line: &str) -> Process {
        let (folder, mut command) = (self.folder.path(), Command::new(binary(program)));
        command
            .args(line.split(' '))
            .current_dir(folder)
            .env("TORUS_JOURNAL", folder.join("journal"));
        let log = folder.join(format!("{program}-{host}.log"));
        self.wire.on(host, || Process::start(program, &mut command, &log))
    }
}

pub fn address(host: u8) -> String {
    format!("{}:40000", ip(host))
}
