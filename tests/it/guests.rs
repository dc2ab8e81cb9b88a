//! What a server does for virtual machines: it freezes them for backups, and lets their disks grow.

use std::fs;
use std::time::Duration;

use torus_tests::{Cluster, PAGE, wait_until};

use crate::classes::wait_for_problem;
use crate::monitoring::single;
use crate::notify::write_program;

const BOUND: Duration = Duration::from_secs(60);

#[track_caller]
fn wait_for_calls(cluster: &Cluster, expected: &str) {
    let path = cluster.folder().join("hook.calls");
    wait_until(expected, BOUND, || match fs::read_to_string(&path).unwrap_or_default() {
        calls if calls.starts_with(expected) => Ok(()),
        calls => Err(calls),
    });
    fs::remove_file(path).unwrap();
}

/// The volumes `a` and `b`, a store, and a hook whose freeze lasts until the file `hook.go` exists.
fn with_hook() -> (Cluster, String) {
    let cluster = single();
    fs::create_dir(cluster.folder().join("store")).unwrap();
    let hook = cluster.folder().join("hook");
    write_program(
        &hook,
        r#"echo "$@" >>"$0.calls"; until [ "$1" = thaw ] || [ -e "$0.go" ]; do sleep 0.1; done"#,
    );
    cluster
        .ctl_line(&format!("backup store add file://{}/store", cluster.folder().display()))
        .success();
    for name in ["a", "b"] {
        cluster.ctl_line(&format!("volume create {name} 1MiB --label freeze=required")).success();
    }
    (cluster, hook.display().to_string())
}

#[test]
fn a_backup_has_what_the_guest_writes_while_it_freezes() {
    let (mut cluster, hook) = with_hook();
    let mut server =
        cluster.serve_all(&["a", "b", "--freeze-hook", &hook, "--freeze-timeout", "25s"]);
    cluster.snapshot(&["a@manual"]);
    let mut backup = cluster.ctl_begin(&["backup", "create", "a", "b", "--together"]);
    wait_for_calls(&cluster, "freeze a b\n");
    server.connect_to("a").unwrap().write(0, &vec![b'x'; 1 << 20]).unwrap();
    fs::write(format!("{hook}.go"), "").unwrap();
    assert_eq!(backup.wait(BOUND), 0, "{}", backup.log());
    wait_for_calls(&cluster, "thaw a b\n");
    cluster.ctl_line("backup restore a --as restored --wait").success();
    cluster.assert_filled("restored", 1, "x");

    fs::remove_file(format!("{hook}.go")).unwrap();
    cluster.ctl_line("volume set b --snapshots 2s:1").success();
    wait_for_calls(&cluster, "freeze b\n");
    server.kill9();
    fs::write(format!("{hook}.go"), "").unwrap();
    wait_for_calls(&cluster, "thaw b\n");
}

#[test]
fn the_label_says_whether_a_guest_that_does_not_freeze_is_backed_up() {
    let (mut cluster, hook) = with_hook();
    let server = cluster.serve_all(&["a", "--freeze-hook", &hook, "--freeze-timeout", "3s"]);
    cluster.ctl_line("volume set a --backups daily:1").success();
    wait_for_calls(&cluster, "freeze a\nthaw a\n");
    wait_for_problem(&cluster, "job-failing", "cannot freeze the guest");
    assert_eq!(cluster.snapshots("a"), [""; 0]);
    assert!(!fs::exists(format!("{hook}.calls")).unwrap(), "the guest is left alone for a while");
    cluster.ctl_line("volume set a --label freeze=try").success();
    cluster.ctl_within(BOUND, &["backup", "wait"]).success();
    assert!(server.log().contains("not frozen"), "{}", server.log());
}

#[test]
fn the_client_of_a_grown_volume_connects_again_and_loses_nothing() {
    let mut cluster = single();
    cluster.create_volume("vm", "1MiB");
    let server = cluster.serve_all(&["vm", "--shared", "--reconnect-on-grow"]);
    let mut client = server.connect().unwrap();
    client.write(0, &[7; PAGE]).unwrap();
    cluster.ctl_line("volume resize vm 2MiB").success();
    wait_until("the connection ends", BOUND, || client.read(0, 512).err().ok_or("it reads"));
    let mut client = server.connect().unwrap();
    assert_eq!((client.size(), client.read(0, 512).unwrap()), (2 << 20, vec![7; 512]));
    server.stop();
}
