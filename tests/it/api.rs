//! The HTTP API: roles, the audit trail, repeated requests and limits. `make test-api` uses all operations with a generated client.

use std::time::Duration;

use expect_test::expect_file;
use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, run, tool, wait_until};

use crate::monitoring::{http_port, single};

const BOUND: Duration = Duration::from_secs(60);

/// Sends `METHOD PATH [BODY]`. Returns the status and the JSON.
fn send(port: u16, headers: &[&str], request: &str) -> (u16, Value) {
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

/// The header of a new user.
fn login(cluster: &Cluster, name: &str, rights: &str) -> String {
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
        (&[ann], "DELETE /trash/*", 400),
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
