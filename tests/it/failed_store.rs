//! The disk of a daemon fails, or its files are deleted: to everybody the daemon is as good as dead.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use torus_tests::{
    Cluster, ClusterOptions, History, NbdServer, Process, Random, free_port, wait_until,
};

use crate::metadata_disk::inject;

const BOUND: Duration = Duration::from_secs(60);

#[track_caller]
fn write(server: &NbdServer, history: &mut History) {
    let mut random = Random::seeded(history.issued() + 1);
    history.flushed_writes(&mut server.connect().unwrap(), &mut random, 200).unwrap();
}

#[track_caller]
pub(crate) fn wait_for_status(cluster: &Cluster, part: &str) {
    wait_until(&format!("status says {part:?}"), BOUND, || {
        let status = cluster.ctl(&["status"]);
        if status.stdout.contains(part) { Ok(()) } else { Err(status) }
    });
}

#[test]
fn a_daemon_whose_disk_fails_a_sync_counts_as_dead_but_votes() {
    let mut cluster =
        Cluster::start(&ClusterOptions { replication: 3, size: "256MiB", ..Default::default() });
    wait_for_status(&cluster, "3 copies, 1 can fail safely");
    cluster.create_volume("disk", "64MiB");
    let server = cluster.serve("disk");
    let mut history = History::new(2048);
    write(&server, &mut history);

    let leader = cluster.leader();
    let [failing, dying] = [(leader + 1) % 3, (leader + 2) % 3];
    let blocks = cluster.data_dir(failing).join("block/data-current.blk");
    let strace = inject(&mut cluster, failing, Some(&blocks), "fdatasync,fsync:error=EIO");
    write(&server, &mut history);
    wait_for_status(&cluster, "has failed, and counts as down");
    let health = cluster.ctl(&["--json", "health"]);
    assert!(health.code == 1 && health.stdout.contains("\"store-failed\""), "{health}");
    drop(strace);

    // Two voters are left of three, one of them on the failed disk's host.
    cluster.kill9(dying);
    cluster.create_volume("other", "16MiB");
    cluster.restart(dying);
    cluster.kill9(failing);
    cluster.restart(failing);
    wait_for_status(&cluster, "The cluster is healthy");
    write(&server, &mut history);
    let prefix = history.check(&mut server.connect().unwrap()).unwrap();
    assert_eq!(prefix.last, prefix.issued);
    server.stop();
}

#[test]
fn a_slow_disk_is_named_and_avoided() {
    let options =
        ClusterOptions { daemons: 4, replication: 2, size: "256MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    cluster.create_volume("disk", "128MiB");
    let server = cluster.serve("disk");
    write(&server, &mut History::new(2048));
    let blocks = cluster.data_dir(2).join("block/data-current.blk");
    // On a busy machine, the other disks take tens of milliseconds too.
    let _strace = inject(&mut cluster, 2, Some(&blocks), "fdatasync,fsync:delay_enter=250000");
    let mut client = server.connect().unwrap();
    wait_until("the client avoids it", BOUND, || {
        // Each block has other peers, and only some of them are on the slow disk. A peer is judged after 16 flushes.
        for _ in 0..16 {
            client.write(64 << 20, &vec![1; 256 << 10]).unwrap();
            client.flush().unwrap();
        }
        if server.log().contains("much slower than others") { Ok(()) } else { Err("not yet") }
    });
    // That takes 20 s of slow syncs.
    wait_until("the disk is named", BOUND, || {
        let health = cluster.ctl(&["--json", "health"]);
        let is_named = health.code == 1 && health.stdout.contains("\"disk-slow\"");
        if is_named { Ok(()) } else { Err(health) }
    });
    server.stop();
}

/// The answer of the daemon's HTTP server.
fn get(port: u16, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

#[track_caller]
pub(crate) fn wait_for_answer(port: u16, path: &str, part: &str) {
    wait_until(&format!("{path} says {part:?}"), BOUND, || match get(port, path) {
        Ok(answer) if answer.contains(part) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn a_daemon_whose_files_were_deleted_says_so() {
    let mut cluster = Cluster::bare("64MiB");
    cluster.add_daemon();
    cluster.kill9(0);
    let (dir, port) = (cluster.data_dir(0), free_port());
    let mut command = cluster.daemon_command(0);
    command.args(["--http-address", &format!("127.0.0.1:{port}")]);
    let mut daemon = Process::start("torusd", &mut command, &cluster.folder().join("daemon.log"));
    wait_for_answer(port, "/healthz", "not open yet");
    cluster.ctl(&["init", "--replication", "1"]).success();
    wait_for_answer(port, "/healthz", "200 OK");

    // The folder goes in one step, as the daemon may be creating files in it.
    let delete = |name: &str| {
        let gone = cluster.folder().join(name);
        fs::rename(dir.join(name), &gone).unwrap();
        fs::remove_dir_all(gone).unwrap();
    };
    delete("block");
    wait_for_answer(port, "/healthz", "the store failed");
    wait_for_answer(port, "/metrics", "torus_storage_failed 1");
    wait_for_status(&cluster, "has failed, and counts as down");
    assert_eq!(cluster.ctl(&["health"]).code, 2, "it was the only store");

    // Without its votes the daemon must not go on.
    delete("metadata");
    assert_eq!(daemon.wait(BOUND), 1, "{}", daemon.log());
    assert!(daemon.log().contains("metadata was deleted while"), "{}", daemon.log());
}
