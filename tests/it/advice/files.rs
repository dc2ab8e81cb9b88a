//! Files that are deleted from a data directory, and file systems that do not keep space reserved.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use torus_tests::{Process, binary, free_port, run, tool};

use super::*;
use crate::codes::wait_for_coded;
use crate::disks::ImageDisk;

const BLOCKS: &str = "block/data-current.blk";
const MINUTE: Duration = Duration::from_secs(60);
/// The kinds of files that nothing needs, and that a running daemon does not write again.
const UNNEEDED: [&str; 5] = [
    "metadata/log/IDENTITY",
    "metadata/log/LOCK",
    "metadata/log/LOG",
    "metadata/log/LOG.old.",
    "metadata/log/OPTIONS-",
];

/// Three hosts, of which the first loses its files. It has some of the only copies of the volume `single`.
struct Site {
    cluster: Cluster,
    /// The first daemon, once the test has started it by itself.
    daemon: Option<Process>,
    tried: BTreeSet<String>,
}

impl Site {
    fn new() -> Self {
        let mut cluster = Cluster::bare("64MiB");
        cluster.add_daemon_on(1, &["--class", "ssd"]);
        cluster.torusctl("init --replication 2").success();
        cluster.wait_for_peers(1);
        // The quickest way to a snapshot of the metadata.
        cluster.stop(0);
        let recover = format!("recover --yes --data-dir {}", cluster.data_dir(0).display());
        let recovered = cluster.ctl_json(&Vec::from_iter(recover.split(' ')));
        fs::remove_dir_all(recovered["former_metadata"].as_str().unwrap()).unwrap();
        cluster.restart_with(0, &["--class", "ssd"]);
        [2, 3].into_iter().for_each(|host| _ = cluster.add_daemon_on(host, &["--class", "ssd"]));
        cluster.wait_for_peers(3);
        cluster.torusctl("peer add --all-peers").success();
        cluster.fill("db", 2, "d");
        cluster.torusctl("volume set db --cold-code 2+1 --cold-after 10s").success();
        let letters = cluster.folder().join("single");
        fs::write(&letters, "s".repeat(12 << 20)).unwrap();
        let import = format!("volume import {} single --replication 1", letters.display());
        cluster.torusctl(&import).success();
        wait_for_coded(&cluster, 4);
        cluster.run_worker("scrub");
        cluster.run_worker("files");
        cluster.run_worker("outages");
        Self { cluster, daemon: None, tried: BTreeSet::new() }
    }

    /// The files of the first daemon, each after its kind.
    fn files(&self) -> Vec<(String, PathBuf)> {
        let dir = self.cluster.data_dir(0);
        let kind = |path: &Path| {
            path.strip_prefix(&dir).unwrap().to_string_lossy().replace(char::is_numeric, "")
        };
        let mut kinds: Vec<_> = files_in(&dir).into_iter().map(|it| (kind(&it), it)).collect();
        // Drafts, and the metadata that the daemon has set aside.
        kinds.retain(|(kind, _)| !kind.ends_with(".new") && !kind.starts_with("metadata/damaged"));
        kinds.sort();
        kinds
    }

    /// Removes a file of a kind that was not tried yet, as some names have numbers that change. Returns its kind and the
    /// files that are left. `None` if only the blocks were not tried.
    fn remove_next(&mut self) -> Option<(String, Vec<(String, PathBuf)>)> {
        // RocksDB may be replacing the file.
        wait_until("a file is removed", BOUND, || {
            let mut files = self.files();
            let is_next = |(kind, _): &(String, _)| kind != BLOCKS && !self.tried.contains(kind);
            let Some(next) = files.iter().position(is_next) else { return Ok(None) };
            let (kind, path) = files.remove(next);
            fs::remove_file(&path)?;
            println!("removed {}", path.display());
            self.tried.insert(kind.clone());
            Ok::<_, std::io::Error>(Some((kind, files)))
        })
    }

    fn stop(&mut self) {
        match self.daemon.take() {
            Some(mut daemon) => assert_eq!(daemon.stop(BOUND), 0, "{}", daemon.log()),
            None => self.cluster.stop(0),
        }
    }

