//! The program of `bench/scale`.
#![expect(clippy::print_stdout, reason = "a benchmark prints")]
#![expect(clippy::disallowed_methods, reason = "guests keep a pace, and outages have a length")]

use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs, io, thread};

use torus_tests::{
    Cluster, Cost, Meter, NbdClient, PAGE, Process, Stopwatch, free_port, memory_mib, run,
    wait_until,
};

const BOUND: Duration = Duration::from_secs(900);
const SECOND: Duration = Duration::from_secs(1);
const HERD: usize = 500;
const SYNC_MS: u64 = 15;

fn main() {
    let names: Vec<_> = env::args().skip(1).collect();
    for (name, part) in [("copies", copies as fn()), ("herds", herds), ("chains", chains)] {
        if names.is_empty() || names.iter().any(|it| it == name) {
            part();
        }
    }
}

fn variable(name: &str) -> String {
    env::var(name).expect("bench/scale sets it")
}

fn show(what: &str, Cost { bytes, cpu_ms, .. }: Cost) -> String {
    format!("{what:24}{:9} kB{cpu_ms:8} ms of CPU time", bytes / 1000)
}

fn copies() {
    for (blocks, size) in
        [(100_000, "12800000KiB"), (1_000_000, "128000000KiB"), (10_000_000, "1280000000KiB")]
    {
        println!("{} copies", 3 * blocks);
        let mut meter = Meter::in_new_network();
        let mut cluster = Cluster::of_small_blocks(3, "128MiB");
        cluster.create_volume("first", "1MiB");
        cluster.create_volume("empty", "1MiB");
        (0..3).for_each(|index| cluster.stop(index));
        for index in 0..3 {
            let arguments = [cluster.data_dir(index).join("block"), blocks.to_string().into()];
            run(&PathBuf::from(variable("MANY_BLOCKS")), arguments, BOUND).success();
        }
        cluster.set_size(size);
        let began = Stopwatch::start();
        cluster.restart_all();
        cluster.wait_until_healthy(BOUND);
        println!("{:24}{:9.1} s", "all start and count", began.elapsed().as_secs_f64());
        // Its probes would be most of the bytes.
        cluster.pause_worker("network");
        thread::sleep(20 * SECOND);
        meter.calibrate(&mut cluster);
        let index = (cluster.leader() + 1) % 3;
        let ok_to_stop = format!("peer ok-to-stop {}", cluster.address(index));
        for (what, line, aftermath) in [
            ("volume info", "volume info empty", Duration::ZERO),
            ("ok-to-stop", &ok_to_stop, Duration::ZERO),
            ("delete a volume", "volume delete --now empty", 5 * SECOND),
        ] {
            let cost = meter.measure(&mut cluster, aftermath, |it| _ = it.ctl_line(line).success());
            println!("{}", show(what, cost));
        }
        restart(&mut cluster, &meter, index);
        println!("{:24}{:9} MiB", "memory of a daemon", memory_mib(cluster.pid((index + 1) % 3)));
    }
}

fn restart(cluster: &mut Cluster, meter: &Meter, index: usize) {
    let stop = meter.measure(cluster, 60 * SECOND, |cluster| cluster.stop(index));
    println!("{}", show("a minute without a peer", stop));
    let others =
        |cluster: &mut Cluster| cluster.cpu_ms((index + 1) % 3) + cluster.cpu_ms((index + 2) % 3);
    let (before, mut took) = (others(cluster), Duration::ZERO);
    let start = meter.measure(cluster, SECOND, |cluster| {
        let began = Stopwatch::start();
        cluster.restart(index);
        cluster.pause_worker("network");
        // Questions to the cluster would be most of the bytes.
        let mut worked = 0;
        loop {
            thread::sleep(SECOND);
            let before = std::mem::replace(&mut worked, cluster.cpu_ms(index));
            if worked < before + 100 {
                break;
            }
        }
        cluster.wait_until_healthy(BOUND);
        took = began.elapsed();
    });
    let of_others = others(cluster) - before;
    println!("{}, {of_others} on the others; healthy after {took:.1?}", show("it returns", start));
}

