//! Hostile text goes into each field that comes from outside, and each output is checked.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;

use torus_tests::{ClusterOptions, NbdClient, Process, binary, free_port, tool};

use super::*;
use crate::notify::{Webhook, write_program};

/// It fits into a host name.
const HOSTILE: &str = "\x1b[2J\nforged \"<!here> 'torusctl evil' [a](b)";
const KEY: &str = "KEYOFTHESTORE";

/// An S3 server that refuses everything, and repeats the access key. Returns its endpoint.
fn bucket() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let body = format!("{HOSTILE} {KEY}");
            drop(write!(
                stream,
                "HTTP/1.1 403 No\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            ));
        }
    });
    endpoint
}

/// Opens a volume on a host with the hostile name.
fn client(cluster: &Cluster) -> Process {
    const RENAME: &str = "import os, socket, sys; socket.sethostname(sys.argv[1]); os.execv(sys.argv[2], sys.argv[2:])";
    let (port, mut command) = (free_port(), Command::new(tool("unshare")));
    command.args(["--uts", "/usr/bin/python3", "-c", RENAME, HOSTILE]).arg(binary("torusblk"));
    command.args([
        "nbdserve",
        "db",
        "-C",
        &cluster.address(0),
        "--listen",
        &format!("127.0.0.1:{port}"),
    ]);
    command.arg("--credentials").arg(cluster.folder().join("web"));
    command.env("TORUS_JOURNAL", cluster.folder().join("journal"));
    let process = Process::start("torusblk", &mut command, &cluster.folder().join("web.log"));
    wait_until("the volume is served", BOUND, || NbdClient::connect(port, "db"));
    process
}

#[track_caller]
fn assert_inert(what: &str, text: &str) {
    let is_forged = text.lines().any(|line| line.starts_with("forged"));
    assert!(!text.contains('\x1b') && !is_forged && !text.contains(KEY), "{what}: {text}");
}

#[test]
#[ignore = "needs root"]
fn text_from_outside_stays_text_in_each_output() {
    let mut cluster = Cluster::bare("64MiB");
    let (programs, keys) = (cluster.folder().join("notify"), cluster.folder().join("keys"));
    fs::create_dir(&programs).unwrap();
    fs::write(programs.join("words"), HOSTILE).unwrap();
    write_program(
        &programs.join("pager"),
        &format!("cat {}/words >&2; exit 1", programs.display()),
    );
    fs::write(&keys, format!("aws_access_key_id={KEY}\naws_secret_access_key=SECRETOFTHESTORE\n"))
        .unwrap();
    cluster.add_daemon_on(1, &["--notify-dir", programs.to_str().unwrap(), "--machine", "a\"b\\"]);
    cluster.form(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() });
    let (port, hook) = (http_port(&mut cluster, 0), Webhook::start());
    cluster.create_volume("db", "8MiB");
    login(&cluster, "web", "--volume db");
    cluster.ctl_line(&format!("notify add chat --webhook {} --after 0s", hook.url)).success();
    cluster.ctl_line("notify add pager --command pager --after 0s --no-test").success();

    let mut web = client(&cluster);
    let store = format!(
        "backup store add s3://bucket/a --endpoint {} --s3-keys {}",
        bucket(),
        keys.display()
    );
    for line in [&store, "volume delete db", "volume list", "volume info db"] {
        let said = cluster.ctl_line(line);
        assert_inert(line, &format!("{}{}", said.stdout, said.stderr));
        assert!(said.to_string().contains("forged"), "{line} does not quote it: {said}");
    }
    for line in [
        &["volume", "set", "db", "--label"][..],
        &["snapshot", "create"],
        &["peer", "log-level", "1"],
    ] {
        let said = cluster.ctl(&[line, &[&format!("db@a={HOSTILE}")]].concat());
        assert_inert(&line.join(" "), &said.stdout);
    }
    web.kill9();
    hook.wait_for("began", "client-lost", 1);
    let page = wait_until("both problems quote it", BOUND, || {
        let page = curl(port, "/page.json", &[]);
        let health = cluster.ctl_line("health").stdout;
        if health.matches("forged").count() == 2 && page.contains("notify-failing") {
            Ok(page)
        } else {
            Err(health)
        }
    });

    for line in
        ["status", "health", "events", "audit", "notify list", "volume info db", "--json status"]
    {
        assert_inert(line, &cluster.ctl_line(line).stdout);
    }
    let problems = serde_json::from_str::<Value>(&page).unwrap()["problems"].take();
    let commands: Vec<_> =
        problems.as_array().unwrap().iter().map(|it| it["commands"].to_string()).collect();
    assert!(
        commands.concat().contains("notify test pager") && !commands.concat().contains("evil"),
        "{commands:?}"
    );
    let chat = hook.texts();
    assert_inert("the webhook", &chat);
    assert!(chat.contains("forged") && !chat.contains('<') && !chat.contains("]("), "{chat}");
    assert_inert("the metrics", &curl(port, "/metrics", &[]));
    assert_inert("the log", &cluster.said(0));
}
