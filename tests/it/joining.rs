//! A daemon that the cluster could not use does not become a member, and is told why.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use torus_tests::{
    Cluster, ClusterOptions, Folder, Outcome, Process, Stopwatch, binary, config_home, copy_dir,
    free_port, run, slack, tool, wait_until,
};

use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(40);

fn one_daemon() -> Cluster {
    Cluster::start(&ClusterOptions {
        daemons: 1,
        replication: 1,
        size: "64MiB",
        ..Default::default()
    })
}

#[track_caller]
fn assert_alone(cluster: &Cluster) {
    let list = cluster.ctl_json(&["member", "list"]);
    assert_eq!(list["members"].as_array().map(Vec::len), Some(1), "{list}");
}

#[test]
fn a_store_without_room_is_noticed_before_the_daemon_joins() {
    let cluster = one_daemon();
    let (data_dir, join) = (cluster.data_dir(7), cluster.address(0));
    let data_dir = data_dir.to_str().expect("a path in UTF-8");
    for (size, code, part) in
        [("1PiB", FAILURE, "smaller --size"), ("1MiB", USAGE, "use 32.0 MiB or more")]
    {
        let arguments = ["--data-dir", data_dir, "--size", size, "--join", &join];
        let own = ["--peer-address", "127.0.0.1:1"];
        assert_refused(&run(&binary("torusd"), arguments.iter().chain(&own), BOUND), code, part);
        assert_alone(&cluster);
    }
}

#[test]
fn a_group_on_loopback_says_why_no_other_host_can_join() {
    let cluster = one_daemon();
    let (address, port) = (cluster.address(0), torus_tests::free_port());
    let mut command = Command::new(binary("torusd"));
    let own = ["--peer-address", &format!("10.0.0.9:{port}")];
    let listen = ["--listen-address", &format!("127.0.0.1:{port}")];
    command.arg("--data-dir").arg(cluster.data_dir(7)).args(["--size", "64MiB"]);
    command.args(own).args(listen).args(["--join", &address, "--token", &cluster.token()]);
    let daemon = Process::start("torusd", &mut command, &cluster.folder().join("other.log"));
    wait_until("it says what is wrong", BOUND, || {
        let log = daemon.log();
        let refusal = log.lines().find(|line| line.contains("the cluster rejected this daemon"));
        let is_clear = |line: &str| line.contains(&address) && line.contains("--peer-address");
        if refusal.is_some_and(is_clear) { Ok(()) } else { Err(log) }
    });
    assert_alone(&cluster);
}

/// Starts a daemon on a copy of `original`, with a port of its own.
fn start_copy(original: &Path, name: &str, arguments: &[&str]) -> Process {
    let copy = original.with_file_name(name);
    copy_dir(original, &copy);
    let mut command = Command::new(binary("torusd"));
    command.arg("--data-dir").arg(&copy).args(["--size", "64MiB"]).args(arguments);
    command.args(["--peer-address", &format!("127.0.0.1:{}", free_port())]);
    Process::start(name, &mut command, &original.with_file_name(format!("{name}.log")))
}

#[track_caller]
pub(crate) fn wait_for_log(daemon: &Process, part: &str) {
    wait_until(&format!("it says {part:?}"), BOUND, || {
        let log = daemon.log();
        if log.contains(part) { Ok(()) } else { Err(log) }
    });
}

