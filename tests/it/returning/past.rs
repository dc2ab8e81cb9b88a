//! A host returns with an earlier state of its disk.

use std::fs;
use std::path::{Path, PathBuf};

use torus_tests::{Cluster, ClusterOptions, NbdServer, Outcome, copy_dir, wait_until};

use super::{BOUND, TwoHosts};
use crate::refused::{FAILURE, assert_refused};

const NOTICE: &str = "has returned in an earlier state";

/// A snapshot of the data directory of a running daemon.
#[track_caller]
fn copy_of(cluster: &mut Cluster, daemon: usize) -> PathBuf {
    let (dir, copy) = (cluster.data_dir(daemon), cluster.folder().join("snapshot"));
    cluster.pause(daemon);
    copy_dir(&dir, &copy);
    cluster.resume(daemon);
    copy
}

#[track_caller]
fn put_back(copy: &Path, dir: &Path) {
    fs::remove_dir_all(dir).unwrap();
    fs::rename(copy, dir).unwrap();
}

impl TwoHosts {
    /// Takes a snapshot of a running host, flushes more writes, and then puts the host back. The server dies with it.
    #[track_caller]
    fn go_back(&mut self, host: usize, mut server: NbdServer) {
        let dir = self.cluster.data_dir(host);
        let stamp = |dir: &Path| {
            let file = fs::read(dir.join("block/stamp")).unwrap();
            u64::from_le_bytes(file[12..20].try_into().unwrap())
        };
        self.write(&server);
        let copy = copy_of(&mut self.cluster, host);
        // The writer may have left the host meanwhile.
        self.cluster.wait_until_healthy(BOUND);
        // The metadata has each stamp before the store gets the next one.
        wait_until("the metadata has a later stamp", BOUND, || {
            self.write(&server);
            if stamp(&dir) >= stamp(&copy) + 2 { Ok(()) } else { Err(stamp(&dir)) }
        });
        server.kill9();
        self.cluster.kill9(host);
        self.cluster.use_other_host();
        put_back(&copy, &dir);
        self.cluster.restart(host);
    }

    #[track_caller]
    fn wait_for_problem(&self, part: &str) -> Outcome {
        wait_until(part, BOUND, || {
            let health = self.cluster.ctl(&["health"]);
            if health.stdout.contains(part) { Ok(health) } else { Err(health) }
        })
    }
}

#[test]
fn a_host_from_a_snapshot_catches_up_by_itself() {
    let mut hosts = TwoHosts::start();
    let server = hosts.cluster.serve("disk");
    hosts.go_back(1, server);
    // Unlike 'torusctl wait', this recovers no volume.
    wait_until("the other host may stop", BOUND, || {
        let stop = hosts.cluster.ctl(&["peer", "ok-to-stop", &hosts.cluster.address(0)]);
        if stop.code == 0 { Ok(()) } else { Err(stop) }
    });
    assert!(hosts.cluster.said(1).contains("the store has gone back in time"));
    hosts.cluster.kill9(0);
    let server = hosts.cluster.serve("disk");
    let prefix = hosts.history.check(&mut server.connect().unwrap()).unwrap();
    assert_eq!(prefix.last, prefix.issued);
    server.stop();
}

