//! The form and the level of logs.

use std::time::Duration;

use serde_json::Value;
use torus_tests::{run, tool, wait_until};

use crate::monitoring::single;
use crate::refused::{USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(30);

#[track_caller]
fn wait_for_line(part: &str, mut log: impl FnMut() -> String) -> String {
    wait_until(part, BOUND, || match log() {
        log if log.contains(part) => Ok(log),
        log => Err(log),
    })
}

#[test]
fn a_log_in_json_changes_its_level_and_leaves_out_repeats() {
    let mut cluster = single();
    cluster.create_volume("disk", "1MiB");
    cluster.stop(0);
    cluster.restart_with(0, &["--log-format", "json", "--log", "error"]);
    cluster.wait_for_health(0);
    assert_refused(&cluster.ctl_line("peer log-level 1 loud"), USAGE, "names no level");
    for _ in 0..20 {
        cluster.ctl_line("peer log-level 1 info").success();
    }
    let log = wait_for_line(r#""times":16}"#, || cluster.said(0));
    let lines: Vec<Value> =
        log.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    assert_eq!(lines.iter().filter(|line| line["filter"] == "info").count(), 9, "{log}");

    let server = cluster.serve("disk");
    run(&tool("sh"), ["-c", &format!("kill -USR1 {}", server.pid())], BOUND).success();
    wait_for_line("changed the log filter", || server.log());
    cluster.kill9(0);
    wait_for_line("DEBUG", || server.log());
}
