//! Problems that a cluster with loopback addresses cannot have. The hosts have names, in a network namespace.

use std::process::Command;

use torus_tests::{Folder, Process, binary, run, tool};

use super::*;
use crate::joining::wait_for_log;

const NAMES: &str = "127.0.0.1 node1\n127.0.0.2 node2\n";

/// The daemons and the operator each have a file that takes the place of `/etc/hosts`.
struct Network {
    namespace: Process,
    folder: Folder,
}

impl Network {
    fn create() -> Self {
        let folder = Folder::create();
        let mut unshare = Command::new(tool("unshare"));
        unshare.args(["--net", "sh", "-c", "ip link set lo up && echo ready && exec sleep 600"]);
        let namespace = Process::start("unshare", &mut unshare, &folder.path().join("net.log"));
        wait_for_log(&namespace, "ready");
        let network = Self { namespace, folder };
        network.set_names("torusd", NAMES);
        network.set_names("torusctl", NAMES);
        network
    }

    fn set_names(&self, program: &str, names: &str) {
        fs::write(self.folder.path().join(format!("{program}.hosts")), names).unwrap();
    }

    /// The arguments with which `nsenter` runs a program in the network.
    fn enter(&self, program: &str, line: &str) -> [String; 8] {
        let script = format!(
            "cd '{}' && mount --bind {program}.hosts /etc/hosts && exec '{}' {line}",
            self.folder.path().display(),
            binary(program).display()
        );
        let pid = self.namespace.id().to_string();
        ["--net", "--target", &pid, "unshare", "--mount", "sh", "-c", &script].map(str::to_owned)
    }

    #[track_caller]
    fn start_daemon(&self, host: u8, options: &str) -> Process {
        let name = format!("node{host}");
        let line =
            format!("--data-dir {name} --size 64MiB --peer-address {name}:4000{host} {options}");
        let mut nsenter = Command::new(tool("nsenter"));
        nsenter.args(self.enter("torusd", &line));
        Process::start(&name, &mut nsenter, &self.folder.path().join(format!("{name}.log")))
    }
}

impl Terminal for Network {
    fn torusctl(&self, line: &str) -> Outcome {
        run(&tool("nsenter"), self.enter("torusctl", &format!("-C node1:40001 {line}")), BOUND)
    }
}

#[test]
#[ignore = "needs root"]
fn hosts_get_machines_and_names() {
    let cluster = &mut Network::create();
    let first = cluster.start_daemon(1, "");
    wait_for_log(&first, "torusd started");
    cluster.torusctl("init --unattended --replication 2").success();
    let token = cluster.torusctl("token create").success().stdout;
    let join = format!("--join node1:40001 --auto-join --token {}", token.trim_end());
    let mut second = cluster.start_daemon(2, &join);
    follow(cluster, "one-machine", "put daemons on other machines", |cluster, _| {
        second.stop(BOUND);
        second = cluster.start_daemon(2, &format!("{join} --machine other"));
    });

    cluster.set_names("torusctl", "127.0.0.1 node1\n");
    let words = "check DNS or /etc/hosts";
    follow(cluster, "peer-unreachable", words, |cluster, _| cluster.set_names("torusctl", NAMES));
}
