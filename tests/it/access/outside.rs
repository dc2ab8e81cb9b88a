//! Strangers at the HTTP port, and files with secrets.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use super::*;

#[test]
fn idle_connections_and_unfinished_logins_keep_nobody_out() {
    let mut cluster = single();
    let port = http_port(&mut cluster, 0);
    let open = |request: &str| {
        let mut connection = TcpStream::connect(("127.0.0.1", port)).unwrap();
        connection.set_read_timeout(Some(BOUND)).unwrap();
        connection.write_all(request.as_bytes()).unwrap();
        connection
    };
    let unfinished = "POST /login HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n";
    let mut kept: Vec<_> =
        (0..600).map(|at| open(if at % 2 == 0 { "GET" } else { unfinished })).collect();
    // Without free places, this would wait for the timeouts of the others.
    assert_eq!(curl(port, "/livez", &["--max-time", "8"]), "ok\n");
    assert!(cluster.said(0).contains("the HTTP port has 256 connections"));
    let mut answer = [0; 12];
    kept.last_mut().unwrap().read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"HTTP/1.1 413");
    assert!(curl(port, "/login", &["-d", &"a".repeat(2000)]).contains("up to 1 KiB"));
}

#[test]
fn behind_a_proxy_nobody_is_local_and_the_trail_has_the_visitor() {
    let mut cluster = single();
    let forwarded = "X-Forwarded-For: 127.0.0.1, 192.0.2.7";
    let port = http_port(&mut cluster, 0);
    assert!(curl(port, "/page.json", &["-H", forwarded]).starts_with("Log in"));
    cluster.stop(0);
    cluster.restart_with(0, &["--trusted-proxy", "127.0.0.1"]);
    cluster.wait_until_healthy(BOUND);
    let (port, ann) = (http_port(&mut cluster, 0), login(&cluster, "ann", "--role operator"));
    assert!(curl(port, "/page.json", &[]).starts_with("Log in"));
    let create = r#"POST /volumes {"name": "db", "size": "8MiB"}"#;
    assert_eq!(send(port, &[&ann, forwarded, "X-Forwarded-Proto: http"], create).0, 403);
    assert_eq!(send(port, &[&ann, forwarded, "X-Forwarded-Proto: https"], create).0, 200);
    wait_for_entries(&cluster, "192.0.2.7", 1);
}

#[test]
fn files_with_keys_are_private_or_warned_of() {
    let cluster = single();
    let [key, backup] = ["key", "backup"].map(|name| cluster.folder().join(name));
    fs::write(&key, "a passphrase").unwrap();
    for (name, mode) in [("open", 0o644), ("private", 0o600)] {
        fs::set_permissions(&key, fs::Permissions::from_mode(mode)).unwrap();
        let line = format!("volume create {name} 4MiB --encrypt --key-file {}", key.display());
        assert_eq!(cluster.ctl_line(&line).success().stderr.contains("chmod 600"), mode == 0o644);
    }
    cluster.ctl(&["metadata", "backup", backup.to_str().unwrap()]).success();
    assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o600);
}
