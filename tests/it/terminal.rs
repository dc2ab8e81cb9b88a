//! What people type, and what a terminal shows them.

use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, binary, run, tool};

use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(30);

fn with_volume() -> Cluster {
    let options =
        ClusterOptions { daemons: 1, replication: 1, size: "128MiB", ..Default::default() };
    let cluster = Cluster::start(&options);
    cluster
        .ctl_line("volume create a-volume-with-a-long-name 16MiB --copies 1 --iops 100")
        .success();
    cluster
}

/// What a terminal of 80 columns gets.
#[track_caller]
fn on_terminal(cluster: &Cluster, variables: &str, line: &str) -> String {
    let (program, members) = (binary("torusctl"), cluster.members());
    let line = format!(
        "stty cols 80 rows 24; env -u NO_COLOR TERM=xterm {variables} '{}' -C {members} {line}",
        program.display()
    );
    run(&tool("script"), ["--quiet", "--return", "--command", &line, "/dev/null"], BOUND)
        .success()
        .stdout
}

#[test]
fn a_new_volume_says_if_it_is_larger_than_the_disks() {
    let cluster = with_volume();
    let says = |line| on_terminal(&cluster, "", line).contains("The disks have room for");
    assert!(says("volume create large 1GiB --copies 1"));
    assert!(!says("volume create small 1MiB --copies 1"));
}

#[test]
fn tables_leave_out_columns_and_states_have_colours() {
    let cluster = with_volume();
    cluster
        .ctl_line("volume set a-* --label purpose=something-that-needs-room --history 1h")
        .success();
    for (line, rows) in [("volume list", 1), ("peer list", 1), ("host list", 1), ("client list", 1)]
    {
        let shown = on_terminal(&cluster, "NO_COLOR=1", line);
        let table = shown.lines().map(str::trim_end).take_while(|it| !it.is_empty());
        assert_eq!(table.clone().filter(|it| !it.starts_with('(')).count(), 1 + rows, "{shown}");
        assert!(table.clone().all(|it| it.len() <= 80 && !it.contains('\x1b')), "{shown}");
    }
    let colourful = on_terminal(&cluster, "", "peer list");
    assert!(colourful.contains("\x1b[32mup\x1b[39m"), "{colourful:?}");
    let plain = colourful.replace("\x1b[32m", "").replace("\x1b[39m", "");
    assert_eq!(
        plain.lines().nth(1),
        on_terminal(&cluster, "NO_COLOR=1", "peer list").lines().nth(1)
    );
    let piped = cluster.ctl_line("peer list").success().stdout;
    assert!(
        piped.is_ascii() && piped.contains("DEVICE") && !plain.starts_with(&piped[..90]),
        "{piped}"
    );
}

#[test]
fn the_words_of_other_tools_are_understood() {
    let cluster = with_volume();
    let name = "a-volume-with-a-long-name";
    let help = |words: &[&str]| run(&binary("torusctl"), words, BOUND).success().stdout;
    assert_eq!(help(&["--json", "help"]), help(&["--help"]));
    assert_eq!(help(&["help", "volume", "create"]), help(&["volume", "create", "--help"]));
    assert_eq!(help(&["volume", "help"]), help(&["volume", "--help"]));
    assert_refused(&cluster.ctl_line("volume info help"), FAILURE, "help");

    let created = cluster.ctl_json(&["snapshot", "create", name]);
    let snapshot = created["created"][0].as_str().unwrap();
    assert!(snapshot.starts_with(&format!("{name}@manual-20")), "{snapshot}");
    assert_eq!(cluster.ctl_json(&["volume", "resize", name, "+8M"])["size"], 24 << 20);
    assert_eq!(cluster.ctl_json(&["snapshot", "rollback", snapshot])["size"], 16 << 20);

    let changes = |since| cluster.ctl_json(&["audit", "--since", since])["changes"].clone();
    let date = |when| run(&tool("date"), ["--date", when], BOUND).success().stdout;
    let [before, after] = ["-1 hour", "+1 hour"].map(date);
    assert!(changes("yesterday")[0].is_object() && changes(&before)[0] == changes("yesterday")[0]);
    assert!(changes(&after)[0].is_null());
    cluster.ctl_line("events --since yesterday").success();

    let file = cluster.folder().join("disk.qcow2");
    let exported =
        cluster.ctl(&["volume", "export", name, file.to_str().unwrap()]).success().stdout;
    assert!(exported.contains("a raw image, not qcow2"), "{exported}");
}

#[test]
#[ignore = "needs root"]
fn a_disk_without_root_is_refused_in_one_line() {
    let program = binary("torusblk");
    for command in [&["attach", "disk"][..], &["mount", "disk", "/mnt"], &["unmount", "disk"]] {
        let words = ["--bounding-set=-all", program.to_str().unwrap(), "-C", "127.0.0.1:1"];
        let refused = run(&tool("setpriv"), words.iter().chain(command), BOUND);
        assert_eq!(refused.stderr, "error: this needs root; use sudo\n");
    }
}