    /// Starts the first daemon. If it ends, this does what it says, and starts it again.
    fn start(&mut self) {
        let Err(log) = self.try_start() else { return };
        assert!(log.contains("authority.pem") && log.contains("from another host"), "{log}");
        let [from, to] = [1, 0].map(|index| self.cluster.data_dir(index).join("authority.pem"));
        fs::copy(from, to).unwrap();
        self.try_start().unwrap();
    }

    fn try_start(&mut self) -> Result<(), String> {
        let log = self.cluster.folder().join("first.log");
        let mut daemon = Process::start("first", &mut self.cluster.daemon_command(0), &log);
        wait_until("it answers or ends", BOUND, || match daemon.ended() {
            Some(_) => Ok(Err(daemon.log())),
            None => TcpStream::connect(self.cluster.address(0)).map(|_| Ok(())),
        })?;
        self.daemon = Some(daemon);
        Ok(())
    }

    fn run_worker(&self, name: &str) {
        self.cluster.ctl(&["peer", "workers", &self.cluster.address(0), "--run", name]).success();
    }

    fn assert_intact(&self) {
        self.cluster.wait_until_healthy(BOUND);
        self.cluster.assert_filled("db", 2, "d");
        self.cluster.assert_filled("single", 12, "s");
    }

    /// Only the loss of the blocks themselves may cost a volume with one copy.
    fn give_up_single(&self) {
        self.cluster.torusctl("volume delete single --now").success();
        self.cluster.wait_until_healthy(BOUND);
    }

