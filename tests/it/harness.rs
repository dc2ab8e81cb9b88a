//! Tests the harness's client and history against a stock NBD server.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;
use std::time::Duration;

use torus_tests::{History, NbdClient, PAGE, Process, Random, free_port, tool, wait_until};

const BOUND: Duration = Duration::from_secs(20);

#[test]
fn the_history_accepts_a_stock_server_and_notices_a_changed_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("disk.img");
    File::create(&path).unwrap().set_len(8 << 20).unwrap();
    let port = free_port();
    let mut command = Command::new(tool("qemu-nbd"));
    command.args([
        "-f",
        "raw",
        "-t",
        "-e",
        "2",
        "-x",
        "disk",
        "-b",
        "127.0.0.1",
        "-p",
        &port.to_string(),
    ]);
    command.arg(&path);
    let mut server = Process::start("qemu-nbd", &mut command, &folder.path().join("qemu-nbd.log"));
    let connect = || NbdClient::connect(port, "disk");
    let mut client = wait_until("qemu-nbd serves", BOUND, connect);
    assert_eq!(client.size(), 8 << 20);
    assert!(NbdClient::connect(port, "nowhere").is_err());

    let mut history = History::new((8 << 20) / PAGE as u64);
    let mut random = Random(5);
    history.flushed_writes(&mut client, &mut random, 100).unwrap();
    let prefix = history.check(&mut client).unwrap();
    assert_eq!((prefix.last, prefix.flushed), (100, 100));
    client.write_zeroes(0, 4096).unwrap();
    client.trim(4096, 4096).unwrap();
    assert!(client.read(8 << 20, 4096).is_err(), "beyond the end");
    drop(client);
    server.kill9();

    let mut bytes = fs::read(&path).unwrap();
    bytes.fill(0);
    File::create(&path).unwrap().write_all(&bytes).unwrap();
    let mut server = Process::start("qemu-nbd", &mut command, &folder.path().join("qemu-nbd.log"));
    let mut client = wait_until("qemu-nbd serves again", BOUND, connect);
    let lost = history.check(&mut client).unwrap_err();
    assert!(lost.contains("flushed writes are lost"), "{lost}");
    server.kill9();
}

#[test]
#[should_panic(expected = "sh has panicked:\nthread 'main' panicked at here")]
fn a_panic_in_a_log_fails_the_test() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(tool("sh"));
    command.args(["-c", "echo started; echo \"thread 'main' panicked at here\""]);
    let mut process = Process::start("sh", &mut command, &folder.path().join("sh.log"));
    assert_eq!(process.wait(BOUND), 0);
    drop(folder);
}

#[test]
fn a_restarted_process_shows_only_its_own_output() {
    let folder = tempfile::tempdir().unwrap();
    for word in ["first", "second"] {
        let mut command = Command::new(tool("echo"));
        let mut process = Process::start("echo", command.arg(word), &folder.path().join("log"));
        assert_eq!(process.wait(BOUND), 0);
        assert_eq!(process.log(), format!("{word}\n"));
    }
}
