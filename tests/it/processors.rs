//! The programs run on QEMU's default processors, which lack SSE 4.2.
#![cfg(target_arch = "x86_64")]

use std::ffi::OsStr;
use std::fs;
use std::process::Command;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, Process, binary, run, tool, wait_until};

const BOUND: Duration = Duration::from_secs(120);

#[test]
fn each_program_starts_without_sse_4_2() {
    for cpu in ["qemu64", "kvm64"] {
        for program in ["torusd", "torusctl", "torusblk", "torus-csi"].map(binary) {
            let arguments =
                ["-cpu".as_ref(), cpu.as_ref(), program.as_os_str(), "--version".as_ref()];
            run::<&OsStr>(&tool("qemu-x86_64"), arguments, BOUND).success();
        }
    }
}

/// RocksDB, TLS and the checksums of blocks each choose their instructions.
#[test]
fn a_daemon_stores_a_volume_without_sse_4_2() {
    let options = ClusterOptions { daemons: 1, replication: 1, ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    cluster.stop(0);
    let native = cluster.daemon_command(0);
    let mut emulated = Command::new(tool("qemu-x86_64"));
    emulated.args(["-cpu", "qemu64"]).arg(native.get_program()).args(native.get_args());
    let mut daemon = Process::start("torusd", &mut emulated, &cluster.folder().join("qemu.log"));
    wait_until("the store is open", BOUND, || {
        let log = daemon.log();
        assert!(daemon.ended().is_none(), "{log}");
        if log.contains("the store is open") { Ok(()) } else { Err(log) }
    });

    let content = "text ".repeat(1 << 12);
    let image = cluster.folder().join("image");
    fs::write(&image, &content).unwrap();
    cluster.ctl(&["volume", "import", image.to_str().unwrap(), "disk"]).success();
    assert!(cluster.ctl(&["volume", "export", "disk", "-"]).success().stdout == content);
    assert_eq!(daemon.stop(BOUND), 0, "{}", daemon.log());
}
