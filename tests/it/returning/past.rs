//! A host returns with an earlier state of its disk.

use std::fs;
use std::path::Path;

use torus_tests::{NbdServer, Outcome, run, tool, wait_until};

use super::{BOUND, TwoHosts, WAIT};
use crate::refused::{FAILURE, assert_refused};

const NOTICE: &str = "has returned with an earlier state of its disk";

impl TwoHosts {
    /// Takes a snapshot of a running host, flushes more writes, and then puts the host back. The server dies with it.
    #[track_caller]
    fn go_back(&mut self, host: usize, mut server: NbdServer) {
        let (dir, copy) = (self.cluster.data_dir(host), self.cluster.folder().join("snapshot"));
        let text = |path: &Path| path.to_str().expect("a path in UTF-8").to_owned();
        let stamp = |dir: &Path| {
            let file = fs::read(dir.join("block/stamp")).unwrap();
            u64::from_le_bytes(file[12..20].try_into().unwrap())
        };
        self.write(&server);
        self.cluster.pause(host);
        run(&tool("cp"), ["-a", &text(&dir), &text(&copy)], BOUND).success();
        self.cluster.resume(host);
        // The writer may have left the host meanwhile.
        self.cluster.ctl_within(BOUND, WAIT).success();
        // The metadata has each stamp before the store gets the next one.
        wait_until("the metadata has a later stamp", BOUND, || {
            self.write(&server);
            if stamp(&dir) >= stamp(&copy) + 2 { Ok(()) } else { Err(stamp(&dir)) }
        });
        server.kill9();
        self.cluster.kill9(host);
        self.cluster.use_other_host();
        fs::remove_dir_all(&dir).unwrap();
        fs::rename(&copy, &dir).unwrap();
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