fn herds() {
    let mut cluster = Cluster::of_small_blocks(3, "1GiB");
    let names = Vec::from_iter((0..HERD).map(|number| format!("guest{number}")));
    names.iter().for_each(|name| cluster.create_volume(name, "1GiB"));
    cluster.create_volume("bystander", "1GiB");
    let port = free_port();
    let mut server = serve(&mut cluster, port);
    let open = |name: &String| NbdClient::connect(port, name);
    let write = |mut disk: NbdClient| disk.write_through(0, &[1; PAGE]).map(|()| disk);
    names.iter().for_each(|name| _ = open(name).and_then(write).expect("the first write"));

    let delay = cluster.folder().join("syncs");
    fs::write(&delay, [SYNC_MS, 0].map(u64::to_le_bytes).concat()).expect("our own folder");
    let (library, delay) = (variable("SLOW_SYNCS"), delay.to_string_lossy());
    let start = |cluster: &mut Cluster, index| {
        cluster.restart_with_variables(
            index,
            &[],
            &[("LD_PRELOAD", &library), ("BENCH_SYNCS", &delay)],
        );
        cluster.wait_until_healthy(BOUND);
    };
    for index in 0..3 {
        cluster.stop(index);
        start(&mut cluster, index);
    }

    let other = cluster.serve("bystander");
    let bystander = &mut other.connect().expect("the other server");
    let disks = herd("open", bystander, names.iter().collect(), open);
    let _lost = herd("first write", bystander, disks, write);
    server.kill9();
    let _server = serve(&mut cluster, port);
    let disks = herd("recover", bystander, names.iter().collect(), open);
    let mut disks = herd("first write after that", bystander, disks, write);
    for (role, offset) in [("a follower", 1), ("the leader", 0)] {
        for (fate, end) in
            [("is killed", Cluster::kill9 as fn(&mut _, _)), ("falls silent", Cluster::pause)]
        {
            let index = (cluster.leader() + offset) % 3;
            let longest = under_load(&mut disks, || end(&mut cluster, index));
            println!("{:24}the longest request takes {longest:.2?}", format!("{role} {fate}"));
            if cluster.running().any(|it| it == index) {
                cluster.kill9(index);
            }
            start(&mut cluster, index);
        }
    }
}

fn serve(cluster: &mut Cluster, port: u16) -> Process {
    let address = format!("127.0.0.1:{port}");
    let server = cluster.torusblk(&["nbdserve", "--listen", &address, "--max-connections", "1000"]);
    wait_until("the server listens", BOUND, || TcpStream::connect(&address));
    server
}

/// All guests do something at once, while one on another server commits.
fn herd<T: Send>(
    what: &str,
    bystander: &mut NbdClient,
    guests: Vec<T>,
    act: impl Fn(T) -> io::Result<NbdClient> + Sync,
) -> Vec<NbdClient> {
    let (began, act, mut longest) = (Stopwatch::start(), &act, Duration::ZERO);
    let done: Vec<_> = thread::scope(|scope| {
        let threads = Vec::from_iter(guests.into_iter().map(|it| scope.spawn(move || act(it))));
        while !threads.iter().all(|it| it.is_finished()) {
            longest = longest.max(commit(bystander));
        }
        threads.into_iter().filter_map(|it| it.join().ok()?.ok()).collect()
    });
    let (took, refused) = (began.elapsed(), HERD - done.len());
    println!("{what:24}all after {took:.1?}, {refused} refused; the bystander waits {longest:.2?}");
    done
}

/// Each guest commits once a second. Returns the longest request.
fn under_load(disks: &mut [NbdClient], fault: impl FnOnce()) -> Duration {
    let guest = |number: u32, disk: &mut NbdClient| {
        thread::sleep(SECOND * (number % 100) / 100);
        (0..15).map(|_| (commit(disk), thread::sleep(SECOND)).0).max()
    };
    thread::scope(|scope| {
        let guests =
            (0..).zip(disks).map(|(number, disk)| scope.spawn(move || guest(number, disk)));
        let guests = Vec::from_iter(guests);
        thread::sleep(3 * SECOND);
        fault();
        guests
            .into_iter()
            .filter_map(|it| it.join().expect("no guest fails"))
            .max()
            .unwrap_or_default()
    })
}

fn commit(disk: &mut NbdClient) -> Duration {
    let began = Stopwatch::start();
    disk.write_through(0, &[2; PAGE]).expect("no write fails");
    began.elapsed()
}

fn chains() {
    let meter = Meter::in_new_network();
    let (mut cluster, port) = (Cluster::of_small_blocks(3, "1GiB"), free_port());
    cluster.pause_worker("network");
    cluster.create_volume("clone0", "1GiB");
    let _server = serve(&mut cluster, port);
    for depth in 1..=100 {
        let parent = format!("clone{}", depth - 1);
        let mut disk = NbdClient::connect(port, &parent).expect("a volume");
        disk.write_through(depth << 20, &vec![1; 256 << 10]).expect("no write fails");
        cluster.snapshot(&[&format!("{parent}@base")]);
        drop(disk);
        cluster.ctl_line(&format!("volume clone {parent}@base clone{depth}")).success();
        if [10, 30, 100].contains(&depth) {
            thread::sleep(10 * SECOND);
            let census = meter.measure(&mut cluster, Duration::ZERO, |it| it.run_worker("census"));
            let open = |_: &mut _| {
                _ = NbdClient::connect(port, &format!("clone{depth}")).expect("a volume")
            };
            let opening = meter.measure(&mut cluster, Duration::ZERO, open);
            println!("{}", show(&format!("census of {depth} clones"), census));
            println!("{}", show("opening the last", opening));
        }
    }
}
