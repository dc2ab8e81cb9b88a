//! Disks that lose, hang or fail, and data directories that are damaged, too full or not mounted.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{
    Cluster, ClusterOptions, History, Process, Random, binary, free_port, run, tool, wait_until,
};

use crate::failed_store::wait_for_status;
use crate::healing::{wait_for_all_copies, wait_for_away, wait_for_sessions};
use crate::metadata_disk::inject;
use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(60);
/// The data file of a store, in its data directory.
const DATA: &str = "block/data-current.blk";

/// A file system in a file. Only root can mount it.
pub(crate) struct ImageDisk {
    image: PathBuf,
    at: PathBuf,
}

impl ImageDisk {
    #[track_caller]
    fn mount(at: PathBuf, bytes: u64) -> Self {
        Self::mount_as("ext4", at, bytes)
    }

    #[track_caller]
    pub(crate) fn mount_as(kind: &str, at: PathBuf, bytes: u64) -> Self {
        let image = at.with_extension("img");
        fs::create_dir_all(&at).unwrap();
        File::create(&image).unwrap().set_len(bytes).unwrap();
        run(&tool(&format!("mkfs.{kind}")), [Path::new("-q"), &image], BOUND).success();
        run(&tool("mount"), [Path::new("-o"), Path::new("loop"), &image, &at], BOUND).success();
        Self { image, at }
    }

    /// Changes the first byte of every place on the disk that has `text`, below the file system.
    fn overwrite(&self, text: &[u8]) -> usize {
        let bytes = fs::read(&self.image).unwrap();
        let image = File::options().write(true).open(&self.image).unwrap();
        let finder = (0..bytes.len() - text.len()).filter(|at| bytes[*at..].starts_with(text));
        finder.map(|at| image.write_all_at(&[!text[0]], at as u64).unwrap()).count()
    }
}

impl Drop for ImageDisk {
    fn drop(&mut self) {
        run(&tool("umount"), [Path::new("-l"), &self.at], BOUND);
    }
}

#[test]
#[ignore = "needs root"]
fn a_scrub_reads_the_disk_and_not_the_cache() {
    let mut cluster = Cluster::bare("64MiB");
    let disk = ImageDisk::mount(cluster.data_dir(0), 256 << 20);
    for _ in 0..3 {
        cluster.add_daemon();
    }
    cluster.form(&ClusterOptions::default());
    cluster.create_volume("disk", "16MiB");
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    let text = b"what the disk has is what counts";
    client.write(0, &text.repeat(2048)).unwrap();
    client.flush().unwrap();
    drop(client);
    // It seals the block.
    server.stop();
    assert_eq!(cluster.ctl_json(&["scrub"])["damaged_copies"], 0);
    assert!(disk.overwrite(text) > 0, "the data is not on the disk");
    let scrubbed = cluster.ctl_json(&["scrub"]);
    assert!(scrubbed["damaged_copies"].as_u64().unwrap() > 0, "{scrubbed}");
    assert_eq!(cluster.ctl_json(&["scrub"])["damaged_copies"], 0);
}

/// A daemon with faults in these system calls on one of its files, from its start on.
#[track_caller]
fn start_with_faults(cluster: &Cluster, index: usize, file: &Path, faults: &[&str]) -> Process {
    let daemon = cluster.daemon_command(index);
    let mut command = Command::new(tool("strace"));
    // With -D the daemon is our child process.
    command.args(["-D", "-f", "-o"]).arg(cluster.folder().join("faults.trace")).arg("-P").arg(file);
    for fault in faults {
        command.args(["-e", &format!("inject={fault}")]);
    }
    command.arg(daemon.get_program()).args(daemon.get_args());
    Process::start("torusd", &mut command, &cluster.folder().join("faults.log"))
}

#[test]
fn a_daemon_whose_block_tables_cannot_be_read_still_votes() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "64MiB", ..Default::default() });
    wait_for_status(&cluster, "3 copies, 1 can fail safely");
    let (leader, table) = (cluster.leader(), "block/seal-current.blk");
    let [failing, dying] = [(leader + 1) % 3, (leader + 2) % 3];
    cluster.stop(failing);
    let table = cluster.data_dir(failing).join(table);
    let mut daemon = start_with_faults(&cluster, failing, &table, &["pread64:error=EIO"]);
    wait_for_status(&cluster, "has failed, and counts as down");
    assert!(daemon.log().contains("cannot read"), "{}", daemon.log());
    // Two voters are left of three.
    cluster.kill9(dying);
    cluster.create_volume("disk", "16MiB");
    cluster.restart(dying);
    assert_eq!(daemon.stop(BOUND), 0, "{}", daemon.log());
    cluster.restart(failing);
    cluster.wait_for_health(0);
}

