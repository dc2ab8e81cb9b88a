//! For every problem code, a test provokes the problem, follows the printed advice word for word, and ends healthy.

mod backups;
mod daemons;
mod files;
mod group;
mod machines;
mod metadata;
mod network;
mod past;
mod placement;
mod space;
mod volumes;

use std::fs;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, Outcome, Stopwatch, wait_until};

const BOUND: Duration = Duration::from_secs(90);

/// The codes that these tests cannot provoke, and what that would need.
const UNPROVOKED: &[(&str, &str)] = &[
    ("backup-unlocked", "an S3 server with Object Lock; tests/scripts/stores-ransom covers it"),
    ("old-version", "the programs of an earlier release; tests/scripts/upgrade covers it"),
];

#[test]
fn every_problem_code_has_a_test() {
    let tests = crate::root().join("tests");
    let mut source = String::new();
    for file in fs::read_dir(tests.join("it/advice")).unwrap() {
        source.extend(fs::read_to_string(file.unwrap().path()).unwrap().split_whitespace());
    }
    let is_tested = |code: &str| {
        let calls = ["follow", "follow_command"].map(|name| format!("{name}(cluster,\"{code}\""));
        calls.iter().any(|call| source.contains(call))
    };
    let page = fs::read_to_string(tests.join("../docs/troubleshooting.md")).unwrap();
    let codes = page.lines().filter_map(|line| Some(line.strip_prefix("## ")?.trim_matches('`')));
    let mut untested: Vec<_> = codes.filter(|code| !is_tested(code)).collect();
    untested.sort_unstable();
    let excused: Vec<_> = UNPROVOKED.iter().map(|(code, _)| *code).collect();
    assert_eq!(untested, excused, "each code needs a call of `follow(cluster, CODE, ..)`");
}

/// Where an operator runs `torusctl`.
trait Terminal {
    fn torusctl(&self, line: &str) -> Outcome;
}

impl Terminal for Cluster {
    fn torusctl(&self, line: &str) -> Outcome {
        self.ctl_within(BOUND, &Vec::from_iter(line.split(' ')))
    }
}

/// Waits for a problem whose message has these words, and passes the message to `act`, which does what they say.
/// Then the problem must end, and the cluster must become healthy. Calls are nested if problems share a remedy.
#[track_caller]
fn follow<T: Terminal>(cluster: &mut T, code: &str, words: &str, act: impl FnOnce(&mut T, &str)) {
    let watch = Stopwatch::start();
    let message = wait_until(&format!("{code} says {words:?}"), BOUND, || {
        let health = cluster.torusctl("--json health");
        messages(&health, code).into_iter().find(|message| message.contains(words)).ok_or(health)
    });
    println!("{code} after {:.1?}: {message}", watch.elapsed());
    act(cluster, &message);
    wait_until(&format!("the advice for {code} has helped"), BOUND, || {
        let health = cluster.torusctl("--json health");
        // An unknown state is only a notice, but the volume may yet prove to be damaged.
        let is_over = [code, "state-unknown"].iter().all(|code| messages(&health, code).is_empty());
        if is_over && health.code == 0 { Ok(()) } else { Err(health) }
    });
    println!("{code} has ended after {:.1?}", watch.elapsed());
}

/// The same if the advice is to run a command, which begins with `start`.
#[track_caller]
fn follow_command(cluster: &mut Cluster, code: &str, start: &str) {
    follow(cluster, code, &format!("'torusctl {start}"), |cluster, message| {
        cluster.torusctl(command(message, start)).success();
    });
}

#[track_caller]
fn messages(health: &Outcome, code: &str) -> Vec<String> {
    let report: Value = serde_json::from_str(&health.stdout).unwrap_or_else(|_| panic!("{health}"));
    let problems = report["problems"].as_array().unwrap().iter();
    let found = problems.filter(|problem| problem["code"] == code);
    found.map(|problem| problem["message"].as_str().unwrap().to_owned()).collect()
}

/// The arguments of the `torusctl` command that a message quotes, and that begin with `start`.
#[track_caller]
fn command<'a>(message: &'a str, start: &str) -> &'a str {
    let mut quoted = message.split('\'').filter_map(|part| part.strip_prefix("torusctl "));
    let found = quoted.find(|line| line.starts_with(start));
    found.unwrap_or_else(|| panic!("no 'torusctl {start}' in: {message}"))
}

/// A healthy cluster with a daemon on each of these hosts.
#[track_caller]
fn start(hosts: &[u8], replication: usize) -> Cluster {
    start_with(hosts, &ClusterOptions { replication, ..ClusterOptions::default() })
}

/// The same if only the first daemon votes, so that the metadata survives the loss of all others.
#[track_caller]
fn start_with_one_voter(hosts: &[u8], replication: usize) -> Cluster {
    let init = &["--voters", "1"];
    start_with(hosts, &ClusterOptions { replication, init, ..ClusterOptions::default() })
}

#[track_caller]
fn start_with(hosts: &[u8], options: &ClusterOptions) -> Cluster {
    let mut cluster = Cluster::bare("64MiB");
    hosts.iter().for_each(|host| _ = cluster.add_daemon_on(*host, &["--class", "ssd"]));
    cluster.form(options);
    cluster.wait_until_healthy(BOUND);
    cluster
}

/// A cluster of one daemon for [`set_clocks`].
#[track_caller]
fn start_with_clocks() -> Cluster {
    let options = ClusterOptions { size: "64MiB", has_clocks: true, ..ClusterOptions::default() };
    Cluster::start(&ClusterOptions { daemons: 1, replication: 1, ..options })
}

fn set_clocks(cluster: &Cluster, offset: &str) {
    cluster.set_clock(Some(0), offset);
    cluster.set_clock(None, offset);
}

/// Starts another daemon, and adds it to the ring.
#[track_caller]
fn add_disk(cluster: &mut Cluster, host: u8, arguments: &[&str]) {
    let index = cluster.add_daemon_on(host, arguments);
    cluster.ctl(&["peer", "add", &cluster.address(index)]).success();
}

#[track_caller]
fn restart_with(cluster: &mut Cluster, index: usize, arguments: &[&str]) {
    cluster.stop(index);
    cluster.restart_with(index, arguments);
}

#[track_caller]
fn assert_prints(cluster: &Cluster, line: &str, part: &str) {
    let outcome = cluster.torusctl(line);
    assert!(outcome.stdout.contains(part), "'{line}' does not print {part:?}: {outcome}");
}
