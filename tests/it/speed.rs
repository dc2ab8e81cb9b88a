//! What reads cost the disks, and what streams and garbage collection cost the client's link. It counts bytes, not time.

use std::fs;
use std::process::Command;
use std::time::Duration;

use torus_tests::lab::{Fault, Lab};
use torus_tests::{
    Cluster, ClusterOptions, NbdClient, PAGE, Process, Random, run, tool, wait_until,
};

const BOUND: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;

/// The content that a volume should have: each page is filled with one number.
struct Model(Vec<u64>);

impl Model {
    /// Writes so many MiB as a stream.
    fn fill(disk: &mut NbdClient, mebibytes: u64, random: &mut Random) -> Self {
        let model = Self(Vec::from_iter((0..mebibytes * 256).map(|_| random.draw())));
        (0..mebibytes).for_each(|at| disk.write(at * MIB, &model.bytes(at * 256, 256)).unwrap());
        disk.flush().unwrap();
        model
    }

    fn bytes(&self, page: u64, count: u64) -> Vec<u8> {
        let pages = &self.0[page.try_into().unwrap()..][..count.try_into().unwrap()];
        Vec::from_iter(pages.iter().map(|it| it.to_le_bytes().repeat(PAGE / 8))).concat()
    }

    /// Overwrites random pages, and reads some others meanwhile.
    fn scatter(&mut self, disk: &mut NbdClient, pages: u64, random: &mut Random) {
        for number in 0..pages {
            let page = random.within(0..self.0.len() as u64);
            self.0[usize::try_from(page).unwrap()] = random.draw();
            disk.write(page * PAGE as u64, &self.bytes(page, 1)).unwrap();
            if number % 16 == 0 {
                self.check(disk, random.within(0..self.0.len() as u64), 1);
            }
        }
        disk.flush().unwrap();
    }

    #[track_caller]
    fn check(&self, disk: &mut NbdClient, page: u64, count: u64) {
        let found = disk.read(page * PAGE as u64, (count * PAGE as u64).try_into().unwrap());
        assert!(found.unwrap() == self.bytes(page, count), "{count} pages from {page} on differ");
    }

    #[track_caller]
    fn check_all(&self, disk: &mut NbdClient) {
        (0..self.0.len() as u64).step_by(256).for_each(|page| self.check(disk, page, 256));
    }
}

/// The numbers in the line of a file in `/proc/PID` that has this label.
fn counters(pid: u32, file: &str, label: &str) -> Vec<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let line = text.lines().find_map(|line| line.trim().strip_prefix(label)).unwrap();
    line.split_whitespace().map(|number| number.parse().unwrap()).collect()
}

/// The bytes that the host of a process has received and sent while `work` ran.
fn traffic(process: &Process, work: impl FnOnce()) -> [u64; 2] {
    let before = counters(process.id(), "net/dev", "tun0:");
    work();
    let after = counters(process.id(), "net/dev", "tun0:");
    [0, 8].map(|field| after[field] - before[field])
}

/// Reads 512 random pages that no cache has, and then everything. Returns the disk's bytes for the former.
fn read_uncached(cluster: &mut Cluster, daemon: u32, model: &Model, random: &mut Random) -> u64 {
    cluster.wait_for_health(0);
    let server = cluster.serve("disk");
    let disk = &mut server.connect().unwrap();
    // The client learns the map and the headers. It does not cache large reads.
    model.check_all(disk);
    let data = format!("if={}", cluster.data_dir(0).join("block/data-current.blk").display());
    run(&tool("dd"), [&data, "iflag=nocache", "count=0"], BOUND).success();
    let before = counters(daemon, "io", "read_bytes:")[0];
    (0..512).for_each(|_| model.check(disk, random.within(0..model.0.len() as u64), 1));
    let read = counters(daemon, "io", "read_bytes:")[0] - before;
    model.check_all(disk);
    server.stop();
    read
}

