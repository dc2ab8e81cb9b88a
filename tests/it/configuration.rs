//! Where `torusd` takes its options from, and how it tells systemd that it has started.

use std::ffi::OsString;
use std::fs;
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use torus_tests::{Process, binary, free_port, run, tool};

use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(30);

/// Runs `torusd` with variables and arguments to its end, which is a refusal that names `part`.
#[track_caller]
fn check_refused(file: &Path, variables: &[&str], arguments: &[&str], part: &str) {
    let mut words: Vec<OsString> = vec!["TORUS_CONFIG=".into()];
    words[0].push(file);
    words.extend(variables.iter().map(Into::into));
    words.push(binary("torusd").into());
    words.extend(arguments.iter().map(Into::into));
    assert_refused(&run(&tool("env"), words, BOUND), USAGE, part);
}

#[test]
fn the_command_line_overrides_the_environment_which_overrides_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("torusd.toml");
    // Other daemons cannot reach these addresses, so torusd refuses the one that it takes.
    fs::write(&file, "peer-address = '0.0.0.0:1'").unwrap();
    let variable = "TORUS_PEER_ADDRESS=0.0.0.0:2";
    check_refused(&file, &[], &[], "0.0.0.0:1");
    check_refused(&file, &[variable], &[], "0.0.0.0:2");
    check_refused(&file, &[variable], &["--peer-address", "0.0.0.0:3"], "0.0.0.0:3");
}

#[test]
fn a_file_that_cannot_be_used_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("torusd.toml");
    check_refused(&file, &[], &[], "cannot read ");
    fs::write(&file, "size = '10XB'").unwrap();
    check_refused(&file, &[], &[], "torusd.toml: line 1: invalid value '10XB' for '--size");
}

#[test]
fn a_daemon_that_says_that_it_is_ready_answers() {
    let folder = tempfile::tempdir().unwrap();
    let notices = UnixDatagram::bind(folder.path().join("notify")).unwrap();
    notices.set_read_timeout(Some(BOUND)).unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(binary("torusd"));
    command.env("NOTIFY_SOCKET", folder.path().join("notify"));
    command.env("TORUS_PEER_ADDRESS", &address).env("TORUS_DATA_DIR", folder.path().join("data"));
    command.env("TORUS_SIZE", "64MiB");
    // Scripts leave such variables on the first host. They are the same as none.
    for name in ["TORUS_JOIN", "TORUS_TOKEN", "TORUS_HTTP_ADDRESS", "TORUS_INSECURE"] {
        command.env(name, "");
    }
    let mut daemon = Process::start("torusd", &mut command, &folder.path().join("log"));

    let mut notice = [0; 64];
    let length = notices.recv(&mut notice).unwrap();
    assert_eq!(notice[..length], *b"READY=1\n");
    TcpStream::connect(&address).unwrap();

    // Before there is a cluster, the next step is to create it.
    let credentials = format!("XDG_CONFIG_HOME={}", folder.path().display());
    let torusctl = binary("torusctl").display().to_string();
    let status =
        run(&tool("env"), [credentials.as_str(), &torusctl, "-C", &address, "status"], BOUND);
    assert_refused(&status, FAILURE, "for a new cluster, run 'torusctl init'");
    assert_eq!(daemon.stop(BOUND), 0);
}

#[test]
#[ignore = "needs root"]
fn a_member_starts_without_the_host_that_it_joined() {
    let folder = tempfile::tempdir().unwrap();
    // Without a network, so that the name is not looked up elsewhere.
    let script = "
        set -eu
        ip link set lo up
        cd $0
        torusd --data-dir data --size 64MiB & daemon=$!
        until torusctl init --replication 1; do sleep 0.1; done
        kill $daemon; wait $daemon
        torusd --data-dir data --size 64MiB --join retired-host & daemon=$!
        until torusctl peer list; do kill -0 $daemon; sleep 0.1; done
        kill $daemon; wait $daemon";
    let path = binary("torusd").parent().unwrap().to_owned();
    let path = format!("PATH={}:{}", path.display(), std::env::var("PATH").unwrap());
    let home = format!("XDG_CONFIG_HOME={}", folder.path().display());
    let dir = folder.path().to_str().expect("a path in UTF-8");
    run(&tool("env"), [path.as_str(), &home, "unshare", "-n", "sh", "-c", script, dir], BOUND)
        .success();
}