#[test]
fn cloned_hosts_do_not_replace_each_other() {
    let mut cluster = Cluster::bare("64MiB");
    cluster.add_daemon();
    // The image was made when the daemon had run, but was in no cluster yet.
    let original = cluster.data_dir(0);
    cluster.stop(0);
    let image = original.with_file_name("image");
    copy_dir(&original, &image);
    cluster.restart(0);
    let join = ["--join", &cluster.address(0)];
    let clones = ["clone-1", "clone-2"].map(|name| start_copy(&image, name, &join));
    for clone in &clones {
        wait_for_log(clone, "as in a cloned host");
    }
    cluster.ctl(&["init", "--replication", "1"]).success();
    assert_alone(&cluster);

    // A copy of a member takes nobody's place either, and says so at once.
    cluster.create_volume("disk", "16MiB");
    // A running daemon renames files while they are copied.
    let member = original.with_file_name("member");
    cluster.pause(0);
    copy_dir(&original, &member);
    cluster.resume(0);
    let mut copy = start_copy(&member, "copy", &join);
    assert_eq!(copy.wait(BOUND), FAILURE, "{}", copy.log());
    assert!(copy.log().contains("has the same identity as this one"), "{}", copy.log());
    let mut moved = start_copy(&member, "moved", &["--moved-from", &cluster.address(0)]);
    assert_eq!(moved.wait(BOUND), FAILURE, "{}", moved.log());
    assert!(moved.log().contains("has the same identity as this one"), "{}", moved.log());
    // Without --peer-address, it would use the address of the original.
    let mut command = Command::new(binary("torusd"));
    command.arg("--data-dir").arg(original.with_file_name("copy")).args(["--size", "64MiB"]);
    let mut plain = Process::start("plain", &mut command, &cluster.folder().join("plain.log"));
    assert_eq!(plain.wait(BOUND), FAILURE, "{}", plain.log());
    assert!(plain.log().contains("has the same identity as this one"), "{}", plain.log());
    assert_alone(&cluster);
    cluster.serve("disk").stop();
    assert_eq!(cluster.ctl(&["health"]).code, 0);
}

#[test]
#[ignore = "needs root"]
fn the_name_that_debian_puts_on_loopback_works_for_other_hosts() {
    let cluster = Cluster::bare("64MiB");
    fs::write(cluster.folder().join("hosts"), "127.0.0.1 localhost\n127.0.1.1 node1\n").unwrap();
    let script = "mount --bind hosts /etc/hosts && ip link set lo up && exec \"$@\"";
    let mut command = Command::new(tool("unshare"));
    command.args(["--mount", "--net", "sh", "-c", script, "sh"]).arg(binary("torusd"));
    command.args(["--size", "64MiB", "--peer-address", "node1"]).current_dir(cluster.folder());
    command.args(["--http-address", "node1:4080", "--nbd-address", "node1"]);
    let daemon = Process::start("torusd", &mut command, &cluster.folder().join("node1.log"));
    wait_for_log(&daemon, "torusd started");
    for port in [4080, 10809] {
        wait_for_log(&daemon, &format!("only this host can connect to node1:{port}"));
    }
    // Like the address by which other hosts know the name, this is neither 127.0.1.1 nor 127.0.0.1.
    let (pid, torusctl) = (daemon.id().to_string(), binary("torusctl"));
    let enter = ["--target", &pid, "--mount", "--net", torusctl.to_str().unwrap()];
    let init = ["-C", "127.0.0.2:40000", "init", "--unattended", "--replication", "1"];
    run(&tool("nsenter"), enter.iter().chain(&init), BOUND).success();
}

#[test]
fn two_hosts_and_a_daemon_that_only_votes_survive_the_loss_of_any() {
    let mut cluster = Cluster::bare("256MiB");
    cluster.add_daemon();
    cluster.add_daemon();
    let two = cluster.ctl(&["init"]).success().stdout;
    assert!(two.contains("torusd --no-storage --join"), "{two}");
    let status = cluster.ctl(&["status"]).success().stdout;
    assert!(status.contains("torusd --no-storage --join"), "{status}");

    let address = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(binary("torusd"));
    command.arg("--data-dir").arg(cluster.data_dir(7)).args(["--peer-address", &address]);
    command.args(["--no-storage", "--join", &cluster.address(0), "--token", &cluster.token()]);
    let _voter = Process::start("torusd", &mut command, &cluster.folder().join("voter.log"));
    wait_until("it votes", BOUND, || {
        let status = cluster.ctl(&["status"]).success();
        let votes = status.stdout.contains("3 copies, 1 can fail safely");
        if votes { Ok(()) } else { Err(status) }
    });
    // It gets its vote before it has registered, and before that change is committed.
    cluster.wait_for_peers(3);
    cluster.wait_for_health(0);
    let peers = cluster.peers();
    let voter = peers.iter().find(|peer| peer["address"] == *address).unwrap();
    assert_eq!((&voter["member"], &voter["size"]), (&false.into(), &0.into()), "{voter}");
    assert!(cluster.ctl(&["peer", "list"]).success().stdout.contains("only votes"));
    let all = cluster.ctl(&["peer", "add", "--all-peers"]).success().stdout;
    assert!(all.contains("already"), "{all}");
    assert_refused(&cluster.ctl(&["peer", "add", &address]), FAILURE, "--no-storage");
    assert_eq!(cluster.ctl(&["health"]).success().stdout, "healthy\n");

    cluster.create_volume("disk", "16MiB");
    cluster.kill9(0);
    cluster.serve("disk").stop();
    cluster.restart(0);
    cluster.wait_for_peers(3);
    cluster.kill9(1);
    cluster.create_volume("other", "16MiB");
}

