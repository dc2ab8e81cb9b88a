//! Who can read the secrets of a host, and how users keep or regain their access.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use torus_tests::{
    Cluster, ClusterOptions, Process, binary, config_home, free_port, run, tool, wait_until,
};

use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(20);

fn options() -> ClusterOptions {
    ClusterOptions { daemons: 1, replication: 1, size: "64MiB", ..Default::default() }
}

/// The credentials of the admin.
#[track_caller]
fn credentials(cluster: &Cluster) -> PathBuf {
    let status = cluster.ctl_json(&["member", "status"]);
    let id = status["cluster"].as_str().expect("the cluster's ID");
    config_home().join("torus").join(id).join("admin.pem")
}

/// The files below a folder that other users can read.
fn readable(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let (path, kind) = (entry.path(), entry.metadata().unwrap());
        if kind.permissions().mode() & 0o077 == 0 {
            continue;
        }
        if kind.is_dir() { found.extend(readable(&path)) } else { found.push(path) }
    }
    found
}

#[test]
fn other_users_cannot_read_what_a_daemon_stores() {
    let mut cluster = Cluster::bare("64MiB");
    let dir = cluster.folder().join("torusd-1");
    fs::create_dir(&dir).unwrap();
    fs::set_permissions(&dir, Permissions::from_mode(0o755)).unwrap();
    // The first daemon makes the token, so it needs none although its folder exists.
    cluster.add_daemon();
    assert_eq!(cluster.data_dir(0), dir);
    cluster.form(&options());
    assert_eq!(readable(&dir), Vec::<PathBuf>::new());

    // An older version has left the metadata open.
    cluster.stop(0);
    let metadata = dir.join("metadata");
    fs::set_permissions(&metadata, Permissions::from_mode(0o755)).unwrap();
    cluster.restart(0);
    cluster.wait_for_peers(1);
    assert_eq!(fs::metadata(&metadata).unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn a_token_that_others_can_read_is_reported() {
    let cluster = Cluster::start(&options());
    let mut daemons = Vec::new();
    for (number, mode) in [0o644, 0o600].into_iter().enumerate() {
        let (file, name) = (cluster.folder().join("torusd.toml"), format!("joining-{number}"));
        let text =
            format!("join = [\"{}\"]\ntoken = \"{}\"\n", cluster.address(0), cluster.token());
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
        let mut command = Command::new(binary("torusd"));
        command.arg("--config").arg(&file).arg("--data-dir").arg(cluster.folder().join(&name));
        command.args(["--size", "64MiB", "--peer-address", &format!("127.0.0.1:{}", free_port())]);
        let log = cluster.folder().join(format!("{name}.log"));
        let daemon = Process::start(&name, &mut command, &log);
        cluster.wait_for_peers(2 + number);
        let is_reported = daemon.log().contains("other users can read the token");
        assert_eq!(is_reported, mode == 0o644, "{}", daemon.log());
        daemons.push(daemon);
    }
}

#[test]
fn an_admin_without_credentials_gets_new_ones_on_the_host_of_a_peer() {
    let cluster = Cluster::start(&options());
    let file = credentials(&cluster);
    fs::remove_file(&file).unwrap();
    let own = ["--credentials", file.to_str().expect("a path in UTF-8")];
    assert_ne!(cluster.ctl(&[&own[..], &["volume", "list"]].concat()).code, 0);
    let missing = cluster.ctl(&["credentials", "recover", "--data-dir", "/nowhere"]);
    assert_refused(&missing, FAILURE, "sudo");
    let dir = cluster.data_dir(0);
    let recover = ["credentials", "recover", "--data-dir", dir.to_str().expect("a path in UTF-8")];
    let recovered = cluster.ctl_json(&recover);
    assert_eq!(recovered["file"].as_str(), file.to_str());
    cluster.ctl(&[&own[..], &["volume", "list"]].concat()).success();
    let listed = cluster.ctl(&["credentials", "list"]).success().stdout;
    assert!(listed.contains(recovered["id"].as_str().expect("an ID")), "{listed}");
    let audit = cluster.ctl(&["audit"]).success().stdout;
    assert!(audit.contains("create credentials"), "{audit}");
}

/// A text with Windows line endings and a byte order mark, in UTF-8 and in UTF-16.
fn as_windows_saves(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()]
}

#[test]
fn files_that_were_saved_on_windows_work() {
    let mut cluster = Cluster::start(&options());
    let files = [credentials(&cluster), cluster.data_dir(0).join("authority.pem")];
    let saved = files.each_ref().map(|file| as_windows_saves(&fs::read_to_string(file).unwrap()));
    let mut daemons = Vec::new();
    for encoding in 0..2 {
        cluster.stop(0);
        for (file, saved) in files.iter().zip(&saved) {
            fs::write(file, &saved[encoding]).unwrap();
        }
        cluster.restart(0);
        cluster.wait_for_peers(1 + encoding);
        let name = format!("joining-{encoding}");
        let [dir, token, config, log] = ["", ".token", ".toml", ".log"]
            .map(|ending| cluster.folder().join(format!("{name}{ending}")));
        fs::write(&token, &as_windows_saves(&format!("{}\n", cluster.token()))[encoding]).unwrap();
        let join = format!("join = [\"{}\"]\n", cluster.address(0));
        fs::write(&config, &as_windows_saves(&join)[encoding]).unwrap();
        let mut command = Command::new(binary("torusd"));
        command
            .arg("--config")
            .arg(config)
            .arg("--data-dir")
            .arg(dir)
            .arg("--token-file")
            .arg(token);
        command.args(["--size", "64MiB", "--peer-address", &format!("127.0.0.1:{}", free_port())]);
        daemons.push(Process::start(&name, &mut command, &log));
        cluster.wait_for_peers(2 + encoding);
    }
}

#[test]
fn a_file_of_keys_that_is_empty_or_cut_off_is_named() {
    let mut cluster = Cluster::start(&options());
    let (admin, dir) = (credentials(&cluster), cluster.data_dir(0));
    let pem = fs::read(&admin).unwrap();
    let copy = cluster.folder().join("copy.pem");
    fs::copy(&admin, &copy).unwrap();
    for length in [0, pem.len() - 60] {
        fs::write(&copy, &pem[..length]).unwrap();
        let listed = cluster.ctl(&["--credentials", copy.to_str().unwrap(), "volume", "list"]);
        assert!(listed.code != 0 && listed.stderr.contains("copy.pem"), "{listed}");
    }
    cluster.stop(0);
    let keys = fs::read(dir.join("authority.pem")).unwrap();
    for (length, part) in [(0, "authority.pem: it is empty"), (60, "authority.pem: it is damaged")]
    {
        fs::write(dir.join("authority.pem"), &keys[..length]).unwrap();
        let log = cluster.folder().join(format!("{length}.log"));
        let mut daemon = Process::start("torusd", &mut cluster.daemon_command(0), &log);
        assert_eq!(daemon.wait(BOUND), FAILURE);
        assert!(daemon.log().contains(part), "{}", daemon.log());
        let recovered =
            cluster.ctl(&["credentials", "recover", "--data-dir", dir.to_str().unwrap()]);
        assert_refused(&recovered, FAILURE, part);
    }
}

#[test]
fn plain_text_is_not_mistaken_for_a_lost_majority() {
    let cluster = Cluster::start(&options());
    let refused = cluster.ctl(&["--insecure", "status"]);
    assert_refused(&refused, FAILURE, "leave out --insecure");
    let address = cluster.address(0);
    let serve = ["--insecure", "-C", &address, "nbdserve", "disk"];
    assert_refused(&run(&binary("torusblk"), serve, BOUND), FAILURE, "leave out --insecure");
}

/// The service has a copy of the admin's file. So its credentials have the same ID as those that are renewed already.
#[test]
fn a_service_with_copied_credentials_survives_a_new_authority() {
    check_new_authority(|cluster, file| {
        fs::copy(credentials(cluster), file).unwrap();
    });
}

#[test]
fn a_service_with_its_own_credentials_survives_a_new_authority() {
    check_new_authority(|cluster, file| {
        let create = format!("client create service --volume disk -o {}", file.display());
        cluster.ctl_line(&create).success();
    });
}

/// Replaces the authority while a service runs. Only the service renews the file that `provide` writes.
fn check_new_authority(provide: impl FnOnce(&Cluster, &Path)) {
    let mut cluster = Cluster::start(&options());
    cluster.create_volume("disk", "16MiB");
    let file = cluster.folder().join("service.pem");
    provide(&cluster, &file);
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(binary("torusblk"));
    command.args(["nbdserve", "disk", "--listen", &address, "--credentials"]).arg(&file);
    command.args(["-C", &cluster.address(0)]);
    command.env("TORUS_JOURNAL", cluster.folder().join("journal"));
    let log = cluster.folder().join("service.log");
    let mut service = Process::start("service", &mut command, &log);
    let uri = format!("nbd://{address}/disk");
    let write = || {
        wait_until("the volume can be written", BOUND, || {
            let written = run(&tool("nbdcopy"), ["--flush", "/bin/true", &uri], BOUND);
            if written.code == 0 { Ok(()) } else { Err(written) }
        });
    };
    write();
    cluster.ctl(&["authority", "replace"]).success();
    assert_refused(&cluster.ctl_line("authority finish --timeout 1s"), FAILURE, "still accepted");
    cluster.ctl_within(Duration::from_secs(200), &["authority", "finish"]).success();
    cluster.stop(0);
    cluster.restart(0);
    write();
    assert_eq!(service.stop(BOUND), 0, "{}", service.log());
    let mut service = Process::start("service", &mut command, &log);
    write();
    assert_eq!(service.stop(BOUND), 0, "{}", service.log());
    let audit = cluster.ctl(&["audit"]).success().stdout;
    assert_eq!(audit.matches("replace the authority").count(), 2, "{audit}");
}
