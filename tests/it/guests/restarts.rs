//! A server restarts under clients that never connect again.

use std::fs;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;

use torus_tests::{Cluster, History, PAGE, Process, Random, wait_until};

use super::{BOUND, Qemu, serve_guests, serve_guests_with, wait_for_line};
use crate::monitoring::single;

const KEEP: &str = "--keep-connections 2m";

fn start() -> (Cluster, Process, Qemu) {
    let mut cluster = single();
    cluster.create_volume("vm", "4MiB");
    let server = serve_guests_with(&mut cluster, KEEP);
    let mut guest = Qemu::start(&cluster, "pinned", "reconnect-delay=0");
    assert!(guest.run("write -P 7 0 4k"));
    (cluster, server, guest)
}

fn stop(mut server: Process) -> Process {
    assert_eq!(server.stop(BOUND), 0, "{}", server.log());
    server
}

#[test]
fn a_guest_goes_on_after_restarts_and_a_start_that_fails() {
    let (mut cluster, mut server, mut guest) = start();
    for pattern in 8..10 {
        stop(server);
        let line = format!(
            "nbdserve missing {KEEP} --remember-clients {}/clients",
            cluster.folder().display()
        );
        let line = format!("{line} --listen 127.0.0.1:0");
        assert_ne!(cluster.torusblk(&Vec::from_iter(line.split(' '))).wait(BOUND), 0);
        cluster.ctl_line(&format!("snapshot create vm@{pattern}")).success();
        server = serve_guests_with(&mut cluster, KEEP);
        assert!(guest.run(&format!("read -P {} 0 4k", pattern - 1)));
        assert!(guest.run(&format!("write -P {pattern} 0 4k")));
    }
    assert!(!server.log().contains("keeping the volume open"), "it is not idle, but connected");
}

#[test]
fn busy_clients_over_tcp_lose_nothing() {
    let mut cluster = single();
    cluster.create_volume("vm", "4MiB");
    cluster.snapshot(&["vm@empty"]);
    let clients = cluster.folder().join("clients").display().to_string();
    let options = ["vm", "vm@empty", "--keep-connections", "2m", "--remember-clients", &clients];
    let mut server = cluster.serve_all(&options);
    let (mut writer, mut reader) =
        (server.connect().unwrap(), server.connect_to("vm@empty").unwrap());
    let (mut history, mut random) = (History::new(512), Random::seeded(7));
    let (restarting, restarts) = mpsc::channel::<()>();
    let writing = thread::spawn(move || {
        while restarts.try_recv() == Err(TryRecvError::Empty) {
            history.write(&mut writer, &mut random).unwrap();
        }
        assert_eq!(history.check(&mut writer).unwrap().last, history.issued());
    });
    for _ in 0..3 {
        server.stop();
        server = cluster.serve_all(&options);
    }
    drop(restarting);
    writing.join().unwrap();
    assert_eq!(reader.read(0, 512).unwrap(), [0; 512]);
    assert!(reader.write(0, &[1; 512]).is_err());
}

#[test]
fn a_guest_follows_a_renamed_volume_and_takes_turns_with_another_host() {
    let (mut cluster, server, mut guest) = start();
    stop(server);
    cluster.ctl_line("volume rename vm renamed").success();
    cluster.create_volume("vm", "4MiB");
    cluster.use_other_host();
    let other = cluster.serve_all(&["renamed", "--shared"]);
    let mut target = other.connect().unwrap();
    target.write(4096, &[8; PAGE]).unwrap();
    let server = serve_guests_with(&mut cluster, KEEP);
    assert!(guest.run("read -P 7 0 4k") && guest.run("read -P 8 4k 4k"));
    target.write(4096, &[9; PAGE]).unwrap();
    stop(server);
    let _server = serve_guests_with(&mut cluster, KEEP);
    assert!(guest.run("read -P 9 4k 4k"));
}

#[test]
fn a_guest_gets_errors_for_good_if_its_volume_was_changed_meanwhile() {
    for change in ["snapshot restore vm@old", "volume delete vm --now --force"] {
        let (mut cluster, mut server, mut guest) = start();
        cluster.snapshot(&["vm@old"]);
        for change in [change, "status"] {
            stop(server);
            cluster.ctl_line(change).success();
            server = serve_guests_with(&mut cluster, KEEP);
            assert!(!guest.run("read 0 4k"));
        }
    }
}

#[test]
fn a_client_gets_errors_if_another_host_has_written_to_its_named_volume_meanwhile() {
    let mut cluster = single();
    cluster.create_volume("vm", "4MiB");
    let clients = cluster.folder().join("clients").display().to_string();
    let options = ["vm", "--keep-connections", "2m", "--remember-clients", &clients];
    let server = cluster.serve_all(&options);
    let mut client = server.connect().unwrap();
    client.write(0, &[7; PAGE]).unwrap();
    server.stop();
    cluster.use_other_host();
    let other = cluster.serve("vm");
    other.connect().unwrap().write(0, &[8; PAGE]).unwrap();
    other.stop();
    cluster.use_other_host();
    let _server = cluster.serve_all(&options);
    client.read(0, 512).unwrap_err();
}

#[test]
fn a_guest_that_was_refused_after_a_restart_is_refused_when_it_connects_again() {
    let mut cluster = single();
    cluster.create_volume("vm", "4MiB");
    let server = serve_guests_with(&mut cluster, KEEP);
    let mut guest = Qemu::connect(&cluster);
    assert!(guest.run("write 0 4k"));
    cluster.snapshot(&["vm@old"]);
    stop(server);
    cluster.ctl_line("snapshot restore vm@old").success();
    let mut server = serve_guests_with(&mut cluster, KEEP);
    assert!(!guest.run("read 0 4k"));
    server.kill9();
    let _server = serve_guests_with(&mut cluster, KEEP);
    assert!(!guest.run("write 0 4k"));
}

#[test]
fn a_restart_does_not_undo_an_eviction() {
    let (mut cluster, mut server, mut guest) = start();
    cluster.ctl_line("volume evict vm").success();
    server.stop(BOUND);
    let _server = serve_guests_with(&mut cluster, KEEP);
    assert!(!guest.run("write 0 4k"));
}

#[test]
fn clients_are_disconnected_for_a_server_that_does_not_keep_connections() {
    let (mut cluster, server, mut pinned) = start();
    let mut guest = Qemu::connect(&cluster);
    assert!(guest.run("read -P 7 0 4k"));
    let former = stop(server);
    let _server = serve_guests(&mut cluster);
    assert!(guest.run("read -P 7 0 4k") && !pinned.run("read 0 4k"));
    wait_for_line(&former, "the new server does not keep connections");
}

#[test]
fn clients_do_not_wait_for_ever() {
    let mut cluster = single();
    cluster.create_volume("vm", "4MiB");
    let server = serve_guests_with(&mut cluster, "--keep-connections 1s");
    let mut guest = Qemu::start(&cluster, "pinned", "reconnect-delay=0");
    assert!(guest.run("read 0 4k"));
    let former = stop(server);
    assert!(!guest.run("read 0 4k"));
    wait_for_line(&former, "no server has started within 1s");
}

#[test]
fn no_process_is_left_when_the_clients_have_ended() {
    let (_cluster, server, mut guest) = start();
    let former = stop(server);
    wait_for_line(&former, "clients wait for the next server");
    let log = former.log();
    let process = log.rsplit_once("process=").unwrap().1.split_whitespace().next().unwrap();
    guest.process.kill().unwrap();
    wait_until("it has ended", BOUND, || {
        fs::read_link(format!("/proc/{process}/exe")).err().ok_or("it runs")
    });
}