    fn replace_peer(mut self) {
        let cluster = &mut self.cluster;
        let words = "data-current.blk is missing; put it back, then restart its daemon; if";
        follow(cluster, "store-failed", words, |cluster, message| {
            let new = cluster.add_daemon_on(1, &["--class", "ssd"]);
            replace(cluster, new, message);
        });
        cluster.assert_filled("db", 2, "d");
        for kind in
            ["scrub", "block/spare-pieces", "metadata/log/.log", "metadata/snapshot/-.snapshot"]
        {
            assert!(self.tried.contains(kind), "{kind} is not in {:?}", self.tried);
        }
    }
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// Runs the `peer replace` of a message for the daemon `new`.
#[track_caller]
fn replace(cluster: &Cluster, new: usize, message: &str) {
    let line = command(message, "peer replace").replace("NEW", &cluster.address(new));
    cluster.torusctl(&line).success();
}

#[test]
fn each_file_can_be_deleted_under_a_running_daemon() {
    let mut site = Site::new();
    let mut rewrites = 0;
    while let Some((kind, others)) = site.remove_next() {
        site.run_worker("files");
        site.run_worker("outages");
        // The files of the log are back before RocksDB has opened them again.
        rewrites += usize::from(kind.starts_with("metadata/log/") && !UNNEEDED.contains(&&*kind));
        wait_until("the log is written again", MINUTE, || {
            let said = site.cluster.said(0);
            (said.matches("they were written again").count() >= rewrites).then_some(()).ok_or(said)
        });
        wait_until(&format!("{kind} is back"), MINUTE, || {
            let files = site.files();
            let is_back = files.iter().any(|it| it.0 == kind && !others.contains(it));
            (is_back || UNNEEDED.contains(&&*kind)).then_some(()).ok_or(format!("{files:?}"))
        });
        site.cluster.wait_for_health(0);
    }
    // The new files get the changes from now on.
    site.cluster.fill("later", 4, "l");
    site.cluster.kill9(0);
    site.try_start().unwrap();
    site.assert_intact();
    site.cluster.assert_filled("later", 4, "l");
    let log = site.daemon.as_ref().unwrap().log();
    assert!(["missing", "damaged", "back in time"].iter().all(|it| !log.contains(it)), "{log}");

    site.give_up_single();
    fs::remove_file(site.cluster.data_dir(0).join(BLOCKS)).unwrap();
    site.replace_peer();
}

#[test]
fn each_file_can_be_deleted_under_a_stopped_daemon() {
    let mut site = Site::new();
    site.stop();
    while site.remove_next().is_some() {
        site.start();
        site.assert_intact();
        site.run_worker("files");
        site.stop();
    }
    site.start();
    site.give_up_single();
    site.stop();
    fs::remove_file(site.cluster.data_dir(0).join(BLOCKS)).unwrap();
    site.start();
    site.replace_peer();
}

#[test]
fn fences_that_all_hosts_lose_at_once_are_restored() {
    let cluster = &mut start(&[1, 2, 3], 3);
    cluster.fill("db", 1, "d");
    let fences = [0, 1, 2].map(|index| cluster.data_dir(index).join("block/fences"));
    cluster.run_worker("files");
    let read = |path: &PathBuf| fs::read(path).unwrap_or_default();
    let before = fences.each_ref().map(|path| fs::read(path).unwrap());
    let wait_for_fences = || {
        wait_until("the fences are back", MINUTE, || {
            let found = fences.each_ref().map(read);
            (found == before).then_some(()).ok_or(format!("{found:?} is not {before:?}"))
        });
    };
    let clean = || {
        fs::write(&fences[0], "").unwrap();
        fences[1..].iter().for_each(|path| fs::remove_file(path).unwrap());
    };
    clean();
    wait_for_fences();
    cluster.kill9_all();
    clean();
    cluster.restart_all();
    wait_for_fences();
    cluster.assert_filled("db", 1, "d");
}

#[test]
fn a_file_that_cannot_be_written_again_is_reported() {
    let cluster = &mut start(&[1], 1);
    let (key, pid) = (cluster.data_dir(0).join("authority.pem"), cluster.pid(0));
    let (content, draft) = (fs::read(&key).unwrap(), key.with_extension("pem.new"));
    let fault = crate::metadata_disk::inject(cluster, 0, Some(&draft), "openat:error=ENOSPC");
    fs::remove_file(&key).unwrap();
    follow(cluster, "file-lost", "No space left on device", |_, message| {
        assert!(message.contains(key.to_str().unwrap()), "{message}");
        drop(fault);
    });
    assert_eq!((fs::read(&key).unwrap(), cluster.pid(0)), (content, pid));
    assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn the_metadata_names_a_peer_that_no_other_file_names() {
    let cluster = &mut start(&[1], 1);
    cluster.fill("db", 1, "d");
    cluster.stop(0);
    for name in ["peer", "block/superblock"] {
        fs::remove_file(cluster.data_dir(0).join(name)).unwrap();
    }
    cluster.restart(0);
    cluster.wait_until_healthy(BOUND);
    cluster.assert_filled("db", 1, "d");
}

#[test]
fn the_only_daemon_gets_a_new_key() {
    let cluster = &mut start(&[1], 1);
    cluster.fill("db", 1, "d");
    cluster.stop(0);
    let (dir, log) = (cluster.data_dir(0), cluster.folder().join("keyless.log"));
    let key = dir.join("authority.pem");
    fs::remove_file(&key).unwrap();
    let mut keyless = Process::start("keyless", &mut cluster.daemon_command(0), &log);
    assert_ne!(keyless.wait(BOUND), 0);
    let message = keyless.log();
    let line = message.split('\'').find_map(|it| it.strip_prefix("openssl ")).expect(&message);
    let arguments = line.split(' ').chain(["-out", key.to_str().unwrap()]);
    run(&tool("openssl"), arguments, BOUND).success();
    cluster.restart(0);
    let recover = command(&message, "credentials recover");
    cluster.torusctl(&format!("{recover} --data-dir {}", dir.display())).success();
    cluster.wait_until_healthy(BOUND);
    cluster.assert_filled("db", 1, "d");
}

#[test]
fn the_only_blocks_are_copied_from_the_daemon_that_has_them_open() {
    let cluster = &mut start(&[1], 1);
    cluster.fill("db", 2, "d");
    let blocks = cluster.data_dir(0).join(BLOCKS);
    fs::remove_file(&blocks).unwrap();
    follow(cluster, "store-failed", "still have the file open in /proc/PID/fd", |cluster, _| {
        let open = fs::read_dir(format!("/proc/{}/fd", cluster.pid(0))).unwrap();
        let deleted = PathBuf::from(format!("{} (deleted)", blocks.display()));
        let mut links = open.map(|entry| entry.unwrap().path());
        let link = links.find(|link| fs::read_link(link).is_ok_and(|it| it == deleted));
        fs::copy(link.unwrap(), &blocks).unwrap();
        restart_with(cluster, 0, &[]);
    });
    cluster.assert_filled("db", 2, "d");
}

#[test]
fn a_daemon_that_only_votes_gets_its_identity_from_the_metadata() {
    let cluster = &mut start(&[1, 2], 2);
    // Nothing needs the first token.
    fs::remove_file(cluster.data_dir(0).join("join-token")).unwrap();
    let (dir, log) = (cluster.folder().join("voter"), cluster.folder().join("voter.log"));
    let mut command = Command::new(binary("torusd"));
    command.args(["--no-storage", "--peer-address", &format!("127.0.0.3:{}", free_port())]);
    command.args(["--join", &cluster.address(0), "--token", &cluster.token()]);
    command.arg("--data-dir").arg(&dir);
    let mut voter = Process::start("voter", &mut command, &log);
    cluster.wait_for_peers(3);
    assert_eq!(voter.stop(BOUND), 0);
    let before = fs::read(dir.join("peer")).unwrap();
    fs::remove_file(dir.join("peer")).unwrap();
    let _voter = Process::start("voter", &mut command, &log);
    cluster.wait_for_peers(3);
    assert_eq!(fs::read(dir.join("peer")).unwrap(), before);
    cluster.wait_until_healthy(BOUND);
}

#[test]
#[ignore = "needs root"]
fn a_store_on_btrfs_is_overwritten_in_place_or_reported() {
    let cluster = &mut Cluster::bare("64MiB");
    let _disks = [0, 1].map(|it| ImageDisk::mount_as("btrfs", cluster.data_dir(it), 256 << 20));
    // New files inherit this, and it excludes the mark against copy-on-write.
    run(&tool("chattr"), [Path::new("+c"), &cluster.data_dir(1)], BOUND).success();
    cluster.add_daemon_on(1, &["--class", "ssd"]);
    cluster.form(&ClusterOptions { replication: 1, ..ClusterOptions::default() });
    cluster.fill("db", 2, "d");
    cluster.run_worker("files");
    assert!(messages(&cluster.torusctl("--json health"), "space-not-reserved").is_empty());

    // A copy lacks the mark, like the file of an earlier version.
    cluster.stop(0);
    let blocks = cluster.data_dir(0).join(BLOCKS);
    let content = fs::read(&blocks).unwrap();
    fs::remove_file(&blocks).unwrap();
    fs::write(&blocks, content).unwrap();
    cluster.restart(0);
    follow(cluster, "space-not-reserved", "because btrfs", |cluster, message| {
        assert!(cluster.said(0).contains("is not reserved"), "{}", cluster.said(0));
        let new = cluster.add_daemon_on(1, &["--class", "ssd", "--token", &cluster.token()]);
        replace(cluster, new, message);
        cluster.kill9(0);
        cluster.run_worker("files");
    });
    cluster.assert_filled("db", 2, "d");
}

#[test]
#[ignore = "needs root"]
fn a_store_that_takes_most_of_an_xfs_gets_its_intent_log_and_can_grow() {
    let cluster = &mut Cluster::bare("256MiB");
    let _disk = ImageDisk::mount_as("xfs", cluster.data_dir(0), 512 << 20);
    cluster.add_daemon_on(1, &["--class", "ssd"]);
    cluster.form(&ClusterOptions { replication: 1, ..ClusterOptions::default() });
    cluster.fill("db", 2, "d");
    let blocks = cluster.data_dir(0).join(BLOCKS);
    let wait_for_log_after = |slots: u64| {
        wait_until("the intent log follows the slots", BOUND, || {
            let length = fs::metadata(&blocks).unwrap().len();
            if length > slots { Ok(()) } else { Err(length) }
        });
    };
    wait_for_log_after(256 << 20);
    cluster.set_size("272MiB");
    restart_with(cluster, 0, &["--class", "ssd"]);
    wait_for_log_after(272 << 20);
    cluster.assert_filled("db", 2, "d");
    cluster.stop(0);
}
