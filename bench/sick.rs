//! The program of `bench/sick`. A client reads and commits 4 KiB at a time, while one host of the lab is sick.
#![expect(clippy::print_stdout, reason = "a benchmark prints")]
#![expect(clippy::disallowed_methods, reason = "the client and the observer keep a pace")]

use std::thread;
use std::time::Duration;

use torus_tests::lab::{Fault, Lab, ip};
use torus_tests::{Folder, NbdClient, Process, Random, Stopwatch, inject_into, run, tool};

const FILLED_MIB: u64 = 32;
const SETTLING: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
enum Sickness {
    Dead,
    /// This system call takes so many milliseconds.
    Disk(&'static str, u64),
    Link(Fault),
    Uplink(Fault),
    CutFromClient,
    /// So many threads keep the machine busy.
    Load(usize),
}

/// Each with the sick host. Host 1 is the leader, and 4 has the client.
const ROWS: &[(&str, u8, Sickness)] = &[
    ("killed", 3, Sickness::Dead),
    ("syncs-500ms", 3, Sickness::Disk("fdatasync", 500)),
    ("syncs-4s", 3, Sickness::Disk("fdatasync", 4000)),
    ("reads-900ms", 3, Sickness::Disk("pread64", 900)),
    ("silent", 3, Sickness::Link(Fault::Cut)),
    ("silent-leader", 1, Sickness::Link(Fault::Cut)),
    ("cut-from-leader", 1, Sickness::CutFromClient),
    ("mtu-at-leader", 1, Sickness::Link(Fault::Mtu(1400))),
    ("loss-5%", 3, Sickness::Link(Fault::LossPercent(5))),
    ("flapping-4s", 3, Sickness::Link(Fault::Flapping(Duration::from_secs(4)))),
    ("distance-200ms", 3, Sickness::Link(Fault::RoundTrip(Duration::from_millis(200)))),
    ("link-2mbit", 3, Sickness::Link(Fault::Mbit(2))),
    ("load-20", 3, Sickness::Load(20)),
];

/// What all hosts have.
const EVERYWHERE: &[(&str, Sickness)] = &[
    ("sound", Sickness::Load(0)),
    ("distance-2ms", Sickness::Link(Fault::RoundTrip(Duration::from_millis(2)))),
    ("distance-20ms", Sickness::Link(Fault::RoundTrip(Duration::from_millis(20)))),
    ("distance-200ms", Sickness::Link(Fault::RoundTrip(Duration::from_millis(200)))),
    ("loss-1%", Sickness::Link(Fault::LossPercent(1))),
    ("loss-5%", Sickness::Link(Fault::LossPercent(5))),
    ("syncs-10ms", Sickness::Disk("fdatasync", 10)),
    ("syncs-500ms", Sickness::Disk("fdatasync", 500)),
];

/// What each host in turn gets in the middle of a stream, while it is the leader.
const IN_STREAMS: &[(&str, Sickness)] = &[
    ("killed", Sickness::Dead),
    ("silent", Sickness::Link(Fault::Cut)),
    ("syncs-4s", Sickness::Disk("fdatasync", 4000)),
    ("uplink-2mbit", Sickness::Uplink(Fault::Mbit(2))),
];

/// The code and the message of each.
type Problems = Vec<[String; 2]>;

fn main() {
    let names: Vec<_> = std::env::args().skip(1).collect();
    let is_chosen = |name: &str| names.is_empty() || names.iter().any(|it| it == name);
    println!("{:16}{:>10}{:>12}{:>12}  named", "", "before", "after 30 s", "longest");
    if let [option, port, osd] = &names[..]
        && option == "--ceph"
    {
        let row = measure_ceph(port.parse().expect("a port"), osd.parse().expect("a process"));
        return println!("ceph-syncs-500ms{row}");
    }
    for &(name, host, sickness) in ROWS.iter().filter(|row| is_chosen(row.0)) {
        println!("{name:16}{}", measure(host, sickness));
    }
    if is_chosen("everywhere") {
        println!("{:16}{:>10}{:>12}{:>15}  problems", "everywhere", "flush", "longest", "writes");
        for &(name, sickness) in EVERYWHERE {
            println!("{name:16}{}", measure_everywhere(sickness));
        }
    }
    if is_chosen("streams") {
        for ms in [2, 10, 40] {
            println!("stream at {ms:2} ms{:7.0} MiB/s", measure_stream(Duration::from_millis(ms)));
        }
    }
    if is_chosen("in-streams") {
        for &(name, sickness) in IN_STREAMS {
            let times = [1, 2, 3].map(|host| longest_in_stream(host, sickness));
            println!("{name:16}{:31.0} ms  in a stream", longest(&times));
        }
    }
    if is_chosen("round-trips") {
        count_round_trips();
    }
}

fn measure(host: u8, sickness: Sickness) -> String {
    let mut lab = Lab::start(3);
    let (_server, mut disk) = lab.serve(lab.client);
    fill(&mut disk, FILLED_MIB);
    let before = work(&mut disk, SETTLING / 3, || lab.drop_caches());
    lab.let_lead(1);
    let _tracer = infect(&mut lab, host, sickness);
    // Load must raise no problem at all.
    let name = if let Sickness::Load(_) = sickness { String::new() } else { ip(host) };
    let working = || work(&mut disk, SETTLING, || lab.drop_caches());
    observe(&before, working, || codes_with(&name, || problems(&lab)))
}

fn measure_ceph(port: u16, osd: u32) -> String {
    let (mut disk, logs) = (NbdClient::connect(port, "disk").expect("qemu-nbd"), Folder::create());
    fill(&mut disk, FILLED_MIB);
    let before = work(&mut disk, SETTLING / 3, || ());
    let _tracer = inject_into(osd, logs.path(), None, "fdatasync:delay_enter=500000");
    let problems = || {
        let health = run(&tool("ceph"), ["health", "detail"], SETTLING).success();
        vec![["ceph health".to_owned(), health.stdout]]
    };
    observe(&before, || work(&mut disk, SETTLING, || ()), || codes_with("osd.2", problems))
}

fn measure_everywhere(sickness: Sickness) -> String {
    const WRITTEN_MIB: u32 = 16;
    let mut lab = Lab::start(3);
    let (_server, mut disk) = lab.serve(lab.client);
    let _tracers = [1, 2, 3].map(|host| infect(&mut lab, host, sickness));
    let watch = Stopwatch::start();
    fill(&mut disk, WRITTEN_MIB.into());
    let rate = f64::from(WRITTEN_MIB) / watch.elapsed().as_secs_f64();
    let flushes: Vec<_> = work(&mut disk, SETTLING * 3 / 2, || ()).into_iter().step_by(2).collect();
    let codes: Vec<_> = problems(&lab).into_iter().map(|[code, _]| code).collect();
    format!(
        "{:7.1} ms{:9.0} ms{rate:9.1} MiB/s  {}",
        mean(&flushes),
        longest(&flushes),
        codes.join(", ")
    )
}

/// The MiB/s of writes without flushes, if all hosts are this far from the client.
fn measure_stream(round_trip: Duration) -> f64 {
    let lab = Lab::start(3);
    let (_server, mut disk) = lab.serve(lab.client);
    (1..=3).for_each(|host| lab.wire.spoil_path(host, lab.client, Fault::RoundTrip(round_trip)));
    // TCP must open its window first.
    fill(&mut disk, FILLED_MIB);
    let (watch, data, count) = (Stopwatch::start(), vec![7; 1 << 20], 4 * FILLED_MIB);
    (0..count).for_each(|at| disk.write((at % FILLED_MIB) << 20, &data).expect("a write"));
    disk.flush().expect("a flush");
    count as f64 / watch.elapsed().as_secs_f64()
}

/// The milliseconds of the longest write or flush of a stream, which the peers pass on until one of them falls sick.
fn longest_in_stream(host: u8, sickness: Sickness) -> f64 {
    let mut lab = Lab::start(3);
    let (_server, mut disk) = lab.serve(lab.client);
    lab.let_lead(host);
    fill(&mut disk, FILLED_MIB);
    let (data, mut times, mut _tracer) = (vec![7; 1 << 20], Vec::new(), None);
    for at in 0..3 * FILLED_MIB {
        if at == FILLED_MIB / 2 {
            _tracer = infect(&mut lab, host, sickness);
        }
        let write = Stopwatch::start();
        disk.write((at % FILLED_MIB) << 20, &data).expect("a write");
        times.push(write.elapsed().as_secs_f64() * 1000.0);
        if (at + 1) % FILLED_MIB == 0 {
            let flush = Stopwatch::start();
            disk.flush().expect("a flush");
            times.push(flush.elapsed().as_secs_f64() * 1000.0);
        }
    }
    longest(&times)
}

/// A disk is slow until the result is dropped.
fn infect(lab: &mut Lab, host: u8, sickness: Sickness) -> Option<Process> {
    match sickness {
        Sickness::Dead => drop(lab.daemons.remove(&host)),
        Sickness::Disk(call, ms) => {
            return Some(lab.slow_down(host, call, Duration::from_millis(ms)));
        }
        Sickness::CutFromClient => lab.wire.spoil_path(host, lab.client, Fault::Cut),
        Sickness::Link(fault) => lab.wire.spoil_link(host, fault),
        Sickness::Uplink(fault) => lab.wire.spoil_uplink(host, fault),
        Sickness::Load(threads) => {
            let watch = Stopwatch::start();
            for _ in 0..threads {
                thread::spawn(move || while watch.elapsed() < 2 * SETTLING {});
            }
        }
    }
    None
}

fn observe(
    before: &[f64],
    mut work: impl FnMut() -> Vec<f64>,
    name: impl FnOnce() -> String + Send,
) -> String {
    thread::scope(|scope| {
        let (named, early, late) = (scope.spawn(name), work(), work());
        let (longest, named) =
            (longest(&early).max(longest(&late)), named.join().expect("an observer"));
        format!("{:7.1} ms{:9.1} ms{longest:9.0} ms  {named}", mean(before), mean(&late))
    })
}

fn fill(disk: &mut NbdClient, mebibytes: u64) {
    (0..mebibytes).for_each(|at| disk.write(at << 20, &vec![7; 1 << 20]).expect("a write"));
    disk.flush().expect("a flush");
}

/// The milliseconds of each request. Commits and reads take turns.
fn work(disk: &mut NbdClient, time: Duration, prepare: impl Fn()) -> Vec<f64> {
    let (watch, mut random, mut times) = (Stopwatch::start(), Random(1), Vec::new());
    while watch.elapsed() < time {
        prepare();
        let (offset, request) = (random.within(0..FILLED_MIB << 8) << 12, Stopwatch::start());
        match times.len() % 2 {
            0 => disk.write_through(offset, &[1; 4096]).expect("a write"),
            _ => drop(disk.read(offset, 4096).expect("a read")),
        }
        times.push(request.elapsed().as_secs_f64() * 1000.0);
        thread::sleep(Duration::from_millis(20));
    }
    times
}

fn mean(times: &[f64]) -> f64 {
    times.iter().sum::<f64>() / times.len() as f64
}

fn longest(times: &[f64]) -> f64 {
    times.iter().copied().fold(0.0, f64::max)
}

fn problems(lab: &Lab) -> Problems {
    let health = lab.json("health");
    let all = health["problems"].as_array().into_iter().flatten();
    all.map(|it| ["code", "message"].map(|key| it[key].as_str().expect("a text").to_owned()))
        .collect()
}

/// The problems that mention `name` within a minute, each with its time.
fn codes_with(name: &str, problems: impl Fn() -> Problems) -> String {
    let (watch, mut found) = (Stopwatch::start(), Vec::<String>::new());
    while watch.elapsed() < 2 * SETTLING {
        for [code, message] in problems() {
            if message.contains(name) && !found.iter().any(|it| it.starts_with(&code)) {
                found.push(format!("{code} {} s", watch.elapsed().as_secs()));
            }
        }
        thread::sleep(Duration::from_secs(2));
    }
    found.join(", ")
}

/// How much longer commands take if all hosts are far apart, in round trips.
fn count_round_trips() {
    const ROUND_TRIP: Duration = Duration::from_millis(100);
    let lab = Lab::start(3);
    let times = |name: &str| {
        let watch = Stopwatch::start();
        let (mut server, mut disk) = lab.serve(lab.client);
        let open = watch.elapsed();
        let lines = [
            format!("snapshot create db@{name}"),
            "status".to_owned(),
            format!("volume create {name} 4MiB"),
        ];
        let [snapshot, status, create] = lines.map(|line| {
            let watch = Stopwatch::start();
            lab.ctl(&line).success();
            watch.elapsed()
        });
        disk.write_through(0, &[1; 4096]).expect("a write");
        server.kill9();
        let watch = Stopwatch::start();
        let (mut server, _) = lab.serve(lab.client);
        let recovery = watch.elapsed();
        server.stop(SETTLING);
        [open, recovery, snapshot, status, create]
    };
    let near = times("near");
    (1..=3).for_each(|host| lab.wire.spoil_link(host, Fault::RoundTrip(ROUND_TRIP)));
    let far = times("far");
    for (at, name) in ["open", "recovery", "snapshot", "status", "create"].into_iter().enumerate() {
        let count = far[at].saturating_sub(near[at]).div_duration_f64(ROUND_TRIP);
        println!("{name:16}{count:7.0} round trips");
    }
}
