//! Creates, writes, snapshots and deletes volumes over and over, and fails if a program keeps something for each.

use std::fs;
use std::path::Path;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, NbdClient, PAGE, free_port, memory_mib, wait_until};

const BOUND: Duration = Duration::from_secs(60);
/// The volumes that exist at the same time.
const BATCH: usize = 50;
/// The memory for a short entry of the audit trail, with its share of the copy that a snapshot of the metadata takes.
const AUDIT_ENTRY_BYTES: usize = 400;

/// What a process holds.
#[derive(Clone, Copy, Debug)]
struct Held {
    is_daemon: bool,
    descriptors: usize,
    /// In the data directory of a daemon.
    files: usize,
    memory_mib: usize,
}

#[test]
fn nothing_piles_up() {
    // A daemon's memory levels off only when its history of changes is full.
    let is_full_size = std::env::var_os("TORUS_TEST_SCALE").is_some();
    let batches = if is_full_size { 30_000 } else { 150 } / BATCH;
    let options =
        ClusterOptions { size: "128MiB", init: &["--block-size", "64KiB"], ..Default::default() };
    let (mut cluster, port) = (Cluster::start(&options), free_port());
    // The cache keeps the page of each volume until it is full.
    let listen = format!("127.0.0.1:{port}");
    let server = cluster.torusblk(&["nbdserve", "--listen", &listen, "--cache", "16MiB"]);
    let mut processes = vec![(server.id(), None)];
    processes.extend((0..3).map(|index| (cluster.pid(index), Some(cluster.data_dir(index)))));
    let held = || Vec::from_iter(processes.iter().map(|(pid, dir)| Held::of(*pid, dir.as_deref())));

    (0..batches / 3).for_each(|_| cycle(&cluster, port));
    let (before, entries_before) = (held(), audit_entries(&cluster));
    (batches / 3..batches).for_each(|_| cycle(&cluster, port));
    // The trail is meant to grow, and is full only after 8 MiB of text.
    let entries = audit_entries(&cluster) - entries_before;
    let audit_mib = (entries * AUDIT_ENTRY_BYTES) >> 20;
    let after = wait_until("the programs hold no more than before", BOUND, || {
        let is_flat = |(before, now): (&Held, &Held)| {
            let trail_mib = if now.is_daemon { audit_mib } else { 0 };
            now.descriptors <= before.descriptors + BATCH / 2
                && now.files <= before.files + BATCH / 2
                && (!is_full_size || now.memory_mib <= before.memory_mib * 9 / 8 + trail_mib)
        };
        let now = held();
        let text = format!(
            "with {entries} more changes in the audit trail, the server and the daemons have \
             gone from {before:?} to {now:?}"
        );
        if before.iter().zip(&now).all(is_flat) { Ok(text) } else { Err(text) }
    });
    #[expect(clippy::print_stdout, reason = "it is a result of `make test-scale`")]
    {
        println!("{after}");
    }
}

fn audit_entries(cluster: &Cluster) -> usize {
    let trail = cluster.ctl_json(&["audit"]);
    let last = trail["changes"].as_array().and_then(|changes| changes.last()).unwrap();
    last["number"].as_u64().unwrap().try_into().unwrap()
}

fn cycle(cluster: &Cluster, port: u16) {
    let names = Vec::from_iter((0..BATCH).map(|number| format!("job{number}")));
    for name in &names {
        cluster.create_volume(name, "1GiB");
        let mut disk = wait_until("it is served", BOUND, || NbdClient::connect(port, name));
        disk.write_through(0, &[1; PAGE]).unwrap();
    }
    wait_until("the volumes are closed", BOUND, || {
        let list = cluster.ctl_json(&["volume", "list"]);
        let is_closed = |volume: &serde_json::Value| volume["in_use_by"].is_null();
        if list["volumes"].as_array().unwrap().iter().all(is_closed) { Ok(()) } else { Err(list) }
    });
    cluster.ctl_line(&format!("snapshot create {}@done", names.join("@done "))).success();
    cluster.ctl_line("volume delete --now --force job*").success();
}

impl Held {
    fn of(pid: u32, data_dir: Option<&Path>) -> Self {
        Self {
            is_daemon: data_dir.is_some(),
            descriptors: fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count(),
            files: data_dir.map_or(0, files_in),
            memory_mib: memory_mib(pid),
        }
    }
}

/// A path that is no folder counts as one file.
fn files_in(path: &Path) -> usize {
    fs::read_dir(path).map_or(1, |entries| entries.flatten().map(|it| files_in(&it.path())).sum())
}
