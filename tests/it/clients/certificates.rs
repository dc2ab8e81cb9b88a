//! Servers survive SIGHUP and read their certificates again, and what expires is announced.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use torus_tests::{
    Cluster, ClusterOptions, NbdClient, Process, binary, free_port, run, tool, wait_until,
};

use super::{BOUND, make_certificates, text};
use crate::failed_store::wait_for_answer;
use crate::joining::wait_for_log;
use crate::monitoring::wait_for_event;

fn one_daemon() -> Cluster {
    let options =
        ClusterOptions { daemons: 1, replication: 1, size: "64MiB", ..Default::default() };
    let cluster = Cluster::start(&options);
    cluster.create_volume("disk", "16MiB");
    cluster
}

/// Replaces the certificates in `to`.
fn install(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for name in ["ca-cert.pem", "server-cert.pem", "server-key.pem"] {
        fs::copy(from.join(name), to.join(name)).unwrap();
    }
}

/// Whether a client with these certificates can use the NBD server.
fn nbd_accepts(port: u16, certificates: &Path) -> bool {
    let uri = format!("nbds://localhost:{port}/disk?tls-certificates={}", text(certificates));
    run(&tool("nbdinfo"), ["--size", &uri], BOUND).code == 0
}

fn https_accepts(port: u16, certificates: &Path) -> bool {
    let (authority, url) =
        (certificates.join("ca-cert.pem"), format!("https://localhost:{port}/livez"));
    run(&tool("curl"), ["--noproxy", "*", "--cacert", text(&authority), &url], BOUND).code == 0
}

/// Sends the daemon SIGHUP, and waits until both of its servers have logged `outcome`.
#[track_caller]
fn reload(cluster: &mut Cluster, outcome: &str) {
    let before = cluster.said(0).matches(outcome).count();
    kill(Pid::from_raw(cluster.pid(0).try_into().unwrap()), Signal::SIGHUP).unwrap();
    wait_until(outcome, BOUND, || match cluster.said(0) {
        log if log.matches(outcome).count() == before + 2 => Ok(()),
        log => Err(log),
    });
}

#[track_caller]
fn problems(cluster: &Cluster) -> Vec<String> {
    let status = cluster.ctl_json(&["status"]);
    let codes =
        status["problems"].as_array().unwrap().iter().map(|it| it["code"].as_str().unwrap());
    codes.filter(|code| code.contains("-expir")).map(str::to_owned).collect()
}

#[test]
fn a_daemon_announces_the_end_of_its_certificates_and_takes_only_good_new_ones() {
    let mut cluster = one_daemon();
    let [live, expired, expiring, fresh] =
        ["live", "expired", "expiring", "fresh"].map(|name| cluster.folder().join(name));
    for (directory, days_ago) in [(&expired, 31), (&expiring, 28), (&fresh, 0)] {
        make_certificates(directory, days_ago);
    }
    install(&expired, &live);
    let [http, nbd] = [free_port(), free_port()];
    let [http_address, nbd_address] = [http, nbd].map(|port| format!("127.0.0.1:{port}"));
    let servers = ["--http-address", &http_address, "--nbd-address", &nbd_address];
    cluster.stop(0);
    cluster.restart_with(
        0,
        &[servers, ["--http-tls", text(&live), "--nbd-tls", text(&live)]].concat(),
    );
    cluster.wait_for_health(0);
    assert_eq!(problems(&cluster), ["certificate-expired"; 3]);
    assert!(cluster.said(0).contains("server-cert.pem expired at"), "{}", cluster.said(0));
    let metric = "torus_peer_certificate_expiry_seconds{peer=\"1\",certificate=\"http-tls/server-cert.pem\"} -";
    wait_for_answer(http, "/metrics", metric);
    wait_for_event(&cluster, "certificate-expired");

    install(&expiring, &live);
    reload(&mut cluster, "reloaded the certificates");
    assert!(https_accepts(http, &expiring) && nbd_accepts(nbd, &expiring));
    assert_eq!(problems(&cluster), ["certificate-expiring"; 3]);
    assert!(cluster.said(0).contains("an NBD client will expire at"), "{}", cluster.said(0));

    install(&expired, &live);
    reload(&mut cluster, "the former ones stay in use: server-cert.pem expired at");
    fs::copy(fresh.join("server-cert.pem"), live.join("server-cert.pem")).unwrap();
    reload(&mut cluster, "the former ones stay in use");
    fs::write(live.join("server-cert.pem"), "").unwrap();
    reload(&mut cluster, "the former ones stay in use");
    assert!(https_accepts(http, &expiring) && nbd_accepts(nbd, &expiring));
    assert_eq!(problems(&cluster), ["certificate-expiring"; 3]);

    install(&fresh, &live);
    reload(&mut cluster, "reloaded the certificates");
    assert!(https_accepts(http, &fresh) && nbd_accepts(nbd, &fresh));
    assert!(!https_accepts(http, &expiring) && !nbd_accepts(nbd, &expiring));
    assert_eq!(problems(&cluster), [""; 0]);
    wait_for_event(&cluster, "certificate-renewed");
}

