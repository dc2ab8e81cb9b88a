//! A careless operator gives random commands while hosts are down, and no volume that works may stop. Then a second
//! operator does only what `health` says, and must get a healthy cluster with all data. `make soak-operator` runs more
//! seeds.

use serde_json::Value;
use torus_tests::{Random, Stopwatch};

use super::*;

const HOSTS: u64 = 4;
const ROUNDS: usize = 5;
/// After that, the operator interrupts a command.
const PATIENCE: Duration = Duration::from_secs(20);
/// Each is filled with its first letter.
const VOLUMES: [&str; 3] = ["db", "two", "one"];

#[test]
fn no_command_stops_a_volume_and_the_advice_leads_back() {
    let mut random = Random::seeded(1);
    let cluster = &mut start(HOSTS.try_into().unwrap(), 3, &[]);
    for (volume, copies) in [("two", 2), ("one", 1)] {
        cluster.fill(volume, 2, &volume[..1]);
        cluster
            .ctl_line(&format!("volume set {volume} --replication {copies} --home none"))
            .success();
    }
    cluster.ctl_line("cluster set heal-after 10s").success();
    cluster.wait_until_healthy(BOUND);
    for _ in 0..ROUNDS {
        inject_fault(cluster, &mut random);
        let working = working_volumes(cluster);
        let first = draw_command(cluster, &mut random);
        let lines = match random.within(0..4) {
            0 => vec![first.clone(), first],
            1 => vec![first, draw_command(cluster, &mut random)],
            _ => vec![first],
        };
        println!(
            "with {:?} up and {working:?} working: {lines:?}",
            Vec::from_iter(cluster.running())
        );
        try_commands(cluster, &lines, working);
    }
    follow_advice(cluster);
    for volume in VOLUMES {
        cluster.assert_filled(volume, 2, &volume[..1]);
        try_volume(cluster, volume).unwrap();
    }
}

fn pick<T: Clone>(random: &mut Random, all: &[T]) -> T {
    all[usize::try_from(random.within(0..all.len() as u64)).unwrap()].clone()
}

fn inject_fault(cluster: &mut Cluster, random: &mut Random) {
    let running: Vec<_> = cluster.running().collect();
    if random.within(0..3) == 0 || running.len() <= 2 {
        cluster.restart_all();
    } else {
        cluster.kill9(pick(random, &running));
    }
    let running = Vec::from_iter(cluster.running().map(|index| cluster.address(index)));
    // Without a majority, nobody notices.
    ask_until(cluster, "peer", |peer| {
        let runs = running.iter().any(|address| peer["address"] == *address);
        peer["state"] == if runs { "up" } else { "down" }
    });
}

/// The list of peers or volumes, once it `is_settled` for all of them or the patience has ended.
fn ask_until(cluster: &Cluster, noun: &str, is_settled: impl Fn(&Value) -> bool) -> Vec<Value> {
    let watch = Stopwatch::start();
    wait_until("the list is settled", BOUND, || {
        let listed = cluster.ctl_line(&format!("--json {noun} list"));
        let list: Value = serde_json::from_str(&listed.stdout).unwrap_or_default();
        let all = list[format!("{noun}s")].as_array().cloned().unwrap_or_default();
        let has_settled = !all.is_empty() && all.iter().all(&is_settled);
        if has_settled || watch.elapsed() > PATIENCE { Ok(all) } else { Err(listed) }
    })
}

/// Those that pass a trial. It spares itself the wait for those that are said not to work.
fn working_volumes(cluster: &mut Cluster) -> Vec<&'static str> {
    let list = ask_until(cluster, "volume", |volume| volume["state"] != "unknown");
    let is_said_to_work = |name: &&str| {
        let works = |state: &Value| *state == "healthy" || *state == "degraded";
        list.iter().any(|volume| volume["name"] == *name && works(&volume["state"]))
    };
    let claimed = VOLUMES.into_iter().filter(is_said_to_work);
    claimed
        .filter(|name| try_volume(cluster, name).inspect_err(|it| println!("{it}")).is_ok())
        .collect()
}

fn draw_command(cluster: &Cluster, random: &mut Random) -> String {
    let number = random.within(0..HOSTS);
    let host = format!("127.0.0.{}", number + 1);
    let force = pick(random, &["", " --force", " --force", " --force --lose-data"]);
    let copies = random.within(1..5);
    let index = usize::try_from(number).unwrap();
    match random.within(0..12) {
        0 => format!("peer drain {host}:all"),
        1..4 => format!("peer remove {host}:all{force}"),
        4 => format!("peer add {}", cluster.address(index)),
        5 => format!("member remove {host}:all"),
        6 => format!("member voters {}", pick(random, &[1, 3, 5])),
        7 => format!("peer promote {host}"),
        8 => format!("cluster set copies {copies}"),
        9 => format!("volume set {} --replication {copies}", pick(random, &VOLUMES)),
        _ => format!("cluster maintenance on --host {host} --wait --timeout 1s --force"),
    }
}