#[test]
fn uncached_reads_are_direct_where_that_is_allowed() {
    let options =
        ClusterOptions { daemons: 1, replication: 1, size: "256MiB", ..Default::default() };
    let (mut cluster, random) = (Cluster::start(&options), &mut Random::seeded(1));
    cluster.create_volume("disk", "32MiB");
    let server = cluster.serve("disk");
    let mut model = Model::fill(&mut server.connect().unwrap(), 32, random);
    model.scatter(&mut server.connect().unwrap(), 2048, random);
    server.stop();
    let reads_directly = |cluster: &Cluster| cluster.peers()[0]["reads_directly"] == true;

    let pid = cluster.pid(0);
    let read = read_uncached(&mut cluster, pid, &model, random);
    if reads_directly(&cluster) {
        assert!(read <= 512 * PAGE as u64 * 3 / 2, "512 pages took {read} bytes from the disk");
    } else {
        // It depends on the machine, but there must be a reason.
        assert!(
            cluster.said(0).contains("use threads and the page cache why="),
            "{}",
            cluster.said(0)
        );
    }

    cluster.stop(0);
    cluster.restart_with(0, &["--buffered-reads"]);
    let pid = cluster.pid(0);
    read_uncached(&mut cluster, pid, &model, random);
    assert!(!reads_directly(&cluster));

    cluster.stop(0);
    let (daemon, mut strace) = (cluster.daemon_command(0), Command::new(tool("strace")));
    strace.args(["-D", "-f", "-o", "/dev/null", "--seccomp-bpf", "-e", "trace=io_uring_setup"]);
    strace.args(["-e", "inject=io_uring_setup:error=EPERM"]).arg(daemon.get_program());
    strace.args(daemon.get_args().filter(|it| *it != "--buffered-reads"));
    let mut daemon = Process::start("torusd", &mut strace, &cluster.folder().join("forbidden.log"));
    read_uncached(&mut cluster, daemon.id(), &model, random);
    assert!(!reads_directly(&cluster) && daemon.log().contains("use threads"), "{}", daemon.log());
    assert_eq!(daemon.stop(BOUND), 0);
}

#[test]
#[ignore = "needs root"]
fn a_stream_leaves_its_client_once_unless_the_peers_cannot_reach_each_other() {
    let (lab, random) = (Lab::start(3), &mut Random::seeded(2));
    let (mut server, mut disk) = lab.serve(lab.client);
    // On a busy machine, a late reply makes the client send all copies for a while.
    for leader in [2, 1] {
        lab.let_lead(leader);
        wait_until("a stream is sent once, and never by the leader", BOUND, || {
            let mut passed_on = 0;
            let [_, sent] = traffic(&server, || {
                let fill = || _ = Model::fill(&mut disk, 48, random);
                [_, passed_on] = traffic(&lab.daemons[&leader], fill);
            });
            let is_right = sent <= 48 * MIB * 3 / 2 && passed_on <= 8 * MIB;
            if is_right { Ok(()) } else { Err(format!("{sent} bytes, and {passed_on}")) }
        });
    }
    // One of these paths is in the chain, whatever its order is.
    [1, 2].into_iter().for_each(|host| lab.wire.spoil_path(host, 3, Fault::Cut));
    let model = Model::fill(&mut disk, 16, random);
    drop(disk);
    lab.wire.mend();
    server.stop(BOUND);
    let (_server, mut disk) = lab.serve(lab.client);
    model.check_all(&mut disk);
    lab.ctl("wait --healthy").success();
    lab.ctl("scrub").success();
}

#[test]
#[ignore = "needs root"]
fn the_peers_collect_garbage_without_the_client_also_when_one_dies() {
    let (mut lab, random) = (Lab::start(3), &mut Random::seeded(3));
    // That leaves little room for garbage.
    lab.ctl("volume resize db 128MiB").success();
    let (mut server, mut disk) = lab.serve(lab.client);
    let mut model = Model::fill(&mut disk, 128, random);
    model.scatter(&mut disk, 8192, random);
    // From now on, 16 MiB cannot be written without copying more than that.
    wait_until("only headers come back", BOUND, || {
        let [received, sent] = traffic(&server, || model.scatter(&mut disk, 4096, random));
        if received <= 8 * MIB && sent <= 4 * 16 * MIB {
            Ok(())
        } else {
            Err(format!("{received} bytes received, {sent} sent"))
        }
    });
    // Garbage collection goes on after the last write.
    drop(lab.daemons.remove(&2));
    model.scatter(&mut disk, 4096, random);
    drop(disk);
    server.stop(BOUND);
    let (_server, mut disk) = lab.serve(lab.client);
    model.check_all(&mut disk);
}
