//! Incremental backups with stock tools, by the commands of `docs/nbd.md`.

use std::env;
use std::fs;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, NbdClient, binary, free_port, run, tool, wait_until};

const BOUND: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;

/// The commands of the section about backups, in their order.
fn commands() -> Vec<String> {
    let guide = fs::read_to_string(crate::root().join("docs/nbd.md")).unwrap();
    let (_, section) = guide.split_once("## Incremental backups\n").expect("the section");
    let section = section.split("\n## ").next().unwrap();
    let blocks = section.split("```sh node2\n").skip(1);
    blocks.map(|block| block.split("```").next().unwrap().to_owned()).collect()
}

/// What has changed since a snapshot: offset and length of each range.
fn changes(uri: &str, since: &str) -> Vec<(u64, u64)> {
    let map = format!("--map=qemu:dirty-bitmap:{since}");
    let outcome = run(&tool("nbdinfo"), ["--json", &map, uri], BOUND).success();
    let map: Value = serde_json::from_str(&outcome.stdout).unwrap();
    let dirty = map.as_array().unwrap().iter().filter(|extent| extent["type"] == 1);
    let range = |extent: &Value| (extent["offset"].as_u64(), extent["length"].as_u64());
    dirty.map(range).map(|(at, length)| (at.unwrap(), length.unwrap())).collect()
}

#[test]
fn stock_tools_back_up_what_has_changed_and_restore_it() {
    let mut cluster = Cluster::start(&ClusterOptions::default());
    cluster.create_volume("vm", "1GiB");
    let port = free_port();
    let _server = cluster.torusblk(&["nbdserve", "--listen", &format!("127.0.0.1:{port}")]);
    let shell = |commands: &str| {
        let ours = binary("torusctl").parent().expect("a folder").display().to_string();
        let paths = format!("PATH={ours}:{}", env::var("PATH").unwrap());
        let cluster_of = format!("TORUS_CLUSTER={}", cluster.members());
        let commands = commands.replace("nbd://127.0.0.1/", &format!("nbd://127.0.0.1:{port}/"));
        let folder = cluster.folder().display();
        let line = format!("set -euo pipefail; cd '{folder}'; {commands}");
        run(&tool("env"), [&paths, &cluster_of, "bash", "-c", &line], BOUND).success()
    };
    let commands = commands();
    let [serve, monday, tuesday, restore] = &commands[..] else { panic!("{commands:?}") };
    assert_eq!(serve, "torusblk nbdserve &\n");

    let connect = || NbdClient::connect(port, "vm");
    let mut client = wait_until("the volume is served", BOUND, connect);
    for at in [0, 100 * MIB, 200 * MIB, 1023 * MIB] {
        client.write(at, &[1; 1 << 20]).unwrap();
    }
    shell(monday);
    client.write(100 * MIB + 8192, &[2; 4096]).unwrap();
    client.write(500 * MIB, &[2; 1 << 20]).unwrap();
    client.trim(200 * MIB, 1 << 20).unwrap();
    let uri = |name: &str| format!("nbd://127.0.0.1:{port}/{name}");
    let changed = [(100 * MIB + 8192, 4096), (200 * MIB, MIB), (500 * MIB, MIB)];
    assert_eq!(changes(&uri("vm"), "monday"), changed, "writes that are not stored yet count");

    // `torusctl snapshot delete` is the last command, but the rest of this test compares.
    let tuesday = tuesday.replace("torusctl snapshot delete vm@monday\n", "");
    shell(&tuesday);
    client.write(0, &[3; 1 << 20]).unwrap();
    assert_eq!(changes(&uri("vm@tuesday"), "monday"), changed);
    assert_eq!(changes(&uri("vm"), "tuesday"), [(0, MIB)]);
    let size = fs::metadata(cluster.folder().join("tuesday.qcow2")).unwrap().len();
    assert!(size < 4 * MIB, "the second backup has {size} bytes");

    shell(restore);
    let compare = ["compare", "-f", "raw", "-F", "raw", &uri("vm@tuesday"), &uri("restored")];
    run(&tool("qemu-img"), compare, BOUND).success();
}