/// Gives the commands at once, and stops each host that gets its turn without a warning.
fn try_commands(cluster: &mut Cluster, lines: &[String], mut working: Vec<&str>) {
    let begin = |line: &String| cluster.ctl_begin(&Vec::from_iter(line.split(' ')));
    let mut commands: Vec<_> = lines.iter().map(begin).collect();
    let watch = Stopwatch::start();
    wait_until("the commands end", BOUND, || {
        let have_ended = commands.iter_mut().all(|command| command.ended().is_some());
        (have_ended || watch.elapsed() > PATIENCE).then_some(()).ok_or("they run")
    });
    let mut rebooting = Vec::new();
    for (line, mut command) in lines.iter().zip(commands) {
        let (status, log) = (command.ended(), command.log());
        println!("{line}: {status:?}\n{log}");
        assert!(!log.contains("is a host") && !log.contains("Usage:"), "{line} is not understood");
        let is_host = |index: &usize| line.contains(&format!("--host 127.0.0.{} ", index + 1));
        let has_turn = status.is_some_and(|it| it.success()) && !log.contains(" need");
        rebooting.extend(cluster.running().filter(is_host).filter(|_| has_turn));
    }
    if !rebooting.is_empty() {
        // The operator was warned of these, or they have got their only copy there since.
        working.retain(|volume| cluster.info(volume)["replication"] != 1);
        rebooting.dedup();
        rebooting.iter().for_each(|index| cluster.stop(*index));
    }
    working.into_iter().for_each(|volume| try_volume(cluster, volume).unwrap());
    rebooting.iter().for_each(|index| cluster.restart(*index));
}

/// Opens, reads and writes. Wrong data is never excusable.
fn try_volume(cluster: &mut Cluster, volume: &str) -> Result<(), String> {
    let watch = Stopwatch::start();
    let server = wait_until(&format!("{volume} opens or fails"), 2 * BOUND, || {
        match cluster.try_serve(volume) {
            Err(outcome) if watch.elapsed() < PATIENCE => Err(outcome),
            served => Ok(served),
        }
    });
    let server = server.map_err(|outcome| format!("{volume} does not open: {outcome}"))?;
    let failed = |error: std::io::Error| format!("{volume} does not work: {error}");
    let mut client = server.connect().map_err(failed)?;
    let content = client.read(0, 2 << 20).map_err(failed)?;
    assert!(content == volume[..1].repeat(2 << 20).as_bytes(), "{volume} has other content");
    client.write_through(0, &content[..4096]).map_err(failed)?;
    drop(client);
    server.stop();
    Ok(())
}

/// Takes one step at a time, for the first problem that has one.
fn follow_advice(cluster: &mut Cluster) {
    let mut new_hosts = 5..;
    wait_until("the advice has led to a healthy cluster", 3 * BOUND, || {
        let health = cluster.ctl_line("--json health");
        let report: Value = serde_json::from_str(&health.stdout).unwrap_or_default();
        let problems = report["problems"].as_array().into_iter().flatten();
        let (notices, problems): (Vec<_>, Vec<_>) =
            problems.partition(|it| it["severity"] == "notice");
        if health.code == 0 && notices.iter().all(|it| it["code"] != "state-unknown") {
            return Ok(());
        }
        let messages = problems.iter().filter_map(|problem| problem["message"].as_str());
        for message in messages.chain(report.is_null().then_some("start")) {
            if message.contains("start") {
                cluster.restart_all();
            }
            let step = command_in(message).or_else(|| {
                let lacks_host =
                    ["add a host", "add a disk", "add disks"].iter().any(|it| message.contains(it));
                let index =
                    lacks_host.then(|| cluster.add_daemon_on(new_hosts.next().unwrap(), &[]))?;
                Some(format!("peer add {}", cluster.address(index)))
            });
            if let Some(line) = step {
                let done = cluster.ctl_within(BOUND, &Vec::from_iter(line.split(' ')));
                println!("{message}\n{done}");
                break;
            }
        }
        Err(health)
    });
}

/// The quoted command that gives up nothing, and has no placeholder.
fn command_in(message: &str) -> Option<String> {
    let quoted = message.split('\'').filter_map(|part| part.strip_prefix("torusctl "));
    let mut usable =
        quoted.filter(|line| !line.contains(char::is_uppercase) && !line.contains("--force"));
    let steps =
        ["peer add", "peer promote", "member voters", "cluster set copies", "volume acknowledge"];
    usable.find(|line| steps.iter().any(|step| line.starts_with(step))).map(str::to_owned)
}
