//! The HTTP API: roles, the audit trail, repeated requests and limits. `make test-api` uses all operations with a generated client.

mod automation;
mod operations;

use std::time::Duration;

use expect_test::expect_file;
use serde_json::{Value, json};
use torus_tests::{Cluster, ClusterOptions, run, tool, wait_until};

use crate::monitoring::{http_port, single};

const BOUND: Duration = Duration::from_secs(60);

/// Sends `METHOD PATH [BODY]`. Returns the status and the JSON.
pub(crate) fn send(port: u16, headers: &[&str], request: &str) -> (u16, Value) {
    let mut words = request.splitn(3, ' ');
    let (method, url) =
        (words.next().unwrap(), format!("http://127.0.0.1:{port}/api/v1{}", words.next().unwrap()));
    let mut arguments = vec!["--noproxy", "*", "-s", "-w", "%{http_code}", "-X", method, &url];
    arguments.extend(
        headers
            .iter()
            .flat_map(|header| ["-H", header])
            .chain(words.flat_map(|body| ["--json", body])),
    );
    let output = run(&tool("curl"), arguments, BOUND).success().stdout;
    let (json, status) = output.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), serde_json::from_str(json).unwrap())
}

/// Sends a request that must succeed, and waits for its job if it has one.
pub(crate) fn done(port: u16, header: &str, request: &str) -> Value {
    match send(port, &[header], request) {
        (200, result) => result,
        (202, job) => await_job(port, header, &job, "succeeded")["result"].take(),
        refused => panic!("{request}: {refused:?}"),
    }
}

fn job_path(job: &Value) -> String {
    format!("/jobs/{}", job["id"].as_str().unwrap())
}

fn await_job(port: u16, header: &str, job: &Value, state: &str) -> Value {
    wait_until("the job ends", BOUND, || {
        match send(port, &[header], &format!("GET {}", job_path(job))).1 {
            now if now["state"] == state => Ok(now),
            now => Err(now),
        }
    })
}

/// The header of a new user.
pub(crate) fn login(cluster: &Cluster, name: &str, rights: &str) -> String {
    let file = cluster.folder().join(name).display().to_string();
    cluster.ctl_line(&format!("client create {name} {rights} -o {file}")).success();
    format!(
        "Authorization: Bearer {}",
        cluster.ctl_line(&format!("--credentials {file} login --ttl 1h")).success().stdout.trim()
    )
}

