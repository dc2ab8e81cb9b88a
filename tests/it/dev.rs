//! `torusd --dev`: Torus is tried with one command, and leaves nothing behind.

use std::env;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use torus_tests::{Folder, NbdClient, Process, binary, free_port, run, tool, wait_until};

use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(60);
/// Whoever presses Ctrl-C does not wait longer.
const PROMPTLY: Duration = Duration::from_secs(5);
const VOLUME_SIZE: u64 = 1 << 30;

/// Runs a line of a shell in a folder, with our programs in reach.
#[track_caller]
fn shell(folder: &Path, line: &str) -> String {
    let ours = binary("torusctl").parent().expect("a folder").display().to_string();
    let path = format!("{ours}:{}", env::var("PATH").unwrap_or_default());
    let line = format!("cd {} && {line}", folder.display());
    let arguments = ["-i", &format!("PATH={path}"), "bash", "-c", &line];
    let outcome = run(&tool("env"), arguments, BOUND);
    assert_eq!(outcome.code, 0, "{line}: {outcome}");
    outcome.stdout
}

#[track_caller]
fn assert_empty(folder: &Path) {
    let found: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn what_it_proposes_works_and_nothing_is_written_to_disk() {
    let folder = Folder::create();
    let (its, ours) = (folder.path().join("its"), folder.path().join("ours"));
    fs::create_dir(&its).unwrap();
    fs::create_dir(&ours).unwrap();
    let (nbd, port) = (free_port(), free_port());
    let mut command = Command::new(binary("torusd"));
    command.current_dir(&its).env("TMPDIR", &its).env("HOME", &its);
    command.args(["--dev", "--nbd-address", &format!("127.0.0.1:{nbd}")]);
    command.args(["--peer-address", &format!("127.0.0.1:{port}")]);
    let mut daemon = Process::start("torusd", &mut command, &folder.path().join("torusd.log"));
    let banner = wait_until("it says what to try", BOUND, || {
        let log = daemon.log();
        assert!(daemon.ended().is_none(), "{log}");
        if log.contains("volume create more") && log.ends_with("\n\n") { Ok(log) } else { Err(log) }
    });
    assert!(banner.contains("ALL DATA IS LOST"), "{banner}");

    let image: Vec<u8> = (0..5_u32 << 20).map(|index| (index / 1000).to_le_bytes()[0]).collect();
    fs::write(ours.join("disk.img"), &image).unwrap();
    let (_, proposals) = banner.split_once("Try:\n").expect("commands");
    let proposals: Vec<_> = proposals.lines().filter(|line| !line.is_empty()).collect();
    assert_eq!(proposals.len(), 4, "{banner}");
    for line in proposals {
        // What stands in parentheses is for people.
        shell(&ours, line.split("    (").next().unwrap_or(line));
    }
    let uri = format!("nbd://127.0.0.1:{nbd}/dev");
    assert_eq!(shell(&ours, &format!("nbdinfo --size {uri}")).trim(), VOLUME_SIZE.to_string());
    shell(&ours, &format!("nbdcopy {uri} copy && cmp -n {} disk.img copy", image.len()));

    // Programs of a cluster find one: they reach the blocks as well as the metadata.
    let ctl = format!("torusctl --insecure -C 127.0.0.1:{port}");
    shell(&ours, &format!("{ctl} volume import disk.img imported"));
    shell(&ours, &format!("{ctl} volume export imported - | cmp disk.img -"));
    let status = shell(&ours, &format!("{ctl} --json status"));
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["health"], "healthy", "{status}");
    assert_eq!(status["volumes"]["count"], 3, "{status}");

    let mut client = NbdClient::connect(nbd, "more").unwrap();
    client.write(0, &[7; 4096]).unwrap();
    assert_eq!(client.read(0, 4096).unwrap(), [7; 4096]);
    assert_empty(&its);
    daemon.interrupt();
    assert_eq!(daemon.wait(PROMPTLY), 0, "{}", daemon.log());
    assert_empty(&its);
}

#[test]
fn what_makes_no_sense_with_it_is_refused() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap().local_addr();
    let taken = TcpListener::bind(taken.unwrap()).unwrap();
    let nbd = taken.local_addr().unwrap().to_string();
    let cases: [(&[&str], i32, &str); 5] = [
        (&["--dev", "--join", "127.0.0.1:1"], USAGE, "--join"),
        (&["--dev", "--data-dir", "data"], USAGE, "--data-dir"),
        (&["--dev", "--size", "80%"], USAGE, "amount of memory"),
        (&["--dev", "--size", "1MiB"], USAGE, "32.0 MiB or more"),
        (&["--dev", "--nbd-address", &nbd], FAILURE, "choose another port"),
    ];
    for (arguments, code, part) in cases {
        assert_refused(&run(&binary("torusd"), arguments, BOUND), code, part);
    }
}