/// No peer can recover an encrypted volume, so the host stays behind.
#[test]
fn a_host_from_a_snapshot_counts_as_absent_until_the_other_is_given_up() {
    let mut hosts = TwoHosts::start();
    let key = ["--key-command", "echo secret"];
    hosts
        .cluster
        .ctl(&[&["volume", "create", "safe", "64MiB", "--encrypt"], &key[..]].concat())
        .success();
    let served = [&["safe"], &key[..]].concat();
    let server = hosts.cluster.serve_all(&served);
    let mut client = server.connect().unwrap();
    client.write(32 << 20, &[7; 1 << 16]).unwrap();
    client.flush().unwrap();
    drop(client);
    hosts.go_back(1, server);
    hosts.wait_for_problem(NOTICE);
    hosts.cluster.kill9(1);
    hosts.cluster.restart(1);
    hosts.cluster.wait_for_peers(3);
    // Until the host has got the complete blocks back, the refusals name those instead of the last writes.
    hosts.cluster.wait_for_repair();
    assert_eq!(hosts.wait_for_problem(NOTICE).code, 1);
    let first = hosts.cluster.address(0);
    let stop = hosts.cluster.ctl(&["peer", "ok-to-stop", &first]);
    assert!(stop.code == 1 && stop.stdout.contains("safe (its last writes)"), "{stop}");

    hosts.cluster.kill9(0);
    let remove = ["peer", "remove", &first, "--force"];
    assert_refused(&hosts.cluster.ctl_within(BOUND, &remove), FAILURE, "safe (its last writes)");
    let status = hosts.cluster.ctl(&["status"]);
    assert!(status.stdout.contains(NOTICE) && !status.stdout.contains("--force"), "{status}");
    hosts.cluster.ctl_within(BOUND, &[&remove[..], &["--lose-data"]].concat()).success();
    let server = hosts.cluster.serve_all(&served);
    let found = server.connect().unwrap().read(32 << 20, 1 << 16).unwrap();
    assert!(found.iter().all(|byte| *byte == 7), "what the snapshot had is there");
    server.stop();
    assert!(!hosts.cluster.ctl(&["status"]).stdout.contains(NOTICE));
}

fn one_host() -> Cluster {
    Cluster::start(&ClusterOptions { daemons: 1, replication: 1, ..ClusterOptions::default() })
}

#[test]
fn a_writer_that_outlives_the_restore_of_its_cluster_stops_and_leaves_the_old_content() {
    const OLD: usize = (2 << 20) + (200 << 10);
    let mut cluster = one_host();
    // What is lost: whole blocks, the end of one, and a checkpoint.
    let volumes = [("blocks", 2 << 20), ("end", 400 << 10), ("checkpoint", 4096)];
    let names = volumes.map(|(name, _)| name);
    names.iter().for_each(|name| cluster.create_volume(name, "16MiB"));
    let mut server = cluster.serve_all(&names);
    let mut clients = names.map(|name| server.connect_to(name).unwrap());
    for client in &mut clients {
        client.write_through(0, &vec![1; OLD]).unwrap();
    }
    let copy = copy_of(&mut cluster, 0);
    for (client, (_, lost)) in clients.iter_mut().zip(volumes) {
        client.write_through(0, &vec![2; lost]).unwrap();
    }
    cluster.snapshot(&["checkpoint@later"]);
    cluster.kill9(0);
    put_back(&copy, &cluster.data_dir(0));
    cluster.restart(0);

    wait_until("all writers have stopped", BOUND, || {
        let log = server.log();
        match log.matches("cannot continue; clients must reconnect").count() {
            3 => Ok(()),
            _ => Err(log),
        }
    });
    assert!(server.log().contains("as if its disks were restored"), "{}", server.log());
    assert!(clients.iter_mut().all(|client| client.write_through(0, &[3; 4096]).is_err()));
    server.kill9();
    let server = cluster.serve_all(&names);
    for name in names {
        let found = server.connect_to(name).unwrap().read(0, OLD.try_into().unwrap()).unwrap();
        assert!(found.iter().all(|byte| *byte == 1), "{name}");
    }
}

#[test]
fn a_scrub_finds_that_older_metadata_needs_blocks_which_were_freed() {
    let mut cluster = one_host();
    cluster.create_volume("disk", "16MiB");
    let overwrite = |cluster: &mut Cluster, byte| {
        let server = cluster.serve("disk");
        server.connect().unwrap().write_through(0, &vec![byte; 16 << 20]).unwrap();
        server.stop();
    };
    overwrite(&mut cluster, 1);
    let copy = copy_of(&mut cluster, 0);
    overwrite(&mut cluster, 2);
    cluster.ctl_within(BOUND, &["scrub"]).success();
    cluster.stop(0);
    put_back(&copy.join("metadata"), &cluster.data_dir(0).join("metadata"));
    cluster.restart(0);
    cluster.wait_for_peers(1);
    let scrubbed = cluster.ctl_within(BOUND, &["scrub"]);
    assert!(scrubbed.code == FAILURE && scrubbed.stdout.contains("- volume disk"), "{scrubbed}");
}
