//! What a server does for virtual machines: it freezes them for backups, lets their disks grow, and remembers idle ones.

mod restarts;

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use torus_tests::{Cluster, PAGE, Process, tool, wait_until};

use crate::classes::wait_for_problem;
use crate::monitoring::single;
use crate::notify::write_program;
use crate::refused::{FAILURE, assert_refused};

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

#[test]
fn a_guest_that_is_idle_after_a_migration_is_frozen_on_its_new_host() {
    let (mut cluster, hook) = with_hook();
    let _target = cluster.serve_all(&["a", "--shared", "--freeze-hook", &hook]);
    cluster.use_other_host();
    cluster.serve_all(&["a", "--shared"]).stop();
    wait_until("the target writes again", BOUND, || {
        let info = cluster.info("a");
        info["windows"][0].is_object().then_some(()).ok_or(info)
    });
    cluster.ctl_line("volume set a --backups daily:1").success();
    wait_for_calls(&cluster, "freeze a\n");
    fs::write(format!("{hook}.go"), "").unwrap();
}

/// QEMU's client of the volume `vm`. It ends when this is dropped.
struct Qemu {
    process: Child,
    log: PathBuf,
}

impl Qemu {
    fn connect(cluster: &Cluster) -> Self {
        Self::start(cluster, "qemu", "reconnect-delay=20")
    }

    fn start(cluster: &Cluster, name: &str, option: &str) -> Self {
        let log = cluster.folder().join(format!("{name}.log"));
        let disk = format!(
            "driver=nbd,server.type=unix,server.path={}/socket,export=vm,{option}",
            cluster.folder().display()
        );
        let mut command = Command::new(tool("qemu-io"));
        command.args(["--cache", "writeback", "--image-opts", &disk]).stdin(Stdio::piped());
        Self { process: command.stdout(fs::File::create(&log).unwrap()).spawn().unwrap(), log }
    }

    /// Returns whether the command has succeeded.
    fn run(&mut self, command: &str) -> bool {
        let before = fs::read(&self.log).unwrap().len();
        self.process.stdin.as_mut().unwrap().write_all(format!("{command}\n").as_bytes()).unwrap();
        wait_until(command, BOUND, || {
            match fs::read_to_string(&self.log).unwrap().split_off(before) {
                said if said.ends_with("\nqemu-io> ") => Ok(!said.contains("failed")),
                said => Err(said),
            }
        })
    }
}