/// A host with an address of its own: a network that exists as long as this process.
struct Host(Process);

impl Host {
    const ADDRESS: &str = "10.77.0.1";

    /// Needs root.
    #[track_caller]
    fn start(folder: &Path) -> Self {
        // The package reserves the daemons' ports too. An outgoing connection would hold one for a minute.
        let setup = format!(
            "ip link set lo up && ip address add {}/32 dev lo && \
             echo 40000-40002 > /proc/sys/net/ipv4/ip_local_reserved_ports && \
             echo ready && exec sleep infinity",
            Self::ADDRESS
        );
        let mut command = Command::new(tool("unshare"));
        command.args(["--net", "bash", "-c", &setup]);
        let mut process = Process::start("unshare", &mut command, &folder.join("host.log"));
        wait_until("the network is up", BOUND, || match process.ended() {
            Some(_) => panic!("no network can be made: {}", process.log()),
            None if process.log().contains("ready") => Ok(()),
            None => Err(process.log()),
        });
        Self(process)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(tool("nsenter"));
        command.args(["--net", "--target", &self.0.id().to_string()]).arg(binary(program));
        command
    }

    #[track_caller]
    fn ctl(&self, at: &str, arguments: &[&str]) -> Outcome {
        let command = self.command("torusctl");
        let all = command.get_args().map(ToOwned::to_owned).chain(["-C".into(), at.into()]);
        let all = all.chain(arguments.iter().map(Into::into));
        run(Path::new(command.get_program()), all, BOUND)
    }
}

/// The file with the token of the first daemon of a cluster.
#[track_caller]
fn wait_for_token(data_dir: &Path) -> String {
    let file = data_dir.join("join-token");
    wait_until("there is a token", BOUND, || fs::read(&file));
    file.display().to_string()
}

#[test]
#[ignore = "needs root"]
fn status_tells_a_dead_peer_from_one_that_only_this_host_cannot_reach() {
    let folder = Folder::create();
    let host = Host::start(folder.path());
    let address = |index: usize| format!("{}:{}", Host::ADDRESS, 40000 + index);
    let first = address(0);
    let _daemons = [0, 1, 2].map(|index| {
        let mut command = host.command("torusd");
        command.arg("--data-dir").arg(folder.path().join(index.to_string()));
        command.args(["--size", "64MiB", "--peer-address", &address(index)]);
        if index > 0 {
            let token = wait_for_token(&folder.path().join("0"));
            command.args(["--join", &first, "--token-file", &token]);
        }
        Process::start("torusd", &mut command, &folder.path().join(format!("{index}.log")))
    });
    wait_until("the cluster begins", BOUND, || {
        let init = host.ctl(&first, &["init"]);
        if init.code == 0 { Ok(()) } else { Err(init) }
    });
    wait_until("all three vote", BOUND, || {
        let status = host.ctl(&first, &["status"]);
        let parts = ["3 copies, 1 can fail safely", "The cluster is healthy"];
        if parts.iter().all(|part| status.stdout.contains(part)) { Ok(()) } else { Err(status) }
    });
    // Nothing that root sends to the third daemon arrives, unless the daemons send it.
    let rules = "add table ip t; add chain ip t o { type filter hook output priority 0; }; \
                 add rule ip t o tcp dport 40002 meta skgid 7 drop";
    let mut nft = Command::new(tool("nsenter"));
    nft.args(["--net", "--target", &host.0.id().to_string()]).arg(tool("nft")).arg(rules);
    assert!(nft.status().unwrap().success());
    let mut status = Command::new(tool("nsenter"));
    status.args(["--net", "--target", &host.0.id().to_string(), "--setgid", "7"]);
    status.arg(binary("torusctl")).args(["-C", &first, "status"]);
    let watch = Stopwatch::start();
    let status = status.env("XDG_CONFIG_HOME", config_home()).output().unwrap();
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(text.contains("cannot be reached from this host"), "{text}");
    assert!(text.contains("healthy") && !text.contains("peer remove"), "{text}");
    let took = watch.elapsed();
    assert!(took < Duration::from_secs(5) + slack(), "{took:?}");
}