#[test]
fn a_server_keeps_its_clients_and_takes_new_credentials() {
    let mut cluster = one_daemon();
    let [file, next] = ["web.pem", "next.pem"].map(|name| cluster.folder().join(name));
    for (name, file) in [("web", &file), ("next", &next)] {
        cluster
            .ctl(&["client", "create", name, "--volume", "disk:rw", "--output", text(file)])
            .success();
    }
    let port = free_port();
    let listen = format!("127.0.0.1:{port}");
    let server = cluster.torusblk(&["--credentials", text(&file), "nbdserve", "--listen", &listen]);
    let mut client = wait_until("the volume is served", BOUND, || NbdClient::connect(port, "disk"));

    fs::write(&file, "").unwrap();
    server.hang_up();
    wait_for_log(&server, "cannot reload the credentials, so the former ones stay in use");
    client.write_through(0, &[1; 4096]).unwrap();

    fs::rename(next, file).unwrap();
    server.hang_up();
    wait_for_log(&server, "reloaded the credentials");
    assert_eq!(client.read(0, 4096).unwrap(), [1; 4096]);
}

#[test]
fn the_driver_of_kubernetes_survives_a_hangup() {
    let cluster = one_daemon();
    let socket = cluster.folder().join("csi.sock");
    let mut command = Command::new(binary("torus-csi"));
    command.args(["controller", "-C", &cluster.members(), "--socket", text(&socket)]);
    let mut driver = Process::start("torus-csi", &mut command, &cluster.folder().join("csi.log"));
    wait_until("the driver listens", BOUND, || {
        socket.exists().then_some(()).ok_or_else(|| driver.log())
    });
    driver.hang_up();
    wait_for_log(&driver, "reloaded the credentials");
    assert_eq!(driver.stop(BOUND), 0, "{}", driver.log());
}

#[test]
fn a_daemon_in_the_foreground_stops_with_its_terminal() {
    let cluster = Cluster::bare("64MiB");
    let (log, address) =
        (cluster.folder().join("daemon.log"), format!("127.0.0.1:{}", free_port()));
    let line = format!(
        "exec '{}' --size 64MiB --peer-address {address} 2>'{}'",
        text(&binary("torusd")),
        text(&log)
    );
    let mut command = Command::new(tool("script"));
    command.args(["--quiet", "--command", &line, "/dev/null"]).current_dir(cluster.folder());
    let mut terminal = Process::start("script", &mut command, &cluster.folder().join("script.log"));
    let wait_for = |part: &str| {
        wait_until(part, BOUND, || match fs::read_to_string(&log) {
            Ok(log) if log.contains(part) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    wait_for("not initialised yet");
    terminal.kill9();
    wait_for("the terminal was closed");
    wait_for("shutting down");
}

#[test]
fn the_end_of_credentials_and_tokens_is_announced() {
    let options = ClusterOptions {
        daemons: 1,
        replication: 1,
        size: "64MiB",
        has_clocks: true,
        ..Default::default()
    };
    let mut cluster = Cluster::start(&options);
    let file = cluster.folder().join("ann.pem");
    cluster
        .ctl(&[
            "client",
            "create",
            "ann",
            "--role",
            "operator",
            "--ttl",
            "100d",
            "--output",
            text(&file),
        ])
        .success();
    let token = cluster.ctl(&["login", "--ttl", "100d"]).success().stdout;
    let header = format!("Authorization: Bearer {}", token.trim_end());
    let url = format!(
        "http://127.0.0.1:{}/api/v1/volumes",
        crate::monitoring::http_port(&mut cluster, 0)
    );
    let is_accepted =
        || run(&tool("curl"), ["--noproxy", "*", "--fail", "-H", &header, &url], BOUND).code == 0;
    assert!(is_accepted());
    assert_eq!(problems(&cluster), [""; 0]);

    for (offset, code, words) in [
        ("+90d", "credentials-expiring", "will expire at"),
        ("+101d", "credentials-expired", "expired at"),
    ] {
        cluster.set_clock(Some(0), offset);
        cluster.set_clock(None, offset);
        assert_eq!(problems(&cluster), [code]);
        wait_for_event(&cluster, code);
        assert_eq!(is_accepted(), offset == "+90d");
        let log = cluster.said(0);
        assert!(
            log.lines().any(|line| line.contains("an API token of") && line.contains(words)),
            "{log}"
        );
    }
}