impl Drop for Qemu {
    /// At the end of its input, it would wait for a server to flush its writes, and outlive the test.
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

/// Like `torus-vm.service`, but a stop closes the connections.
fn serve_guests(cluster: &mut Cluster) -> Process {
    serve_guests_with(cluster, "")
}

fn serve_guests_with(cluster: &mut Cluster, options: &str) -> Process {
    let line = format!(
        "nbdserve --shared --reconnect-on-grow --unix {0}/socket --remember-clients {0}/clients \
         --journal {0}/journal {options}",
        cluster.folder().display()
    );
    let server = cluster.torusblk(&Vec::from_iter(line.split_whitespace()));
    wait_for_line(&server, "Ready.");
    server
}

#[track_caller]
fn wait_for_line(server: &Process, part: &str) {
    wait_until(part, BOUND, || {
        server.log().contains(part).then_some(()).ok_or_else(|| server.log())
    });
}

#[test]
fn the_volume_of_an_idle_guest_stays_in_use_until_the_guest_ends() {
    let mut cluster = single();
    cluster.create_volume("vm", "1MiB");
    let (mut server, mut guest) = (serve_guests(&mut cluster), Qemu::connect(&cluster));
    let assert_held = |cluster: &Cluster, server: &Process| {
        wait_for_line(server, "keeping the volume open");
        assert_refused(&cluster.ctl_line("volume delete vm"), FAILURE, "in use");
    };
    assert!(guest.run("write -P 7 0 4k"));
    cluster.ctl_line("volume resize vm 2MiB").success();
    assert_held(&cluster, &server);
    for (reads, is_killed) in [(false, false), (true, true), (false, true), (true, false)] {
        assert!(!reads || guest.run("read -P 7 0 4k"));
        if is_killed {
            server.kill9()
        } else {
            assert_eq!(server.stop(BOUND), 0)
        }
        server = serve_guests(&mut cluster);
        assert_held(&cluster, &server);
    }
    guest.process.kill().unwrap();
    wait_until("it is unused", BOUND, || {
        let info = cluster.info("vm");
        info["in_use_by"].is_null().then_some(()).ok_or(info)
    });
    let files = fs::read_dir(cluster.folder().join("clients")).unwrap();
    assert_eq!(Vec::from_iter(files.map(|file| file.unwrap().file_name())), ["1.users"]);
}

#[test]
fn an_idle_guest_learns_of_lost_writes_after_any_number_of_restarts() {
    let mut cluster = single();
    cluster.create_volume("vm", "1MiB");
    let (mut server, mut guest) = (serve_guests(&mut cluster), Qemu::connect(&cluster));

    assert!(guest.run("write -P 7 0 4k"));
    server.kill9();

    cluster.serve("vm").stop();
    server = serve_guests(&mut cluster);
    wait_for_line(&server, "cannot open the volume of an idle client");
    server.stop(BOUND);
    server = serve_guests(&mut cluster);
    assert!(!guest.run("read 0 4k"));
    server.kill9();
    let _server = serve_guests(&mut cluster);
    assert!(!guest.run("read 0 4k"));
}

#[test]
fn only_the_guest_that_has_lost_writes_gets_errors() {
    // Version 0.2 leaves no record of its clients.
    for has_record in [true, false] {
        let mut cluster = single();
        cluster.create_volume("vm", "1MiB");
        let (mut server, mut old) = (serve_guests(&mut cluster), Qemu::connect(&cluster));
        assert!(old.run("write -P 7 0 4k"));
        server.kill9();
        if !has_record {
            fs::remove_file(cluster.folder().join("clients/1.users")).unwrap();
        }
        let other = cluster.serve("vm");
        other.connect().unwrap().write_through(0, &[8; PAGE]).unwrap();
        other.stop();

        server = serve_guests(&mut cluster);
        wait_for_line(&server, "cannot open the volume of an idle client");
        let mut new = Qemu::start(&cluster, "new", "reconnect-delay=20");
        assert!(new.run("read -P 8 0 4k") && new.run("write -P 9 0 4k"));
        server.kill9();
        let _server = serve_guests(&mut cluster);
        assert!(!old.run("read 0 4k"));
        assert!(new.run("read -P 9 0 4k"));
    }
}

#[test]
fn a_guest_that_has_lost_its_volume_gets_errors_after_a_crash_too() {
    let mut cluster = single();
    cluster.create_volume("vm", "1MiB");
    let (mut server, mut old) = (serve_guests(&mut cluster), Qemu::connect(&cluster));
    assert!(old.run("write -P 7 0 4k"));
    cluster.ctl_line("volume evict vm").success();
    wait_for_line(&server, "a client has lost its volume");
    let mut new = Qemu::start(&cluster, "new", "reconnect-delay=20");
    assert!(new.run("write -P 8 0 4k"));
    server.kill9();
    let _server = serve_guests(&mut cluster);
    assert!(!old.run("read 0 4k") && new.run("read -P 8 0 4k"));
}

#[test]
fn a_restart_does_not_undo_the_eviction_of_an_idle_guest() {
    let mut cluster = single();
    cluster.create_volume("vm", "1MiB");
    let (mut server, mut guest) = (serve_guests(&mut cluster), Qemu::connect(&cluster));
    assert!(guest.run("read 0 4k"));
    cluster.ctl_line("volume evict vm").success();
    server.kill9();
    wait_for_line(&serve_guests(&mut cluster), "cannot open the volume of an idle client");
}