#[test]
fn a_daemon_survives_a_truncated_table() {
    let options =
        ClusterOptions { daemons: 1, replication: 1, size: "64MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    let table = cluster.data_dir(0).join("block/seal-current.blk");
    File::options().write(true).open(table).unwrap().set_len(0).unwrap();
    cluster.create_volume("disk", "16MiB");
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    client.write(0, &[7; 1 << 20]).unwrap();
    client.flush().unwrap();
    assert_eq!(client.read(0, 4096).unwrap(), [7; 4096]);
}

/// Four peers, and a volume with two copies of its data.
fn four() -> (Cluster, History) {
    let options =
        ClusterOptions { daemons: 4, replication: 2, size: "256MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    cluster.create_volume("disk", "64MiB");
    let server = cluster.serve("disk");
    let mut history = History::new(4096);
    let mut client = server.connect().unwrap();
    history.flushed_writes(&mut client, &mut Random::seeded(31), 500).unwrap();
    drop(client);
    server.stop();
    wait_for_sessions(&cluster);
    (cluster, history)
}

#[track_caller]
fn check(cluster: &mut Cluster, history: &mut History) {
    let server = cluster.serve("disk");
    let prefix = history.check(&mut server.connect().unwrap()).unwrap();
    assert_eq!(prefix.last, prefix.issued);
    server.stop();
}

#[test]
fn the_blocks_of_a_peer_whose_disk_hangs_are_copied() {
    let (mut cluster, mut history) = four();
    cluster.ctl(&["cluster", "set", "heal-after", "10s"]).success();
    let hung = (cluster.leader() + 1) % 4;
    let calls = "fdatasync,pread64,pwrite64:delay_enter=600000000";
    let blocks = cluster.data_dir(hung).join(DATA);
    let strace = inject(&mut cluster, hung, Some(&blocks), calls);
    wait_for_status(&cluster, "has failed, and counts as down");
    wait_for_away(&cluster, 1);
    wait_for_all_copies(&cluster, "2");
    let health = cluster.ctl(&["--json", "health"]);
    assert!(health.code == 1 && health.stdout.contains("\"store-failed\""), "{health}");
    check(&mut cluster, &mut history);
    drop(strace);
}

#[test]
fn a_disk_that_can_read_nothing_is_no_loss_of_data() {
    let (mut cluster, mut history) = four();
    // A nearly empty store cannot tell this from some lost sectors.
    cluster.fill("more", 32, "m");
    let blind = (cluster.leader() + 1) % 4;
    let blocks = cluster.data_dir(blind).join(DATA);
    let strace = inject(&mut cluster, blind, Some(&blocks), "pread64:error=EIO");
    let scrubbed = cluster.ctl(&["scrub"]);
    assert!(!scrubbed.stdout.contains("backup"), "{scrubbed}");
    wait_for_status(&cluster, "has failed, and counts as down");
    let health = cluster.ctl(&["--json", "health"]);
    assert!(health.code == 1 && !health.stdout.contains("data-damaged"), "{health}");
    check(&mut cluster, &mut history);
    // No data was lost, so no restart is needed.
    drop(strace);
    wait_until("the cluster is healthy", Duration::from_secs(90), || {
        let health = cluster.ctl(&["health"]);
        // Whether the disk counts as failing depends on how many reads failed before the peer counted as down.
        if health.stdout.contains("peer clear-faults") {
            cluster.ctl(&["peer", "clear-faults", &cluster.address(blind)]).success();
        }
        if health.code == 0 { Ok(()) } else { Err(health) }
    });
    let scrubbed = cluster.ctl_json(&["scrub"]);
    assert_eq!(scrubbed["lost_blocks"], Value::Array(Vec::new()), "{scrubbed}");
}

/// Starts a daemon that ends by itself. Returns its exit code and its log.
#[track_caller]
fn ended(cluster: &Cluster, command: &mut Command) -> (i32, String) {
    let mut daemon = Process::start("torusd", command, &cluster.folder().join("ended.log"));
    (daemon.wait(BOUND), daemon.log())
}

/// `torusd` on a data directory of its own.
fn torusd(dir: &Path, size: &str, address: &str) -> Command {
    let mut command = Command::new(binary("torusd"));
    command.args(["--size", size, "--peer-address", address, "--data-dir"]).arg(dir);
    command
}

/// An address of this host that nobody uses.
fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

#[test]
fn a_share_of_a_smaller_disk_is_enough_for_an_old_store() {
    let mut cluster = Cluster::bare("2%");
    cluster.add_daemon();
    cluster.form(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() });
    let size = cluster.peers()[0]["size"].clone();
    cluster.stop(0);
    let mut command = torusd(&cluster.data_dir(0), "1%", &cluster.address(0));
    let mut daemon = Process::start("torusd", &mut command, &cluster.folder().join("smaller.log"));
    cluster.wait_for_peers(1);
    assert_eq!(cluster.peers()[0]["size"], size);
    assert_eq!(daemon.stop(BOUND), 0);
}

#[test]
fn a_daemon_that_is_refused_keeps_no_space() {
    let cluster =
        Cluster::start(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() });
    let token = cluster.token();
    let dir = cluster.folder().join("refused");
    // The last part of a token is the secret.
    let wrong =
        format!("{}{}", &token[..token.len() - 1], if token.ends_with('a') { 'b' } else { 'a' });
    let mut command = torusd(&dir, "64MiB", &free_address());
    command.args(["--join", &cluster.address(0), "--token", &wrong]);
    let (code, log) = ended(&cluster, &mut command);
    assert_ne!(code, 0, "{log}");
    assert!(!dir.join("block.new").exists(), "{log}");

    // It has reserved its space when it finds out that another daemon has its address.
    let mut command = torusd(&dir, "64MiB", &cluster.address(0));
    command.args(["--join", &cluster.address(0), "--token", &token]);
    command.args(["--listen-address", &free_address()]);
    let (code, log) = ended(&cluster, &mut command);
    assert_eq!(code, 1, "{log}");
    assert!(!dir.join("block.new").exists(), "{log}");
}

