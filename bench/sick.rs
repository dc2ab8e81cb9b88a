//! The program of `bench/sick`. A client reads and commits 4 KiB at a time, while one host of the lab is sick.
#![expect(clippy::print_stdout, clippy::expect_used, reason = "a benchmark prints, or panics")]
#![expect(clippy::disallowed_methods, reason = "the client and the observer keep a pace")]

use std::thread;
use std::time::Duration;

use torus_tests::lab::{Fault, Lab, ip};
use torus_tests::{NbdClient, Random, Stopwatch};

const FILLED_MIB: u64 = 32;
const SETTLING: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
enum Sickness {
    Dead,
    /// This system call takes so many milliseconds.
    Disk(&'static str, u64),
    Link(Fault),
    CutFromClient,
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
];

fn main() {
    let names: Vec<_> = std::env::args().skip(1).collect();
    let is_chosen = |name: &str| names.is_empty() || names.iter().any(|it| it == name);
    println!("{:16}{:>10}{:>12}{:>12}  named", "", "before", "after 30 s", "longest");
    for &(name, host, sickness) in ROWS.iter().filter(|row| is_chosen(row.0)) {
        println!("{name:16}{}", measure(host, sickness));
    }
    if is_chosen("round-trips") {
        count_round_trips();
    }
}

fn measure(host: u8, sickness: Sickness) -> String {
    let mut lab = Lab::start(3);
    let (_server, mut disk) = lab.serve(lab.client);
    (0..FILLED_MIB).for_each(|at| disk.write(at << 20, &vec![7; 1 << 20]).expect("a write"));
    disk.flush().expect("a flush");
    let before = work(&lab, &mut disk, Duration::from_secs(10));
    lab.let_lead(1);
    let mut _tracer = None;
    match sickness {
        Sickness::Dead => drop(lab.daemons.remove(&host)),
        Sickness::Disk(call, ms) => {
            _tracer = Some(lab.slow_down(host, call, Duration::from_millis(ms)))
        }
        Sickness::CutFromClient => lab.wire.spoil_path(host, lab.client, Fault::Cut),
        Sickness::Link(fault) => lab.wire.spoil_link(host, fault),
    }
    thread::scope(|scope| {
        let named = scope.spawn(|| codes_that_name(&lab, host));
        let [early, late] = [SETTLING; 2].map(|time| work(&lab, &mut disk, time));
        let longest = early.iter().chain(&late).copied().fold(0.0, f64::max);
        let [before, late] = [before, late].map(|it| it.iter().sum::<f64>() / it.len() as f64);
        format!(
            "{before:7.1} ms{late:9.1} ms{longest:9.0} ms  {}",
            named.join().expect("an observer")
        )
    })
}

/// The milliseconds of each request.
fn work(lab: &Lab, disk: &mut NbdClient, time: Duration) -> Vec<f64> {
    let (watch, mut random, mut times) = (Stopwatch::start(), Random::seeded(1), Vec::new());
    while watch.elapsed() < time {
        lab.drop_caches();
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

/// The problems that name a host within a minute, each with its time.
fn codes_that_name(lab: &Lab, host: u8) -> String {
    let (watch, mut found) = (Stopwatch::start(), Vec::<String>::new());
    while watch.elapsed() < 2 * SETTLING {
        for problem in lab.json("health")["problems"].as_array().into_iter().flatten() {
            let [code, message] =
                ["code", "message"].map(|it| problem[it].as_str().unwrap_or_default());
            if message.contains(&ip(host)) && !found.iter().any(|it| it.starts_with(code)) {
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
        let (mut server, disk) = lab.serve(lab.client);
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
        drop(disk);
        server.stop(SETTLING);
        [open, snapshot, status, create]
    };
    let near = times("near");
    (1..=3).for_each(|host| lab.wire.spoil_link(host, Fault::RoundTrip(ROUND_TRIP)));
    let far = times("far");
    for (at, name) in ["open", "snapshot", "status", "create"].into_iter().enumerate() {
        let count = far[at].saturating_sub(near[at]).div_duration_f64(ROUND_TRIP);
        println!("{name:16}{count:7.0} round trips");
    }
}