#[test]
fn callers_have_the_rights_of_their_credentials() {
    let mut cluster = single();
    let port = http_port(&mut cluster, 0);
    let (ann, job) =
        (&*login(&cluster, "ann", "--role operator"), &*login(&cluster, "job", "--max-size 8MiB"));
    let (create, large) = (
        r#"POST /volumes {"name": "db", "size": "8MiB"}"#,
        format!("POST /volumes {}", " ".repeat(70000)),
    );
    let cookie = ann.replace("Authorization: Bearer ", "Cookie: token=");
    let script: [(&[&str], &str, u16); _] = [
        (&[], create, 401),
        (&[&cookie], create, 401),
        (&["Origin: https://other.invalid"], "OPTIONS /volumes", 401),
        (&[ann, "Host: other.invalid"], create, 403),
        (&[ann], &large, 413),
        (&[ann], r#"POST /volumes {"name": "db", "size": "8MiB", "encrypt": true}"#, 400),
        (&[ann], create, 200),
        (&[ann], create, 409),
        (&[ann], r#"POST /volumes/db/resize {"size": "4MiB"}"#, 409),
        (&[ann], r#"POST /volumes/db/snapshots {"name": "s"}"#, 200),
        (&[ann], "POST /volumes/db/snapshots/s/restore", 403),
        (&[ann], r#"PATCH /volumes/db/schedules {"snapshots": "daily:1"}"#, 403),
        (&[ann], "DELETE /volumes/db?force=true", 403),
        (&[ann], "POST /trash/*/undelete", 400),
        (&[job], "GET /volumes/db", 404),
        (&[job], "GET /events", 403),
        (&[job], r#"POST /volumes {"name": "own", "size": "16MiB"}"#, 403),
        (&[job], r#"POST /volumes {"name": "own", "size": 8388608}"#, 200),
        (&[job], "DELETE /volumes/own", 200),
    ];
    for (headers, request, expected) in script {
        let (status, json) = send(port, headers, request);
        assert_eq!(status, expected, "{request:.80}: {json}");
    }
    let audit = cluster.ctl_line("audit").stdout;
    assert!(
        audit.lines().any(|it| it.contains("operator/ann") && it.contains("create volume db")),
        "{audit}"
    );
    cluster.ctl_line("client revoke ann").success();
    assert_eq!(send(port, &[ann], "GET /volumes").0, 401);
    expect_file!["../../docs/reference/openapi.json"]
        .assert_eq(&format!("{:#}\n", send(port, &[], "GET /openapi.json").1));
}

fn warning_codes(answer: &Value) -> Vec<&str> {
    let warnings = answer["warning_details"].as_array().into_iter().flatten();
    warnings.map(|it| it["code"].as_str().unwrap()).collect()
}

#[test]
fn the_api_and_torusctl_give_the_same_warnings() {
    let mut cluster = single();
    let (port, root) = (http_port(&mut cluster, 0), login(&cluster, "boss", "--role admin"));
    // Each front end has volumes of its own. `%` stands for the first part of their names.
    let script: [(&str, &str, &[&str]); _] = [
        ("create %1 8MiB", r#"POST /volumes {"name": "%1", "size": "8MiB"}"#, &[]),
        (
            "create %3 8MiB --replication 3",
            r#"POST /volumes {"name": "%3", "size": "8MiB", "settings": {"replication": 3}}"#,
            &["too-few-peers"],
        ),
        (
            "clone %1 %2 --replication 2",
            r#"POST /volumes/%1/clone {"name": "%2", "settings": {"replication": 2}}"#,
            &["too-few-peers", "shared-data-has-fewer-copies"],
        ),
        ("set %3 --replication 1", r#"PATCH /volumes/%3 {"replication": 1}"#, &[]),
        (
            "set %3 --cold-after 1h",
            r#"PATCH /volumes/%3 {"cold_after_ms": 3600000}"#,
            &["no-cold-data"],
        ),
        ("resize %3 16MiB", r#"POST /volumes/%3/resize {"size": "16MiB"}"#, &[]),
        (
            "resize %3 4MiB",
            r#"POST /volumes/%3/resize {"size": "4MiB", "shrink": true}"#,
            &["shrunk"],
        ),
    ];
    for (command, request, expected) in script {
        let said = cluster.ctl_line(&format!("--json volume {}", command.replace('%', "c")));
        let by_command: Value = serde_json::from_str(&said.success().stdout).unwrap();
        let (status, by_api) = send(port, &[&root], &request.replace('%', "a"));
        assert_eq!(status, 200, "{request}: {by_api}");
        for answer in [&by_command, &by_api] {
            assert_eq!(warning_codes(answer), expected, "{command}: {answer}");
            assert_eq!(answer["warnings"][0], answer["warning_details"][0]["text"]);
        }
        let volume = cluster.info(by_api["name"].as_str().unwrap());
        assert_eq!(by_api["replication"], volume["replication"]);
    }
    assert_eq!(cluster.info("c2")["replication"], 2);
    for shown in [cluster.info("c2"), send(port, &[&root], "GET /volumes/a2").1] {
        assert_eq!(warning_codes(&shown), ["shared-data-has-fewer-copies"], "{shown}");
    }

    let said = cluster.ctl_line("volume create db 8MiB --replication 3").success();
    assert_eq!(said.stdout, "Created volume db of 8.0 MiB.\n");
    assert!(
        said.stderr.contains("only 1 disk for its 3 copies, so the volume cannot be"),
        "{said}"
    );
    let said = cluster.ctl_line("volume resize a3 c3 2MiB").success();
    assert!(said.stderr.contains("Warning: a3: shrinking"), "{said}");

    let image = cluster.folder().join("image");
    std::fs::File::create(&image).unwrap().set_len(9 << 20).unwrap();
    for source in [image.to_str().unwrap(), "/bin/true --size 1GiB"] {
        let said = cluster.ctl_line(&format!("volume import {source} db --if-not-exists"));
        assert!(said.code == 0 && said.stderr.contains("it has only 8.0 MiB"), "{said}");
    }
    let said = cluster.ctl_line("volume import /bin/true db --if-not-exists --encrypt");
    assert!(said.code == 1 && said.stderr.contains("is not encrypted"), "{said}");
    let said = cluster.ctl_line("volume import /bin/true image --replication 3");
    assert!(said.code == 1 && said.stderr.contains("too few disks"), "{said}");
    assert!(!cluster.ctl_line("volume list").stdout.contains("image"));
}

#[test]
fn a_volume_is_created_with_its_schedules_or_not_at_all() {
    let mut cluster = single();
    let (port, root) = (http_port(&mut cluster, 0), login(&cluster, "boss", "--role admin"));
    let create = |schedules: &str| {
        let body = format!(r#"{{"name": "db", "size": "8MiB", "schedules": {schedules}}}"#);
        send(port, &[&root], &format!("POST /volumes {body}")).0
    };
    assert_eq!(create(r#"{"backups": "daily:7"}"#), 404, "there is no store");
    assert_eq!(create(r#"{"at": "02:30"}"#), 400);
    assert_eq!(create(r#"{"snapshots": "daily:7", "at": "02:30"}"#), 200);
    let info = cluster.ctl_line("volume info db").success();
    assert!(info.stdout.contains("daily:7 at 02:30"), "{info}");

    cluster.ctl_line("volume create wal 8MiB").success();
    cluster.ctl_line("volume set db wal --snapshots daily:7 --together").success();
    let (_, answer) =
        send(port, &[&root], r#"PATCH /volumes/db/schedules {"snapshots": "daily:1"}"#);
    assert_eq!(warning_codes(&answer), ["left-group"], "{answer}");
    let again =
        r#"PATCH /volumes/db/schedules {"snapshots": "daily:1", "together": ["wal", "db"]}"#;
    assert_eq!(done(port, &root, again)["volumes"][0]["together"], json!(["wal"]));
    assert_eq!(create(r#"{"snapshots": "daily:7", "together": ["wal"]}"#), 400);
}

#[test]
fn a_schedule_keeps_the_time_or_the_zone_that_a_change_leaves_out() {
    let mut cluster = single();
    let (port, root) = (http_port(&mut cluster, 0), login(&cluster, "boss", "--role admin"));
    cluster.create_volume("db", "8MiB");
    let script = [
        (r#", "at": "01:00""#, "01:00 UTC"),
        (r#", "at": "02:30", "time_zone": "Asia/Tokyo""#, "02:30 Asia/Tokyo"),
        (r#", "at": "03:00""#, "03:00 Asia/Tokyo"),
        ("", "03:00 Asia/Tokyo"),
        (r#", "time_zone": "Europe/Berlin""#, "03:00 Europe/Berlin"),
        (r#", "at": "04:00 UTC""#, "04:00 UTC"),
    ];
    for (path, list) in [("/volumes/db/schedules", "volumes"), ("/schedules", "defaults")] {
        for (fields, expected) in script {
            let request = format!(r#"PATCH {path} {{"snapshots": "daily:7"{fields}}}"#);
            let answer = done(port, &root, &request);
            let shown = ["at", "time_zone"].map(|it| answer[list][0][it].as_str().unwrap());
            assert_eq!(shown.join(" "), expected, "{request}");
        }
    }
}

#[test]
fn an_error_names_its_field_and_keeps_the_words_of_torusctl() {
    let mut cluster = single();
    let (port, root) = (http_port(&mut cluster, 0), login(&cluster, "boss", "--role admin"));
    cluster.create_volume("db", "8MiB");
    let script = [
        (r#"POST /volumes {"name": "a", "size": "20"}"#, "size"),
        (r#"POST /volumes {"name": "a", "size": 0}"#, "size"),
        (r#"POST /volumes {"name": "a:b", "size": "8MiB"}"#, "name"),
        (r#"PATCH /volumes/db {"cold_code": "4+2"}"#, "cold_code"),
        (r#"PATCH /volumes/db {"home": "nowhere"}"#, "home"),
        (r#"PATCH /schedules {"snapshots": "often"}"#, "snapshots"),
        (r#"PATCH /schedules {"snapshots": "daily:1", "at": "25:00"}"#, "at"),
        (r#"PATCH /schedules {"snapshots": "daily:1", "time_zone": "Moon"}"#, "time_zone"),
        (r#"PATCH /schedules {"at": "01:00 UTC", "time_zone": "UTC"}"#, "time_zone"),
    ];
    for (request, field) in script {
        let (_, error) = send(port, &[&root], request);
        assert_eq!(error["field"], field, "{request}: {error}");
    }
    let (_, missing) = send(port, &[&root], "GET /volumes/web");
    assert!(missing["torusctl_error"].as_str().unwrap().contains("'torusctl volume list'"));
}

#[test]
fn a_repeated_request_changes_nothing_on_any_daemon() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "128MiB", ..Default::default() });
    let (root, leader) = (&*login(&cluster, "boss", "--role admin"), cluster.leader());
    let [first, second] = [1, 2].map(|step| http_port(&mut cluster, (leader + step) % 3));
    cluster.fill("db", 1, "a");
    cluster.snapshot(&["db@s"]);
    let (headers, restore) = (
        [root, "Idempotency-Key: one", "Prefer: respond-async"],
        "POST /volumes/db/snapshots/s/restore",
    );
    let (status, job) = send(first, &headers, restore);
    assert_eq!(status, 202, "{job}");
    wait_until("the job ends", BOUND, || {
        match send(second, &[root], &format!("GET /jobs/{}", job["id"].as_str().unwrap())).1 {
            job if job["state"] == "succeeded" => Ok(()),
            job => Err(job),
        }
    });
    cluster.ctl_line("volume resize db 64MiB").success();
    cluster.kill9(leader);
    assert_eq!(send(second, &headers, restore).0, 200);
    assert_eq!(cluster.info("db")["size"], 64 << 20);
    assert_eq!(send(second, &headers, "DELETE /volumes/db").0, 400);
    cluster.kill9((leader + 1) % 3);
    wait_until("it reports the outage", BOUND, || match send(second, &[root], "GET /health").1 {
        health if health["health"] == "unavailable" => Ok(()),
        health => Err(health),
    });
}

#[test]
fn an_insecure_cluster_only_reads() {
    let mut cluster = Cluster::start(&ClusterOptions {
        daemons: 1,
        replication: 1,
        size: "128MiB",
        is_insecure: true,
        ..Default::default()
    });
    let port = http_port(&mut cluster, 0);
    assert_eq!(send(port, &[], "GET /volumes").0, 200);
    assert_eq!(send(port, &[], r#"POST /volumes {"name": "db", "size": "8MiB"}"#).0, 403);
}