#[test]
#[ignore = "needs root"]
fn a_daemon_does_not_begin_anew_below_a_disk_that_is_not_mounted() {
    let cluster = Cluster::bare("64MiB");
    let folder = cluster.folder().canonicalize().unwrap();
    let table = folder.join("fstab");
    fs::write(&table, format!("UUID=1 {} ext4 defaults 0 2\n", folder.display())).unwrap();
    let daemon = torusd(&folder.join("data"), "64MiB", &free_address());
    let mut script = format!("mount --bind {} /etc/fstab && exec", table.display());
    for word in [daemon.get_program()].into_iter().chain(daemon.get_args()) {
        script.push_str(&format!(" '{}'", word.display()));
    }
    let mut outcome = run(&tool("unshare"), ["--mount", "sh", "-c", &script], BOUND);
    outcome.stderr = outcome.stderr.lines().last().unwrap_or_default().to_owned();
    assert_refused(&outcome, FAILURE, "is not mounted");
    assert!(!folder.join("data/block.new").exists());
}

#[test]
fn a_flipped_bit_or_a_lost_file_keeps_no_peer_from_its_blocks() {
    let options =
        ClusterOptions { daemons: 1, replication: 1, size: "64MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    cluster.create_volume("disk", "16MiB");
    let server = cluster.serve("disk");
    let mut history = History::new(1024);
    let mut client = server.connect().unwrap();
    history.flushed_writes(&mut client, &mut Random::seeded(32), 100).unwrap();
    drop(client);
    server.stop();
    let peer = cluster.peers()[0]["uuid"].clone();
    cluster.wait_for_store_format(0);
    for name in ["peer", "cluster", "block/superblock"] {
        let path = cluster.data_dir(0).join(name);
        let intact = fs::read(&path).unwrap();
        for at in [3, intact.len() / 2, intact.len() - 1] {
            cluster.stop(0);
            let mut bytes = intact.clone();
            bytes[at] ^= 0x20;
            fs::write(&path, bytes).unwrap();
            cluster.restart(0);
        }
        assert_eq!(fs::read(&path).unwrap(), intact, "{name}");
        cluster.stop(0);
        // More damage is named, with what to do about it.
        fs::write(&path, vec![b'x'; intact.len()]).unwrap();
        let (code, log) = ended(&cluster, &mut cluster.daemon_command(0));
        let last = log.lines().last().unwrap_or_default();
        let says = last.contains(&*path.to_string_lossy()) && last.contains("move this file out");
        assert!(code == FAILURE && says, "{last}");
        fs::remove_file(&path).unwrap();
        cluster.restart(0);
        cluster.wait_for_peers(1);
        cluster.wait_for_store_format(0);
        assert_eq!(fs::read(&path).unwrap(), intact, "{name}");
        assert_eq!(cluster.peers()[0]["uuid"], peer);
        check(&mut cluster, &mut history);
    }
}

#[test]
fn systemd_waits_while_a_store_is_filled() {
    let cluster = Cluster::bare("64MiB");
    let notices = UnixDatagram::bind(cluster.folder().join("notify")).unwrap();
    notices.set_read_timeout(Some(BOUND)).unwrap();
    let dir = cluster.folder().join("data");
    let daemon = torusd(&dir, "64MiB", &free_address());
    // A file system that reserves space only for what is written, on a slow disk.
    let mut command = Command::new(tool("strace"));
    command.args(["-D", "-f", "-o", "/dev/null", "-e", "inject=fallocate:error=EOPNOTSUPP"]);
    command.args(["-e", "inject=pwrite64:delay_enter=7000000:when=1", "-P"]);
    command.arg(dir.join("block.new/data-current.blk"));
    command.arg(daemon.get_program()).args(daemon.get_args());
    command.env("NOTIFY_SOCKET", cluster.folder().join("notify"));
    let mut daemon = Process::start("torusd", &mut command, &cluster.folder().join("filled.log"));
    let next = || {
        let mut notice = [0; 64];
        let length = notices.recv(&mut notice).unwrap();
        String::from_utf8_lossy(&notice[..length]).into_owned()
    };
    assert_eq!(next(), "EXTEND_TIMEOUT_USEC=60000000\n");
    wait_until("it is ready", BOUND, || match next() {
        notice if notice == "READY=1\n" => Ok(()),
        notice => Err(notice),
    });
    assert_eq!(daemon.stop(BOUND), 0, "{}", daemon.log());
}