#[test]
#[ignore = "needs root"]
fn a_daemon_finds_the_address_at_which_the_cluster_reaches_it() {
    let folder = Folder::create();
    let host = Host::start(folder.path());
    let start = |name: &str, more: &[&str]| {
        let mut command = host.command("torusd");
        command.arg("--data-dir").arg(folder.path().join(name)).args(["--size", "64MiB"]);
        Process::start(name, command.args(more), &folder.path().join(format!("{name}.log")))
    };
    let first = format!("{}:40000", Host::ADDRESS);
    let own = format!("{}:40001", Host::ADDRESS);
    let _first = start("first", &["--peer-address", &first]);
    wait_until("the cluster begins", BOUND, || {
        let init = host.ctl(&first, &["init", "--replication", "1"]);
        if init.code == 0 { Ok(()) } else { Err(init) }
    });
    let is_up = || {
        wait_until("the second one is a member", BOUND, || {
            let list = host.ctl(&first, &["--json", "member", "list"]);
            let found: serde_json::Value = serde_json::from_str(&list.stdout).unwrap_or_default();
            let members = found["members"].as_array().cloned().unwrap_or_default();
            let is_it = |it: &serde_json::Value| it["address"] == *own && it["state"] == "up";
            if members.iter().any(is_it) { Ok(()) } else { Err(list) }
        });
    };

    let loopback = ["--join", &first, "--peer-address", "127.0.0.1:40001"];
    let mut refused = start("refused", &loopback);
    assert_eq!(refused.wait(BOUND), USAGE);
    let log = fs::read_to_string(folder.path().join("refused.log")).unwrap();
    assert!(log.contains("cannot connect to this daemon at 127.0.0.1:40001; set"), "{log}");

    let token = wait_for_token(&folder.path().join("first"));
    let join = ["--join", &first, "--token-file", &token, "--listen-address", "0.0.0.0:40001"];
    let mut second = start("second", &join);
    is_up();
    assert_eq!(second.stop(BOUND), 0);
    // It stays there, also when nobody tells it the way any more.
    let _second = start("second", &["--listen-address", "0.0.0.0:40001"]);
    is_up();
}

#[test]
#[ignore = "needs root"]
fn the_page_does_not_take_the_port_of_its_own_daemon() {
    let folder = Folder::create();
    let host = Host::start(folder.path());
    // Of these, the kernel chooses 41001 for a listener if it can: an odd one in the lower half
    // (`inet_csk_find_open_port` in net/ipv4/inet_connection_sock.c).
    let narrow = "echo 41000 41003 > /proc/sys/net/ipv4/ip_local_port_range";
    let target = host.0.id().to_string();
    run(&tool("nsenter"), ["--net", "--target", &target, "sh", "-c", narrow], BOUND).success();
    // The first one gets the default port of the page.
    let _daemons = ["5000", "41001"].map(|port| {
        let mut command = host.command("torusd");
        command.arg("--data-dir").arg(folder.path().join(port)).arg("--no-storage");
        command.args(["--peer-address", &format!("127.0.0.1:{port}")]);
        let daemon = Process::start(port, &mut command, &folder.path().join(format!("{port}.log")));
        wait_until("it serves its page", BOUND, || {
            daemon.log().contains("serving the page").then_some(()).ok_or("it does not")
        });
        daemon
    });
}
